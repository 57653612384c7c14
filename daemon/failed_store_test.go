// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/kv"
)

// blockFlushes makes a flush report a full disk and never end, once full is set. Pebble
// retries a failed flush forever, and blocks writers that need a new memtable.
func blockFlushes(o *Options, memtableBytes int64) (full *atomic.Bool) {
	full = new(atomic.Bool)
	var fatal func(error)
	o.stopTimeout, o.closeTimeout = 100*time.Millisecond, 100*time.Millisecond // the store cannot be closed
	o.faults.kv = func(o *kv.Options) { o.MemtableBytes, fatal = memtableBytes, o.Fatal }
	o.faults.state = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
			fatal(syscall.ENOSPC) // not returned: a writer could notice that before it is blocked
			select {}
		}
		return nil
	}))
	return full
}

func TestReplay_EndsWhenAFlushFailsBehindAWriteStall(t *testing.T) {
	for _, start := range []string{"ordinary", "salvage"} {
		t.Run(start, func(t *testing.T) {
			o := testOptions(t, shortDir(t))
			must(t, startMember(t, o).shutdown())
			stateDir, behind := filepath.Join(o.Config.DataDir, "state"), t.TempDir()
			must(t, os.CopyFS(behind, os.DirFS(stateDir)))
			m := startMember(t, o)
			for i := range 1500 { // several batches
				must(t, m.put(fmt.Sprint(i), 1<<10))
			}
			must(t, m.shutdown(), os.RemoveAll(stateDir), os.CopyFS(stateDir, os.DirFS(behind)))
			if start == "salvage" {
				write(t, filepath.Join(stateDir, kv.SalvageFile), "")
			}
			blockFlushes(&o, 32<<10).Store(true)
			ctx := testContext(t)
			if _, err := Open(ctx, o); !errors.Is(err, syscall.ENOSPC) || ctx.Err() != nil {
				t.Errorf("the start ended with %v, want the disk's error", err)
			}
		})
	}
}

func TestRestart_ExitsIfAFailedStoreBlocksTheShutdown(t *testing.T) {
	o := testOptions(t, shortDir(t))
	full := blockFlushes(&o, 0)
	m := startMember(t, o)
	must(t, m.put("k", 10))
	full.Store(true)
	m.d.process.Restarts <- process.Restart{Reason: "joining a cluster", Prepare: func() error {
		t.Error("the restart changes the directory of an open store")
		return nil
	}}
	if err := m.awaitExit(); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("it exited with %v, want the disk's error", err)
	}
}
