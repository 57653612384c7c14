// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	fakeDiskBytes = 40 << 20
	fakeReserve   = 16 << 20
)

func TestBallast_OutlastsAProgramThatTakesAllSpace(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "raft"), 0o700); err != nil {
		t.Fatal(err)
	}
	const full = fakeReserve / 2
	free := int64(fakeDiskBytes)
	start := func() *Reserve {
		r, err := OpenReserve(dir, fakeReserve, func(string) (int64, int64, error) { return free, fakeDiskBytes, nil }, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	expect := func(r *Reserve, when string, want int64) {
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

func TestDiskCheck_RunsOftenOnlyWhileTheLogIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		never, always := make(chan struct{}), make(chan struct{})
		close(always)
		var busy atomic.Bool
		var checks atomic.Int32
		written := func() <-chan struct{} {
			if busy.Load() {
				return always
			}
			return never
		}
		go func() {
			_ = repeatDiskCheck(ctx, written, func() error { checks.Add(1); return nil }) // the check never fails
		}()
		during := func() int32 {
			synctest.Wait()
			before := checks.Load()
			time.Sleep(10 * idleDiskCheckInterval)
			synctest.Wait()
			return checks.Load() - before
		}
		if n := during(); n != 10 {
			t.Errorf("%d checks of an idle member, want 10", n)
		}
		busy.Store(true)
		if n, want := during(), int32(10*idleDiskCheckInterval/diskCheckInterval); n < want-10 || n > want {
			t.Errorf("%d checks during writes, want about %d", n, want)
		}
	})
}

// Without hysteresis, writes would start and stop with every request.
func TestDiskReserve_Hysteresis(t *testing.T) {
	s := &Reserve{log: slog.New(slog.DiscardHandler)}
	s.enough.Store(true)
	for i, c := range []struct {
		free int64
		want bool
	}{{1000, true}, {999, false}, {1000, false}, {1049, false}, {1050, true}, {1000, true}, {999, false}} {
		s.update(c.free, 1000)
		if s.Enough() != c.want {
			t.Errorf("%d: %d bytes free: enough %t", i, c.free, s.Enough())
		}
	}
}

func TestDiskReserve_ScalesWithTheDisk(t *testing.T) {
	for _, c := range []struct{ setting, total, want int64 }{
		{-1, 200e6, 80e6}, {-1, 600 << 20, 240 << 20}, {-1, 1 << 30, 256 << 20}, {-1, 10 << 30, 512 << 20}, {-1, 1 << 40, 2 << 30},
		{0, 200e6, 0}, {300e6, 200e6, 300e6},
	} {
		if got := reserveBytes(c.setting, c.total); got != c.want {
			t.Errorf("reserve-bytes = %d on %d bytes: %d, want %d", c.setting, c.total, got, c.want)
		}
	}
}

func TestReserveBytes_FollowsTheDiskSize(t *testing.T) {
	for _, c := range []struct{ setting, total, want int64 }{
		{-1, 1 << 30, 256 << 20},
		{-1, 20 << 30, 1 << 30},
		{-1, 1 << 40, 2 << 30},
		{0, 1 << 40, 0},
		{5, 1 << 40, 5},
	} {
		if got := reserveBytes(c.setting, c.total); got != c.want {
			t.Errorf("reserve %d of %d bytes: %d, want %d", c.setting, c.total, got, c.want)
		}
	}
}
