// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

func TestMemberUpdate_DisplacedMemberHoldsNoAddress(t *testing.T) {
	members := startMovable(t, state.Format)
	one := members[0]
	down := stopForMove(t, members[2])[0]
	one.awaitWrite()
	four := startMember(t, withAddressesOf(advertisedOptions(t, "four"), down))
	id := four.join(one.invite(&admin.InviteRequest{Learner: true}))
	awaitRegistered(t, one, four)
	urls := four.d.process.Listeners.PeerURLs()
	stopForMove(t, four)
	if _, err := one.client.MemberUpdate(testContext(t), id, urls); err != nil {
		t.Errorf("update to its own URL: %v", err)
	}
	if _, err := one.client.MemberUpdate(testContext(t), id, []string{"https://127.0.0.1:1"}); err != nil {
		t.Fatal(err)
	}
	if _, err := one.client.MemberUpdate(testContext(t), id, urls); err != nil {
		t.Errorf("update to a URL that no member lists: %v", err)
	}
}

// beforeChange runs a function before the next change of the configuration is forwarded.
type beforeChange struct {
	raft.Network
	run *atomic.Pointer[func()]
}

func (n beforeChange) Call(ctx context.Context, member uint64, address string, request []byte) ([]byte, error) {
	const callChange = 6
	if request[1] == callChange {
		if run := n.run.Swap(nil); run != nil {
			(*run)()
		}
	}
	return n.Network.Call(ctx, member, address, request)
}

func TestMembers_RemovedMeanwhileIsNotFound(t *testing.T) {
	var run atomic.Pointer[func()]
	members := startThreeWith(t, func(o *Options) {
		o.faults.raft = func(c *raft.Config) { c.Network = beforeChange{c.Network, &run} }
	})
	for name, change := range map[string]func(at *testMember, id uint64) error{
		"promote": func(at *testMember, id uint64) error { return second(at.client.MemberPromote(testContext(t), id)) },
		"update": func(at *testMember, id uint64) error {
			return second(at.client.MemberUpdate(testContext(t), id, []string{"https://127.0.0.1:1"}))
		},
	} {
		learner := startMember(t, advertisedOptions(t, name))
		id := learner.join(members[0].invite(&admin.InviteRequest{Learner: true}))
		awaitRegistered(t, members[0], members[1], members[2], learner)
		must(t, learner.shutdown())
		follower := members[slices.IndexFunc(members, func(m *testMember) bool {
			return m.member().consensus.node.Status().Leader != m.d.process.Dir.MemberID()
		})]
		remove := func() {
			if _, err := members[0].client.MemberRemove(testContext(t), id); err != nil {
				t.Error(err)
			}
		}
		run.Store(&remove)
		if err := change(follower, id); !errors.Is(err, rpctypes.ErrMemberNotFound) {
			t.Errorf("%s: got %v, want %v", name, err, rpctypes.ErrMemberNotFound)
		}
	}
}
