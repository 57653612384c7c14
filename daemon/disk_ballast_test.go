// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/daemon/internal/disk"
	"github.com/cleatd/cleat/internal/testprocess"
	"github.com/cleatd/cleat/internal/unraced"
	"github.com/cleatd/cleat/kv"
)

func TestBallast_MemberStartsAndDeletesOnAFullDisk(t *testing.T) {
	unraced.Skip(t, "writes hundreds of megabytes")
	for _, log := range []string{"wal", "boltdb"} {
		t.Run(log, func(t *testing.T) {
			mount := smallDisk(t, 200<<20)
			o := testOptions(t, shortDir(t))
			o.Config.DataDir, o.Config.ReserveBytes, o.Config.RaftLog = filepath.Join(mount, "data"), -1, log
			m := startMember(t, o)
			n := m.fillDisk(1 << 20)
			if err := m.shutdown(); err != nil {
				t.Fatal(err)
			}
			free, _, err := disk.Space(mount)
			if err != nil {
				t.Fatal(err)
			}
			other := filepath.Join(mount, "other")
			occupy(t, other, free)
			m = startMember(t, o)
			m.deleteAndCompact(n + 1)
			testprocess.Eventually(t, "the store frees its files", func() error {
				if size, _ := m.member().store.Size(); size > 4<<20 {
					return fmt.Errorf("it has %d bytes", size)
				}
				return nil
			})
			m.await("writes resume", nil)
			if err := os.Remove(other); err != nil {
				t.Fatal(err)
			}
			m.checkWorks()
		})
	}
}

func TestBallast_StoreOpensWithAMargin(t *testing.T) {
	o := testOptions(t, shortDir(t))
	var margin int64
	o.Config.ReserveBytes, o.faults.kv = fakeReserve, func(o *kv.Options) { margin = o.Space.Margin }
	startMember(t, o)
	if want := int64(fakeReserve / 2 / 4); margin != want { // a quarter of the ballast
		t.Errorf("Pebble compactions leave %d bytes while the store opens, want %d", margin, want)
	}
}
