// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// has checks that a linearizable read finds a key.
func (m *testMember) has(key string) {
	m.t.Helper()
	if got, err := m.client.Get(testContext(m.t), key); err != nil || len(got.Kvs) != 1 {
		m.t.Fatalf("get %s: %v, %v", key, got, err)
	}
}

// recoverAt recovers a data directory in place, and starts it.
func recoverAt(t *testing.T, path string) *testMember {
	t.Helper()
	o := advertisedOptions(t, "recovered")
	o.Config.DataDir = path
	_, err := Recover(o, restore.RecoverOptions{})
	must(t, err)
	return startMember(t, o)
}

// startRejoining starts voters with on-removal = "rejoin" that have the key k.
func startRejoining(t *testing.T, options []Options) []*testMember {
	t.Helper()
	for i := range options {
		options[i].Config.OnRemoval = settings.RejoinOnRemoval
	}
	members := startTogether(t, options)
	must(t, members[0].put("k", 10))
	for _, m := range members {
		m.awaitVoter()
		m.has("k")
	}
	return members
}

func stopAll(members []*testMember) {
	for _, m := range members {
		_ = m.shutdown() // the last members cannot transfer leadership
	}
}

// remove removes a member and waits until it has ended.
func (m *testMember) remove(other *testMember) {
	m.t.Helper()
	m.removeID(other.d.process.Dir.MemberID())
	if err := other.awaitExit(); !errors.Is(err, ErrConfig) {
		m.t.Fatalf("the removed member ended with %v", err)
	}
}

func TestKept_DiscardedDataStaysUntilItIsDeleted(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	must(t, two.put("k", 10))
	invitation := one.invite(&admin.InviteRequest{})
	two.joinWith(&admin.JoinRequest{Token: invitation.Token, Address: invitation.Address, Discard: true})
	kept := two.awaitKept(1)[0]
	two.awaitVoter()
	recovered := recoverAt(t, kept.Path)
	recovered.has("k")

	for name, want := range map[string]codes.Code{kept.Name: codes.FailedPrecondition, "../state": codes.NotFound, "": codes.NotFound} {
		if _, err := two.adminClient().DeleteKept(testContext(t), &admin.DeleteKeptRequest{Name: name}); status.Code(err) != want {
			t.Errorf("delete %q while it is in use: %v, want %v", name, err, want)
		}
	}
	must(t, recovered.shutdown())
	_, err := two.adminClient().DeleteKept(testContext(t), &admin.DeleteKeptRequest{Name: kept.Name})
	must(t, err)
	if exists(filepath.Dir(kept.Path)) {
		t.Errorf("%s still exists", filepath.Dir(kept.Path))
	}
}

func TestKept_JoinKeepsEvenAMemberWithoutKeys(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	invitation := one.invite(&admin.InviteRequest{})
	two.joinWith(&admin.JoinRequest{Token: invitation.Token, Address: invitation.Address})
	two.awaitKept(1)
}

func TestKept_RejoinDeletesOnlyWhatTheClusterHas(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	members := startRejoining(t, options)
	members[0].remove(members[1])
	following := startMember(t, options[1])
	following.awaitKept(0)
	following.has("k")

	// Nothing proves that a member that was away has no other history.
	away := members[2].d.process.Dir.MemberID()
	must(t, members[2].shutdown())
	members[0].removeID(away)
	must(t, members[0].shutdown(), following.shutdown()) // or the leader still sends it entries
	startTogether(t, options[:2])
	if err := startMember(t, options[2]).awaitExit(); !errors.Is(err, ErrConfig) {
		t.Fatalf("the removed member ended with %v", err)
	}
	again := startMember(t, options[2])
	again.has("k")
	again.awaitKept(1)
}

// The cluster returns to an earlier time, passes the old revision, and removes the
// member a second time when it asks to join.
func TestKept_RejoinKeepsAnotherHistory(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	stopAll(startRejoining(t, options))
	images := slices.Clone(options[:2])
	for i := range images {
		images[i].Config.DataDir = copyOptions(t, options[i]).Config.DataDir
	}
	members := startTogether(t, options)
	must(t, members[2].put("precious", 10))
	members[0].remove(members[2])
	stopAll(members[:2])
	back := startTogether(t, images)
	must(t, back[0].put("other", 10), back[0].put("more", 10))
	again := startMember(t, options[2])
	again.has("other")
	kept := again.awaitKept(1)[0]
	must(t, again.member().services.members.DeleteReplaced(testContext(t)))
	recoverAt(t, kept.Path).has("precious")
}

func TestKept_DataWithAnUnfinishedRecoveryStays(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members, o := startRejoining(t, options), options[1]
	members[0].remove(members[1])
	by := members[0].invite(&admin.InviteRequest{})
	_, err := Join(o, &admin.JoinRequest{Token: by.Token, Address: by.Address}, agree) // it has not caught up
	must(t, err)
	paths, err := filepath.Glob(filepath.Join(o.Config.DataDir, "kept", "*"))
	must(t, err, want(len(paths), 1))
	path := paths[0]
	kept, err := datadir.Open(path, o.Config.RaftLog)
	must(t, err)
	must(t, kept.SuspendRemoval(), kept.Close()) // the first step of a recovery
	must(t, startMember(t, o).member().services.members.DeleteReplaced(testContext(t)))
	if !exists(path) {
		t.Error("the directory is deleted")
	}
}

func TestRejoin_NeedsRoomForASecondCopy(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members := startRejoining(t, options)
	members[0].remove(members[1])
	full := options[1]
	full.faults.diskSpace = func(string) (free, total int64, err error) { return 100, 1 << 30, nil }
	startUntilWaiting(t, full, "no room", "cleatctl kept delete")
	startMember(t, options[1]).has("k")
}

// As when a StatefulSet is scaled down, with the leader among the members that leave.
func TestRemove_MembersLeaveTogether(t *testing.T) {
	members := startRejoining(t, equalOptions(t, "one", "two", "three", "four", "five"))
	members[4].takeLeadership()
	var leaving errgroup.Group
	for _, m := range members[1:] {
		ctx := testContext(t)
		leaving.Go(func() error {
			for {
				err := m.member().services.members.Remove(ctx, m.d.process.Dir.MemberID())
				if ctx.Err() != nil || !process.IsAny(err, raft.ErrNoLeader, raft.ErrUnknown, rpctypes.ErrGRPCUnhealthy) { // all Unavailable
					return err
				}
			}
		})
	}
	must(t, leaving.Wait())
	stopAll(members[1:])
	testprocess.Eventually(t, "the first one writes alone", func() error { return members[0].put("k", 10) })
}

func TestRejoin_NeverFoundsACluster(t *testing.T) {
	options := equalOptions(t, "one", "two")
	for i := range options {
		options[i].Config.Join = options[i].Config.Join[:1]
	}
	members := startRejoining(t, options)
	members[1].remove(members[0])
	must(t, members[1].shutdown())
	startUntilWaiting(t, options[0], "cannot join the cluster", options[1].Config.ListenPeer)
	startMember(t, options[1])
	startMember(t, options[0]).has("k")
}

// The cluster is lost, and its founder returns without data.
func TestRejoin_KeepsTheLastCopyForARecovery(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members := startRejoining(t, options)
	members[0].remove(members[1])
	must(t, members[0].shutdown(), os.RemoveAll(options[0].Config.DataDir))
	removed := startWaiting(t, options[1], "cannot join the cluster")
	startUntilWaiting(t, options[0], "has the data of a cluster that removed it")
	must(t, removed.shutdown())
	_, err := Recover(options[1], restore.RecoverOptions{})
	must(t, err)
	startMember(t, options[1]).has("k")
	startMember(t, options[0]).has("k")
}

// Its state was never flushed, so nothing else shows what the member had.
func TestOpen_RefusesAMemberWithoutItsLog(t *testing.T) {
	members := startThree(t)
	for i, m := range members {
		o := m.restartOptions()
		_ = m.shutdown() // the last members cannot transfer leadership
		o.Config.RepairsPerDay = 0
		lost := []string{"raft", "state"}
		if i == 0 {
			lost = append(lost, datadir.StartedNote) // a founder of an older version
		}
		for _, name := range lost {
			must(t, os.RemoveAll(filepath.Join(o.Config.DataDir, name)))
		}
		mkdir(t, filepath.Join(o.Config.DataDir, "raft", "lost+found"))
		if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "is missing") {
			t.Errorf("member %d starts with %v", i, err)
		}
		if _, err := Recover(o, restore.RecoverOptions{}); !errors.Is(err, ErrConfig) {
			t.Errorf("member %d is recovered with %v", i, err)
		}
	}
}
