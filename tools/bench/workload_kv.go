// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

var serializable = clientv3.WithSerializable()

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

func gets(clients int, options ...clientv3.OpOption) runFunc {
	return getsOf(clients, existingKey, options...)
}

func getsOf(clients int, pick func() string, options ...clientv3.OpOption) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			r, err := s.clientOf(worker).Get(ctx, pick(), options...)
			if err == nil && len(r.Kvs) != 1 {
				return errors.New("an existing key was not found")
			}
			return err
		}))
	}
}

// mixed sends four gets for each put.
func mixed(clients int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			if rand.IntN(5) == 0 {
				_, err := s.clientOf(worker).Put(ctx, existingKey(), value())
				return err
			}
			_, err := s.clientOf(worker).Get(ctx, existingKey())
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

// deletesPerCore is more than grpc-go can serve in a second.
const deletesPerCore = 20_000

// deletes remove one existing key each. It first puts enough keys for the whole
// window.
func deletes(clients int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		if s.member.name != floorTLS {
			n := int((s.warmup + s.window).Seconds() * deletesPerCore * float64(runtime.NumCPU()))
			if err := s.putKeys(ctx, 8, n, keyAt); err != nil {
				return measurement{}, err
			}
		}
		var next atomic.Int64
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			r, err := s.clientOf(worker).Delete(ctx, keyAt(int(next.Add(1)-1)))
			if err == nil && r.Deleted != 1 {
				return errors.New("a key to delete was not found")
			}
			return err
		}))
	}
}

var errMissingKeys = errors.New("a range returned too few keys")

func ranges(ctx context.Context, s *session) (measurement, error) {
	return s.generate(ctx, len(s.clients), closedLoop(func(ctx context.Context, worker int) error {
		r, err := s.clientOf(worker).Get(ctx, rangePrefix, clientv3.WithPrefix())
		if err == nil && len(r.Kvs) != rangeKeys {
			return errMissingKeys
		}
		return err
	}))
}

// pagedRanges read the same keys in pages of 500. Each page starts after the last
// key of the page before.
func pagedRanges(ctx context.Context, s *session) (measurement, error) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(rangePrefix))
	return s.generate(ctx, len(s.clients), closedLoop(func(ctx context.Context, worker int) error {
		from := rangePrefix
		for range rangeKeys / pageKeys {
			r, err := s.clientOf(worker).Get(ctx, from, end, clientv3.WithLimit(pageKeys))
			if err != nil {
				return err
			}
			if len(r.Kvs) != pageKeys {
				return errMissingKeys
			}
			from = string(r.Kvs[pageKeys-1].Key) + "\x00"
		}
		return nil
	}))
}

// undecodedRange reads the range without decoding the answers. Decoding costs the
// client more than the server's whole part, and both share the cores.
func undecodedRange(ctx context.Context, s *session) (measurement, error) {
	return s.undecodedRanges(ctx, &pb.RangeRequest{Key: []byte(rangePrefix)})
}

func undecodedPages(ctx context.Context, s *session) (measurement, error) {
	var requests []*pb.RangeRequest
	for i := 0; i < rangeKeys; i += pageKeys {
		requests = append(requests, &pb.RangeRequest{Key: []byte(rangeKey(i)), Limit: pageKeys})
	}
	return s.undecodedRanges(ctx, requests...)
}

// undecodedRanges sends the requests in turn on each connection. Together they must
// return all keys of the range.
func (s *session) undecodedRanges(ctx context.Context, requests ...*pb.RangeRequest) (measurement, error) {
	codec := sizeCodec{encoding.GetCodecV2("proto")}
	var conns []*grpc.ClientConn
	for range s.clients {
		conn, err := s.member.dial(grpc.WithDefaultCallOptions(grpc.ForceCodecV2(codec)))
		if err != nil {
			return measurement{}, err
		}
		defer conn.Close()
		conns = append(conns, conn)
	}
	for _, r := range requests {
		r.RangeEnd = []byte(clientv3.GetPrefixRangeEnd(rangePrefix))
	}
	minSize := rangeKeys * (len(rangeKey(0)) + valueBytes)
	return s.generate(ctx, len(conns), closedLoop(func(ctx context.Context, worker int) error {
		total := 0
		for _, r := range requests {
			var size int
			if err := conns[worker].Invoke(ctx, pb.KV_Range_FullMethodName, r, &size); err != nil {
				return err
			}
			total += size
		}
		if total < minSize {
			return errMissingKeys
		}
		return nil
	}))
}

// sizeCodec decodes an answer into its size.
type sizeCodec struct{ encoding.CodecV2 }

func (sizeCodec) Unmarshal(data mem.BufferSlice, into any) error {
	size, ok := into.(*int)
	if !ok {
		return fmt.Errorf("sizeCodec: cannot decode into %T, want *int", into)
	}
	*size = data.Len()
	return nil
}
