// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// goesOn checks that a recovered member is a new cluster with its data, which
// others can join.
func (m *testMember) goesOn(before uint64) {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if s.ClusterId == before || s.Raft.Leader != s.MemberId {
			return errors.New("it is what it was")
		}
		return nil
	})
	if r, err := m.client.Get(testContext(m.t), "k"); err != nil || len(r.Kvs) != 1 {
		m.t.Errorf("its data: %v, %v", r, err)
	}
	if r, err := m.client.MemberList(testContext(m.t)); err != nil || len(r.Members) != 1 || r.Members[0].IsLearner {
		m.t.Errorf("its members: %v, %v", r, err)
	}
	m.mustPut("k", "alone")
}

func TestRecover_RunningMember(t *testing.T) {
	members := startThree(t)
	one, two, three := members[0], members[1], members[2]
	cluster := three.d.process.Dir.ClusterID()
	one.mustPut("k", "v")
	if _, err := three.client.Get(testContext(t), "k"); err != nil {
		t.Fatal(err)
	}
	_, err := three.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "has a leader") {
		t.Errorf("recover with a leader: %v", err)
	}
	twos := Options{Config: *two.d.process.Config(), Level: two.d.level, Logger: two.d.process.Log}
	_, _ = one.shutdown(), two.shutdown()
	three.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Raft.Leader != 0 {
			return errors.New("a leader still")
		}
		return nil
	})
	if _, err := three.adminClient().Recover(testContext(t), &admin.RecoverRequest{}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("recover without force: %v", err)
	}
	r, err := three.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if err != nil || len(r.Removed) != 2 || r.Revision < 2 {
		t.Fatalf("recover: %v, %v", r, err)
	}
	three.goesOn(cluster)

	// A member of the old cluster returns, and is refused.
	two = startMember(t, twos)
	two.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Superseded == "" { // it restarts to yield, and takes no join meanwhile
			return errors.New("it has not yielded")
		}
		return nil
	})
	invitation := three.invite(&admin.InviteRequest{})
	_, err = two.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "--discard") {
		t.Errorf("join of a member with data: %v", err)
	}
	if _, err := two.client.Put(testContext(t), "k", "elsewhere"); err == nil {
		t.Error("it takes writes by itself")
	}
	two.joinWith(&admin.JoinRequest{Token: invitation.Token, Address: invitation.Address, Discard: true})
	two.awaitVoter()
	sameHistory(t, two, three)
}

func TestRecover_ClosesTheStoreIfItCannotLoadTheState(t *testing.T) {
	older := testOptions(t, shortDir(t))
	newer := older
	newer.newestFormat = newerFormat
	m := startMember(t, newer)
	testprocess.Eventually(t, "the format is raised", func() error { return want(m.member().storage.machine.Format(), newerFormat) })
	must(t, m.shutdown())
	if _, err := Recover(older, restore.RecoverOptions{}); err == nil || !strings.Contains(err.Error(), "this version reads up to") {
		t.Fatalf("the recovery by an older version returned %v, want a refusal of the format", err)
	}
	if _, err := Recover(newer, restore.RecoverOptions{}); err != nil {
		t.Errorf("the next recovery failed: %v", err)
	}
}

func TestRecover_StoppedMember(t *testing.T) {
	members := startThree(t)
	o := Options{Config: *members[2].d.process.Config(), Level: members[2].d.level, Logger: members[2].d.process.Log}
	cluster := members[2].d.process.Dir.ClusterID()
	l, err := members[0].client.Grant(testContext(t), 1000)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := members[0].client.Put(testContext(t), "k", "v", clientv3.WithLease(l.ID)); err != nil {
		t.Fatal(err)
	}
	if _, err := members[2].client.Get(testContext(t), "k"); err != nil {
		t.Fatal(err)
	}
	if _, err := Recover(o, restore.RecoverOptions{}); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("recover a member that runs: %v", err)
	}
	for _, m := range members {
		_ = m.shutdown() // the last members cannot transfer leadership
	}
	file := filepath.Join(o.Config.DataDir, "member.json")
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r, err := Recover(o, restore.RecoverOptions{})
	if err != nil || len(r.Removed) != 2 || r.Revision < 2 {
		t.Fatalf("recover: %+v, %v", r, err)
	}

	// A recovery that was interrupted before member.json had the new cluster ID can be
	// repeated.
	if err := os.WriteFile(file, before, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd recover") {
		t.Errorf("open: %v", err)
	}
	again, err := Recover(o, restore.RecoverOptions{})
	if err != nil || again.Cluster != r.Cluster || len(again.Removed) != 0 {
		t.Errorf("recover again: %+v, %v", again, err)
	}
	var m struct{ Joined *datadir.JoinRecord }
	if raw, err := os.ReadFile(file); err != nil || json.Unmarshal(raw, &m) != nil || m.Joined != nil {
		t.Errorf("member.json %+v, %v", m, err)
	}
	alone := startMember(t, o)
	alone.goesOn(cluster)
	if r, err := alone.client.TimeToLive(testContext(t), l.ID); err != nil || r.TTL <= 0 {
		t.Errorf("its leases: %v, %v", r, err)
	}
	if _, err := alone.client.MemberRemove(testContext(t), again.Member); !errors.Is(err, rpctypes.ErrMemberNotEnoughStarted) {
		t.Errorf("remove the last: %v", err)
	}
}

func TestRecover_RefusesAnEmptyDirectory(t *testing.T) {
	o := testOptions(t, shortDir(t))
	if _, err := Recover(o, restore.RecoverOptions{}); !errors.Is(err, ErrConfig) {
		t.Errorf("recover: %v", err)
	}
	if _, err := os.Stat(o.Config.DataDir); err == nil {
		t.Error("a data directory was made")
	}
}

func TestRecover_DiskFault(t *testing.T) {
	for _, file := range []string{".sst", "MANIFEST"} {
		o := testOptions(t, shortDir(t))
		m := startMember(t, o)
		if err := errors.Join(m.put("k", 100), m.shutdown()); err != nil {
			t.Fatal(err)
		}
		o.faults.state = failingFS(file, syscall.ENOSPC)
		if _, err := Recover(o, restore.RecoverOptions{}); err == nil || !strings.Contains(err.Error(), "free space on the disk") {
			t.Errorf("%s: %v", file, err)
		}
	}
}

// The store fails while the log is applied, so it may have kept any part of it.
func TestRecover_UnfinishedRecoveryRefusesTheStart(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	cluster := m.d.process.Dir.ClusterID()
	if err := errors.Join(m.put("k", 100), m.shutdown()); err != nil {
		t.Fatal(err)
	}
	o.faults.state = failingFS(".sst", syscall.ENOSPC)
	if _, err := Recover(o, restore.RecoverOptions{}); err == nil {
		t.Fatal("the recovery did not fail")
	}
	o = copyOptions(t, o) // the failed store keeps its lock
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd recover --force-new-cluster") {
		t.Fatalf("open: %v", err)
	}
	if _, err := Recover(o, restore.RecoverOptions{}); err != nil {
		t.Fatal(err)
	}
	startMember(t, o).goesOn(cluster)
}

// The note decides whether the old members are stopped when they return.
func TestRecover_NotesTheOldMembersBeforeItForgetsThem(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	address, dir, o := two.d.process.Listeners.PeerAddress(), one.d.process.Dir, one.restartOptions()
	err := errors.Join(one.put("k", 10), two.shutdown(), one.shutdown(),
		dir.WriteNote(datadir.RecoveredNote, `{"was_removed":true}`), // by an earlier recovery
		os.RemoveAll(filepath.Join(dir.Path(), "state")))             // only the log names the members
	if err != nil {
		t.Fatal(err)
	}
	// Once the state is flushed, the next step fails.
	obstacle := filepath.Join(dir.Path(), "raft", "installed")
	o.faults.state = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if strings.HasSuffix(op.Path, ".sst") {
			return os.MkdirAll(obstacle, 0o700)
		}
		return nil
	}))
	if _, err := Recover(o, restore.RecoverOptions{}); err == nil {
		t.Fatal("the recovery was not interrupted")
	}
	o.faults.state = nil
	if err := os.Remove(obstacle); err != nil {
		t.Fatal(err)
	}
	if _, err := Recover(o, restore.RecoverOptions{}); err != nil {
		t.Fatal(err)
	}
	if r, err := dir.ReadRecovery(); err != nil || r.WasRemoved || !slices.Contains(r.Addresses, address) {
		t.Errorf("the note is %+v, want the address %s of a cluster that must stop: %v", r, address, err)
	}
}

// Both members have crashed, so their revisions say nothing about their logs.
func TestRecover_ChoosesTheNewestLog(t *testing.T) {
	members := startThree(t)
	cluster := members[0].d.process.Dir.ClusterID()
	fourth := startMember(t, advertisedOptions(t, "four")) // two of four are no quorum
	fourth.join(members[0].invite(&admin.InviteRequest{}))
	fourth.awaitVoter()
	if err := errors.Join(fourth.put("k", 10), fourth.shutdown()); err != nil {
		t.Fatal(err)
	}
	served := crashAfterPuts(t, members, 5)
	older, olderErr := ReadLogEnd(fourth.restartOptions())
	newer, newerErr := ReadLogEnd(members[0].restartOptions())
	if err := errors.Join(olderErr, newerErr); err != nil || newer.Compare(older) <= 0 {
		t.Fatalf("the stopped members' logs end at %+v and %+v: %v", older, newer, err)
	}

	// The fourth has never flushed its store, so only its log names the others.
	if err := os.RemoveAll(filepath.Join(fourth.d.process.Dir.Path(), "state")); err != nil {
		t.Fatal(err)
	}
	one, fourth := startMember(t, members[0].restartOptions()), startMember(t, fourth.restartOptions())
	_, err := fourth.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "member one") {
		t.Fatalf("recover the member with the older log: %v", err)
	}
	r, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if err != nil || r.LastTerm != newer.Term || r.LastIndex != newer.Index || len(r.Removed) != 3 {
		t.Fatalf("recover: %v, %v, want %+v", r, err, newer)
	}
	one.goesOn(cluster)
	if r, err := one.client.Get(testContext(t), "4"); err != nil || len(r.Kvs) != 1 || r.Kvs[0].ModRevision != served {
		t.Errorf("the last write: %v, %v", r, err)
	}
}

// hangingDisk blocks the writes of the raft log while its lock is held.
type hangingDisk struct {
	logstore.Disk
	hang *sync.RWMutex
}

func (d hangingDisk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := d.Disk.Create(dir, name, size)
	return hangingFile{f, d.hang}, err
}

type hangingFile struct {
	types.WritableFile
	hang *sync.RWMutex
}

func (f hangingFile) Sync() error {
	f.hang.RLock()
	defer f.hang.RUnlock()
	return f.WritableFile.Sync()
}

// The follower responds to heartbeats, but appends nothing.
func TestRecover_LeaderThatCannotCommit(t *testing.T) {
	var hang sync.RWMutex
	o := advertisedOptions(t, "two")
	o.faults.raft = func(c *raft.Config) { c.Disk = hangingDisk{new(logstore.OS), &hang} }
	leader := advertisedOptions(t, "one")
	leader.stopTimeout = defaultStopTimeout                                                // its restart waits that long for the uncommitted entry
	leader.Config.ElectionTimeout, o.Config.ElectionTimeout = 3*time.Second, 3*time.Second // it keeps leading on a busy machine
	one, two := startMember(t, leader), startMember(t, o)
	cluster := one.d.process.Dir.ClusterID()
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	if err := one.put("k", 10); err != nil {
		t.Fatal(err)
	}
	hang.Lock()
	defer hang.Unlock()
	testprocess.Eventually(t, "the recovery is accepted", func() error { // an entry may have been in flight
		_, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
		return err
	})
	one.goesOn(cluster)
}
