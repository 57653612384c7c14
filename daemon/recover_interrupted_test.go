// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/admin"
)

// fullDuringRecovery fails writes to some files of the store once a recovery has begun.
func fullDuringRecovery(dataDir, file string) vfs.FS {
	return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, file) && exists(filepath.Join(dataDir, "raft", "recovering")) {
			return &os.PathError{Op: "write", Path: op.Path, Err: syscall.ENOSPC}
		}
		return nil
	}))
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

// The machine reboots in the middle of the recovery, and systemd starts cleatd.
func TestRecover_UnfinishedRecoveryOfARemovedMemberRefusesTheStart(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members := startRejoining(t, options)
	members[0].remove(members[1])
	o := options[1]
	obstacle := filepath.Join(o.Config.DataDir, recoveredNote)
	must(t, os.Mkdir(obstacle, 0o700))
	if _, err := Recover(o); err == nil || !exists(filepath.Join(o.Config.DataDir, "raft", "recovering")) {
		t.Fatalf("the recovery was not interrupted: %v", err)
	}
	must(t, os.Remove(obstacle))
	d, err := Open(testContext(t), o)
	if err == nil {
		t.Errorf("it runs as member %x of cluster %x, and the old one is %x; kept: %v",
			d.dir.memberID(), d.dir.clusterID(), members[0].d.dir.clusterID(), d.dir.keptNames())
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
	if _, err := Recover(o); err == nil || !strings.Contains(err.Error(), "member.json") {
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
	_, err = Recover(o)
	must(t, err)
	startMember(t, o).checkWorks()
}
