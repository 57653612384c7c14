// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/internal/testprocess"
	"github.com/cleatd/cleat/internal/unraced"
	"github.com/cleatd/cleat/kv"
)

func TestBallast_OutlastsAProgramThatTakesAllSpace(t *testing.T) {
	dir := t.TempDir()
	mkdir(t, filepath.Join(dir, "raft"))
	const full = fakeReserve / 2
	free := int64(fakeDiskBytes)
	start := func() *diskReserve {
		r, err := openDiskReserve(dir, fakeReserve, func(string) (int64, int64, error) { return free, fakeDiskBytes, nil }, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	expect := func(r *diskReserve, when string, want int64) {
		t.Helper()
		for range 3 {
			u, err := r.check(false)
			if err != nil || r.ballast.size() != want {
				t.Fatalf("%s: %d bytes, %v; want %d", when, r.ballast.size(), err, want)
			}
			if room := u.forRaft(false).Room; room != u.free-want {
				t.Fatalf("%s: room for %d bytes, but %d of %d free ones are ballast", when, room, want, u.free)
			}
		}
	}
	r := start()
	if err := r.ballast.grow(1); errors.Is(err, errors.ErrUnsupported) {
		t.Skip("the file system of the temporary directory has no fallocate")
	}
	expect(r, "with space", full)
	free = 0
	expect(r, "on a full disk", full/2)
	expect(start(), "after a start", full/8)
	r = start()
	expect(r, "after another start", full/32)
	free = fakeDiskBytes
	expect(r, "with space again", full)
	r.reserve.Store(0)
	expect(r, "without a reserve", 0)
}

func TestBallast_MemberStartsAndDeletesOnAFullDisk(t *testing.T) {
	unraced.Skip(t, "writes hundreds of megabytes")
	for _, log := range []string{"wal", "boltdb"} {
		t.Run(log, func(t *testing.T) {
			disk := smallDisk(t, 200<<20)
			o := testOptions(t, shortDir(t))
			o.Config.DataDir, o.Config.ReserveBytes, o.Config.RaftLog = filepath.Join(disk, "data"), -1, log
			m := startMember(t, o)
			n := m.fillDisk(1 << 20)
			if err := m.shutdown(); err != nil {
				t.Fatal(err)
			}
			free, _, err := diskSpace(disk)
			if err != nil {
				t.Fatal(err)
			}
			other := filepath.Join(disk, "other")
			occupy(t, other, free)
			m = startMember(t, o)
			m.deleteAndCompact(n + 1)
			testprocess.Eventually(t, "the store frees its files", func() error {
				if size, _ := m.d.store.Size(); size > 4<<20 {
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
	if want := ballastBytes(fakeReserve) / 4; margin != want {
		t.Errorf("Pebble compactions leave %d bytes while the store opens, want %d", margin, want)
	}
}
