// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startThreeComparing starts three members with frequent corruption checks.
func startThreeComparing(t *testing.T) []*testMember {
	t.Helper()
	var members []*testMember
	for _, name := range []string{"one", "two", "three"} {
		o := advertisedOptions(t, name)
		o.Config.HashInterval = 10 * time.Millisecond
		members = append(members, startMember(t, o))
	}
	invitation := members[0].invite(&admin.InviteRequest{Uses: 2})
	for _, m := range members[1:] {
		m.join(invitation)
		m.awaitVoter()
	}
	return members
}

func TestCorruptionCheck_RaisesTheAlarm(t *testing.T) {
	members := startThreeComparing(t)
	at := slices.IndexFunc(members, func(m *testMember) bool {
		return m.member().consensus.node.Status().Leader != m.d.process.Dir.MemberID()
	})
	odd := members[at].d
	members[at].diverge(members[(at+1)%3], "new")
	var err error
	for ctx := testContext(t); err == nil || ctx.Err() == nil && !errors.Is(err, rpctypes.ErrCorrupt); {
		_, err = members[(at+1)%3].client.Put(ctx, "k", "for all")
	}
	if !errors.Is(err, rpctypes.ErrCorrupt) {
		t.Fatalf("writes go on: %v", err)
	}
	alarms, err := members[(at+1)%3].client.AlarmList(testContext(t))
	if err != nil || len(alarms.Alarms) != 1 || alarms.Alarms[0].MemberID != odd.process.Dir.MemberID() || alarms.Alarms[0].Alarm != pb.AlarmType_CORRUPT {
		t.Errorf("alarms %v, %v; member %x differs", alarms, err, odd.process.Dir.MemberID())
	}
}

// A corrupt leader has sent a checkpoint. The third member has the last intact copy.
func TestCorruptionCheck_NamesNobodyForAMajorityWithACorruptMember(t *testing.T) {
	members := startThreeUnchecked(t)
	leader := members[0]
	corrupt, receiver, intact := leader.d.process.Dir.MemberID(), members[1].d.process.Dir.MemberID(), members[2].d.process.Dir.MemberID()
	for _, received := range []uint32{1, 2} {
		leader.newComparison().Confirm(testContext(t), func() map[uint64]uint32 {
			return map[uint64]uint32{corrupt: 2, receiver: received, intact: 1}
		})
	}
	var named []uint64
	for _, a := range leader.member().storage.machine.Alarms() {
		named = append(named, a.Member)
	}
	slices.Sort(named)
	if !slices.Equal(named, []uint64{0, corrupt}) {
		t.Errorf("the alarms name %x; %x is corrupt, and %x intact", named, corrupt, intact)
	}
}

// The corrupt member is replaced by one that gets its data from the receiver of its checkpoint.
func TestCorruptionCheck_NamesNobodyAfterTheCorruptMemberIsReplaced(t *testing.T) {
	leader := startThreeUnchecked(t)[0]
	const corrupt, receiver, intact, replacement = 1, 2, 3, 4
	for _, hashes := range []map[uint64]uint32{
		{corrupt: 2, receiver: 1, intact: 1},
		{replacement: 2, receiver: 2, intact: 1},
		{replacement: 2, receiver: 2, intact: 1},
	} {
		leader.newComparison().Confirm(testContext(t), func() map[uint64]uint32 { return hashes })
	}
	if alarms := leader.member().storage.machine.Alarms(); len(alarms) != 2 || alarms[0].Member != 0 || alarms[1].Member != corrupt {
		t.Errorf("alarms: %v; want one for nobody, and one for member %d", alarms, corrupt)
	}
}

// startThreeUnchecked starts three members whose corruption check the test runs
// itself. The leader is the first.
func startThreeUnchecked(t *testing.T) []*testMember {
	t.Helper()
	members := startThreeWith(t, func(o *Options) {
		o.Config.HashInterval = 24 * time.Hour
		o.keepLeader()
	})
	testprocess.Eventually(t, "a leader with the newest format", func() error {
		at := slices.IndexFunc(members, func(m *testMember) bool {
			return m.member().consensus.node.Status().Leader == m.d.process.Dir.MemberID()
		})
		if at < 0 || members[at].member().storage.machine.Format() < state.Format {
			return errors.New("there is none")
		}
		members[0], members[at] = members[at], members[0]
		return nil
	})
	return members
}

func (m *testMember) newComparison() *repair.Comparison {
	return m.member().services.divergence.NewComparison(m.member().view.get().MemberIDs())
}

// diverge restarts a follower with a value of a new key that no other member has.
// Its revision and its log stay the same as theirs.
func (m *testMember) diverge(leader *testMember, key string) {
	m.t.Helper()
	o := m.restartOptions()
	_, err := m.client.Get(testContext(m.t), key) // it has applied everything
	if err = errors.Join(err, m.shutdown()); err != nil {
		m.t.Fatal(err)
	}
	store, err := kv.Open(kv.Options{Dir: filepath.Join(o.Config.DataDir, "state")})
	if err != nil {
		m.t.Fatal(err)
	}
	b := store.NewBatch()
	txn := b.Begin()
	txn.Put([]byte(key), []byte("only here"), 0)
	txn.End()
	err = b.Commit(store.AppliedIndex())
	b.Close()
	if err = errors.Join(err, store.Close()); err != nil {
		m.t.Fatal(err)
	}
	missing := clientv3.Compare(clientv3.Version(key), "=", 0)
	if _, err := leader.client.Txn(testContext(m.t)).If(missing).Then(clientv3.OpPut(key, "for all")).Commit(); err != nil {
		m.t.Fatal(err)
	}
	restarted := startMember(m.t, o).d.process
	testprocess.Eventually(m.t, "the leader reaches the member", func() error {
		peers := leader.member().view.get().Peers
		return peers.Invoke(testContext(m.t), restarted.Dir.MemberID(), restarted.Listeners.PeerAddress(),
			admin.Peer_Status_FullMethodName, new(admin.StatusRequest), new(admin.StatusResponse))
	})
}

// backdateComparison makes the member's last complete comparison a day old.
func (m *testMember) backdateComparison() {
	m.member().services.divergence.SetCompared(time.Now().Add(-24 * time.Hour))
}

func TestCorruptionCheck_CountsOnlyCompleteComparisons(t *testing.T) {
	members := startThreeUnchecked(t)
	leader := members[0]
	for _, m := range members {
		m.backdateComparison()
	}
	if !leader.newComparison().Compare(testContext(t)) {
		t.Fatal("three equal members differ")
	}
	for i, m := range members {
		if age := m.member().services.divergence.Age(); age >= 24*time.Hour {
			t.Errorf("member %d reports the age %v after a complete comparison", i, age)
		}
	}

	leader.backdateComparison()
	if err := members[2].shutdown(); err != nil {
		t.Fatal(err)
	}
	if leader.newComparison().Compare(testContext(t)) {
		t.Error("a comparison without one member found all equal")
	}
	if checks, age := leader.metric("cleat_hash_comparisons_total"), leader.member().services.divergence.Age(); checks != 1 || age < 24*time.Hour {
		t.Errorf("%v comparisons, the last %v ago; want only the first", checks, age)
	}
}

func TestCorruptionCheck_HasNoAgeUnlessItIsDue(t *testing.T) {
	sole := startMember(t, testOptions(t, shortDir(t)))
	disabled := startThreeWith(t, func(o *Options) { o.Config.HashInterval = 0 })[0]
	for name, m := range map[string]*testMember{"a sole member": sole, "a disabled check": disabled} {
		m.backdateComparison()
		if age := m.member().services.divergence.Age(); age != 0 {
			t.Errorf("%s has the age %v", name, age)
		}
	}
}
