// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/kv"
)

// duringRecovery passes the store's operations to inject once a recovery has begun.
func duringRecovery(dataDir string, inject func(errorfs.Op) error) vfs.FS {
	return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if !exists(filepath.Join(dataDir, "raft", "recovering")) {
			return nil
		}
		return inject(op)
	}))
}

// fullDuringRecovery fails writes to some files of the store once a recovery has begun.
func fullDuringRecovery(dataDir, file string) vfs.FS {
	return duringRecovery(dataDir, func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, file) {
			return &os.PathError{Op: "write", Path: op.Path, Err: syscall.ENOSPC}
		}
		return nil
	})
}

func TestRecover_RunningMemberExitsWithAdviceOnAFullDisk(t *testing.T) {
	for _, file := range []string{".sst", "MANIFEST"} {
		t.Run(file, func(t *testing.T) {
			o := advertisedOptions(t, "one")
			o.faults.state = fullDuringRecovery(o.Config.DataDir, file)
			one, two := startMember(t, o), startMember(t, advertisedOptions(t, "two"))
			two.join(one.invite(&admin.InviteRequest{}))
			two.awaitVoter()
			must(t, one.put("k", 10), two.shutdown())
			_, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
			must(t, err)
			if err := one.awaitExit(); err == nil || !strings.Contains(err.Error(), "free space") {
				t.Errorf("it exited with %v", err)
			}
		})
	}
}

// withUncommittedDelete returns a member without a quorum whose recovery has to read
// values, and cannot. It returns nil if the delete has missed the log: it may wait behind
// one of the member's own proposals until the leadership is lost.
func withUncommittedDelete(t *testing.T) *testMember {
	t.Helper()
	o := advertisedOptions(t, "one")
	o.faults.state = duringRecovery(o.Config.DataDir, func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt {
			return &os.PathError{Op: "read", Path: op.Path, Err: syscall.EIO}
		}
		return nil
	})
	one, two := startMember(t, o), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	for i := range 50 {
		must(t, one.put(fmt.Sprint("k", i), 4<<10))
	}
	must(t, two.shutdown())
	const end = "last of the range"
	if _, err := pb.NewKVClient(one.grpcConn()).Txn(testContext(t), deleteUnlessEmpty("k", end)); err == nil {
		t.Fatal("a write succeeded without a quorum")
	}
	log, err := os.ReadFile(onlyMatch(t, o.Config.DataDir, "raft", "wal/*.wal"))
	must(t, err)
	if !bytes.Contains(log, []byte(end)) {
		return nil
	}
	return one
}

// The machine reports a failure to Fatal, and raft only sees that results are missing.
func TestRecover_RunningMemberExitsWithAdviceOnAReadError(t *testing.T) {
	var one *testMember
	for attempt := 0; one == nil; attempt++ {
		if attempt == 10 {
			t.Fatal("the delete never reaches the log")
		}
		one = withUncommittedDelete(t)
	}
	_, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	must(t, err)
	if err := one.awaitExit(); !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "stop cleatd, and run cleatd recover") {
		t.Errorf("it exited with %v", err)
	}
}

func TestRecover_RunningMemberExitsWithAdviceOnCorruption(t *testing.T) {
	o, _ := stoppedByAWrite(t)
	d := newProcess(o)
	must(t, d.OpenDataDir())
	d.Fail(errors.New("an error of the stopped member"))
	err := restore.RecoveryRestart(d, restore.RecoverOptions{}).Prepare()
	must(t, d.Dir.Close())
	if !errors.Is(err, kv.ErrCorruptFile) || !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd salvage") {
		t.Errorf("it exited with %v", err)
	}
}

// The machine reboots in the middle of the recovery, and systemd starts cleatd.
func TestRecover_UnfinishedRecoveryOfARemovedMemberRefusesTheStart(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members := startRejoining(t, options)
	members[0].remove(members[1])
	o := options[1]
	obstacle := filepath.Join(o.Config.DataDir, datadir.RecoveredNote)
	must(t, os.Mkdir(obstacle, 0o700))
	if _, err := Recover(o, restore.RecoverOptions{}); err == nil || !exists(filepath.Join(o.Config.DataDir, "raft", "recovering")) {
		t.Fatalf("the recovery was not interrupted: %v", err)
	}
	must(t, os.Remove(obstacle))
	d, err := Open(testContext(t), o)
	if err == nil {
		t.Errorf("it runs as member %x of cluster %x, and the old one is %x; kept: %v",
			d.process.Dir.MemberID(), d.process.Dir.ClusterID(), members[0].d.process.Dir.ClusterID(), d.process.Dir.KeptNames())
		must(t, d.Close())
	} else if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd recover") {
		t.Errorf("open: %v", err)
	}
}

// The last step of a recovery, the write of member.json, follows the removal of raft/recovering.
func TestRecover_RemovedMemberInterruptedAtTheLastStepIsToldToFinish(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	o := two.restartOptions()
	one.remove(two)
	obstacle := filepath.Join(o.Config.DataDir, "member.json.tmp")
	must(t, os.Mkdir(obstacle, 0o700))
	if _, err := Recover(o, restore.RecoverOptions{}); err == nil || !strings.Contains(err.Error(), "member.json") {
		t.Fatalf("the recovery was not interrupted at its last step: %v", err)
	}
	must(t, os.Remove(obstacle))
	d, err := Open(testContext(t), o)
	if err == nil {
		must(t, d.Close())
	}
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd recover") || strings.Contains(err.Error(), "remove this member") {
		t.Errorf("open: %v", err)
	}
	_, err = Recover(o, restore.RecoverOptions{})
	must(t, err)
	startMember(t, o).checkWorks()
}

// The repetition finds the new cluster in the state, and has only raft's files left to change.
func TestReadLogEnd_WorksAfterARepeatedRecovery(t *testing.T) {
	m := startMember(t, advertisedOptions(t, "one"))
	o := m.restartOptions()
	must(t, m.put("k", 10), m.shutdown())
	obstacle, faulty := filepath.Join(o.Config.DataDir, "raft", "installed"), o
	faulty.faults.state = duringRecovery(o.Config.DataDir, func(errorfs.Op) error { return os.MkdirAll(obstacle, 0o700) })
	if _, err := Recover(faulty, restore.RecoverOptions{}); err == nil || !strings.Contains(err.Error(), "rename") {
		t.Fatalf("the recovery was not interrupted after its snapshot: %v", err)
	}
	must(t, os.Remove(obstacle))
	_, err := Recover(o, restore.RecoverOptions{})
	must(t, err)
	if _, err := ReadLogEnd(o); err != nil {
		t.Errorf("after a successful recovery: %v", err)
	}
}
