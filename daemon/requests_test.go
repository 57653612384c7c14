// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// The long default hides a short outage between members, so make long sets the product's.
var steadyTimeout = flag.Duration("election-timeout", 5*time.Second, "of the tests that allow no failed request")

// keepLeader prevents the elections of a busy machine, which fail the requests in progress.
func (o *Options) keepLeader() { o.Config.ElectionTimeout = *steadyTimeout }

// repeat sends an idempotent request until its outcome is known. On a busy machine an
// election can begin at any time and outlast the request timeout. A test that requires
// every request to succeed uses m.client instead, and [Options.keepLeader].
//
// The request ends when Run returns. cleatd would then close its listeners, but here they stay open
// until awaitExit, and a write behind a failed store would time out again and again.
func (m *testMember) repeat(request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(m.running, testTimeout)
	defer cancel()
	for {
		err := request(ctx)
		if !process.IsAny(err, rpctypes.ErrTimeout, rpctypes.ErrTimeoutDueToLeaderFail, rpctypes.ErrNoLeader) {
			return err
		}
	}
}

func (m *testMember) putValue(key, value string) error {
	return m.repeat(func(ctx context.Context) error {
		_, err := m.client.Put(ctx, key, value)
		return err
	})
}

func (m *testMember) mustPut(key, value string) {
	m.t.Helper()
	must(m.t, m.putValue(key, value))
}

// put writes a random value of size bytes.
func (m *testMember) put(key string, size int) error {
	return m.putValue(key, randomValue(key, size))
}

// randomValue returns size bytes that depend on key and do not compress.
func randomValue(key string, size int) string {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(key))).Read(b) // never fails
	return string(b)
}

// checkKeys checks that the keys 0 to n-1 have the values from put.
func (m *testMember) checkKeys(n, size int) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), testTimeout)
	defer cancel()
	for i := range n {
		key := fmt.Sprint(i)
		r, err := m.client.Get(ctx, key)
		if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != randomValue(key, size) {
			m.t.Fatalf("key %s, which was acknowledged: %v, %v", key, r, err)
		}
	}
}

// removeID removes a member that the quorum can do without.
func (m *testMember) removeID(id uint64) {
	m.t.Helper()
	must(m.t, m.repeat(m.removal(id)))
}

// removeOnceAllowed is removeID for a removal that may be refused at first.
func (m *testMember) removeOnceAllowed(id uint64) {
	m.t.Helper()
	remove := m.removal(id)
	testprocess.Eventually(m.t, "the removal", func() error { return remove(testContext(m.t)) })
}

// removal returns a request that can be repeated after an unknown outcome.
func (m *testMember) removal(id uint64) func(context.Context) error {
	mayBeDone := false
	return func(ctx context.Context) error {
		_, err := m.client.MemberRemove(ctx, id)
		if !errors.Is(err, rpctypes.ErrMemberNotFound) {
			mayBeDone = true
		} else if mayBeDone {
			return nil
		}
		return err
	}
}
