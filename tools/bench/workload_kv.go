// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"math/rand/v2"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// clientOf returns one of the connections, which workers share.
func (s *session) clientOf(worker int) *clientv3.Client { return s.clients[worker%len(s.clients)] }

func puts(clients int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			_, err := s.clientOf(worker).Put(ctx, randomKey(), value())
			return err
		}))
	}
}

func gets(clients int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			r, err := s.clientOf(worker).Get(ctx, existingKey())
			if err == nil && len(r.Kvs) != 1 {
				return errors.New("an existing key was not found")
			}
			return err
		}))
	}
}

// txns update a key if its revision is still the one of the client's last update.
// Each client has keys of its own, so that the comparison always succeeds.
func txns(clients int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		newest, err := s.modRevisions(ctx)
		if err != nil {
			return measurement{}, err
		}
		each := getKeys / clients
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			i := worker*each + rand.IntN(each)
			k := keyAt(i)
			r, err := s.clientOf(worker).Txn(ctx).
				If(clientv3.Compare(clientv3.ModRevision(k), "=", newest[i])).
				Then(clientv3.OpPut(k, value())).Commit()
			if err != nil {
				return err
			}
			if !r.Succeeded {
				return errors.New("the comparison of a txn failed")
			}
			newest[i] = r.Header.Revision
			return nil
		}))
	}
}

// modRevisions returns the revisions of the last updates of all existing keys.
func (s *session) modRevisions(ctx context.Context) ([]int64, error) {
	r, err := s.clients[0].Get(ctx, "", clientv3.WithFromKey(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	byKey := map[string]int64{}
	for _, kv := range r.Kvs {
		byKey[string(kv.Key)] = kv.ModRevision
	}
	all := make([]int64, getKeys)
	for i := range all {
		all[i] = byKey[keyAt(i)]
	}
	return all, nil
}
