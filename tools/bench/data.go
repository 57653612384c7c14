// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// All keys have 32 bytes. Values have 256 unless a workload sets their size.
const (
	keyBytes   = 32
	valueBytes = 256
	getKeys    = 10_000 // that get and txn workloads choose from
	putsPerTxn = 100    // etcd takes at most 128 operations
)

// key returns the i-th key of a fixed pseudo-random sequence.
func key(i uint64) string {
	return fmt.Sprintf("%016x%016x", mix(i), mix(^i))
}

func keyAt(i int) string { return key(uint64(i)) }

func randomKey() string   { return key(rand.Uint64()) }
func existingKey() string { return key(rand.Uint64N(getKeys)) }

// mix is the finalizer of splitmix64, a permutation.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return bits.Reverse64(x ^ x>>31)
}

const rangePrefix = "range/" // no other keys begin like this

// rangeKey returns the i-th key below rangePrefix, in order.
func rangeKey(i int) string { return fmt.Sprintf("%s%026d", rangePrefix, i) }

// randomText holds 2 MiB. Values are slices of it.
var randomText = sync.OnceValue(func() string {
	var b strings.Builder
	for i := range uint64(1 << 17) {
		fmt.Fprintf(&b, "%016x", mix(i))
	}
	return b.String()
})

func value() string { return valueOf(valueBytes) }

// valueOf returns a random value of up to 1 MiB. Values differ, so that no store gains
// by compressing them together, and cost the client no CPU time.
func valueOf(size int) string {
	start := rand.IntN(len(randomText()) - size)
	return randomText()[start : start+size]
}

// putKeys puts n keys in transactions of 100, with concurrent writers.
func (s *session) putKeys(ctx context.Context, writers, n int, name func(int) string) error {
	return s.putObjects(ctx, writers, n, putsPerTxn, name, randomValues(valueBytes))
}

func randomValues(size int) func(int) string { return func(int) string { return valueOf(size) } }

// putObjects puts n keys in transactions, with concurrent writers.
func (s *session) putObjects(ctx context.Context, writers, n, perTxn int, name, value func(int) string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(writers)
	for first := 0; first < n && ctx.Err() == nil; first += perTxn {
		group.Go(func() error {
			var puts []clientv3.Op
			for i := first; i < min(first+perTxn, n); i++ {
				puts = append(puts, clientv3.OpPut(name(i), value(i)))
			}
			put := func() error {
				_, err := s.clientOf(first / perTxn).Txn(ctx).Then(puts...).Commit()
				return err
			}
			err := put()
			if isTransient(err) { // the puts are idempotent
				return s.member.retry(ctx, put)
			}
			return err
		})
	}
	return group.Wait()
}

// isTransient reports whether a request failed because of a busy member or an election.
func isTransient(err error) bool {
	known := rpctypes.EtcdError{}
	return status.Code(err) == codes.Unavailable || errors.As(err, &known) && known.Code() == codes.Unavailable || errors.Is(err, rpctypes.ErrTooManyRequests)
}

// putIndividually puts n keys with values of size bytes in single puts.
func (s *session) putIndividually(ctx context.Context, clients, n, size int, name func(int) string) error {
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for worker := range clients {
		group.Go(func() error {
			for {
				i := int(next.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := s.putWithRetry(ctx, worker, name(i), valueOf(size)); err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}
