// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/restore"
)

// failingManifest fails the first write to the manifest after broken is set. Pebble
// cannot be closed after that.
func failingManifest(broken *atomic.Bool) vfs.FS {
	return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST") && broken.Swap(false) {
			return &os.PathError{Op: "write", Path: op.Path, Err: syscall.EIO}
		}
		return nil
	}))
}

func checkRestartable(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, syscall.EIO) || errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "restart cleatd") {
		t.Errorf("it exited with %v, want the disk's error and no ErrConfig", err)
	}
}

func TestRestart_ExitsIfTheStoreStaysOpen(t *testing.T) {
	var broken atomic.Bool
	o := testOptions(t, shortDir(t))
	o.faults.state = failingManifest(&broken)
	m := startMember(t, o)
	must(t, m.put("k", 10))
	broken.Store(true)
	m.d.process.Restarts <- process.Restart{Reason: "joining a cluster", Prepare: func() error {
		t.Error("the restart changes the directory of an open store")
		return nil
	}}
	checkRestartable(t, m.awaitExit())
}

func TestRestart_SaysToRepeatARecoveryThatHasNotBegun(t *testing.T) {
	var broken atomic.Bool
	o := testOptions(t, shortDir(t))
	o.faults.state = failingManifest(&broken)
	m := startMember(t, o)
	must(t, m.put("k", 10))
	broken.Store(true)
	m.d.process.Restarts <- restore.RecoveryRestart(m.d.process, restore.RecoverOptions{})
	if err := m.awaitExit(); err == nil || !strings.Contains(err.Error(), "the recovery has not begun") {
		t.Errorf("it exited with %v", err)
	}
}
