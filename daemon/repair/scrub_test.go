// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/raft"
)

// oneFile returns a scrubber of one file, which is live until deleted is set.
func oneFile(interval time.Duration, verify func(filesystem.Throttle) error) (_ *Scrubber, deleted *atomic.Bool) {
	deleted = new(atomic.Bool)
	return newScrubber(func() ([]filesystem.DiskFile, error) {
		if deleted.Load() {
			return nil, nil
		}
		return []filesystem.DiskFile{{Path: "000007.sst", Verify: verify}}, nil
	}, settings.NewLive(settings.Config{HashInterval: interval}), prometheus.NewRegistry(), slog.New(slog.DiscardHandler)), deleted
}

var errMismatch = errors.New("mismatch")

func TestVerify_NeedsTheSameErrorTwiceInALiveFile(t *testing.T) {
	for name, c := range map[string]struct {
		reads                   [2]error
		deleted, finding, fails bool
	}{
		"intact":         {},
		"mismatch":       {reads: [2]error{errMismatch, errMismatch}, finding: true, fails: true},
		"bad sector":     {reads: [2]error{syscall.EIO, syscall.EIO}, finding: true, fails: true},
		"missing":        {reads: [2]error{syscall.ENOENT, syscall.ENOENT}, finding: true, fails: true},
		"deleted":        {reads: [2]error{syscall.ENOENT, syscall.ENOENT}, deleted: true},
		"transient":      {reads: [2]error{errMismatch, nil}},
		"different":      {reads: [2]error{errMismatch, errors.New("another")}, fails: true},
		"no descriptors": {reads: [2]error{syscall.EMFILE, syscall.EMFILE}, fails: true},
		"newer format":   {reads: [2]error{raft.ErrFormat, raft.ErrFormat}, fails: true},
	} {
		var s *Scrubber
		var deleted *atomic.Bool
		reads := 0
		s, deleted = oneFile(0, func(filesystem.Throttle) error {
			deleted.Store(c.deleted)
			reads++
			return c.reads[reads-1]
		})
		var err error
		synctest.Test(t, func(t *testing.T) { err = s.Verify(t.Context()) })
		finding := s.Finding()
		if (err != nil) != c.fails || (finding != nil) != c.finding || c.finding && !strings.Contains(finding.Error(), "000007.sst") {
			t.Errorf("%s: error %v, finding %v", name, err, finding)
		}
		deleted.Store(true)
		if s.Finding() != nil {
			t.Errorf("%s: a deleted file has the finding %v", name, s.Finding())
		}
	}
}

func TestVerify_FindsNothingWhenCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	s, _ := oneFile(0, func(throttle filesystem.Throttle) error { cancel(); return throttle(1) })
	if err := s.Verify(ctx); !errors.Is(err, context.Canceled) || s.Finding() != nil {
		t.Errorf("error %v, finding %v", err, s.Finding())
	}
}

// awaitInSteps asks for a pass as a leader does, and returns its result.
func awaitInSteps(t *testing.T, s *Scrubber) (err error) {
	for range 100 {
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		err = s.Await(ctx, 1)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			break
		}
	}
	return err
}

func TestAwait_FinishesOnASlowAndBusyDiskAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := oneFile(0, nil)
		var reads atomic.Int32
		s.list = func() ([]filesystem.DiskFile, error) { // each listing has a new file
			return []filesystem.DiskFile{{Path: fmt.Sprint(reads.Load()), Verify: func(throttle filesystem.Throttle) error {
				reads.Add(1)
				time.Sleep(time.Minute)
				return throttle(1)
			}}}, nil
		}
		go func() { _ = s.Serve(t.Context()) }()
		for _, want := range []int32{1, 1, 2} {
			if err := awaitInSteps(t, s); err != nil || reads.Load() != want {
				t.Fatalf("%v after %d reads, want %d", err, reads.Load(), want)
			}
			time.Sleep(passTTL * 2 / 3)
		}
	})
}

func TestAwait_FindsABadSector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := oneFile(0, func(filesystem.Throttle) error { return syscall.EIO })
		go func() { _ = s.Serve(t.Context()) }()
		if err := awaitInSteps(t, s); err == nil || s.Finding() == nil {
			t.Errorf("error %v, finding %v", err, s.Finding())
		}
	})
}

// Shared storage fails for all members at once.
func TestVerify_FindsNothingInAShortOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(30 * time.Second)
		s, _ := oneFile(0, func(filesystem.Throttle) error {
			if time.Now().Before(end) {
				return syscall.EIO
			}
			return nil
		})
		if err := s.Verify(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestVerify_ListsOnceForAllFilesThatACompactionHasDeleted(t *testing.T) {
	s, _ := oneFile(0, nil)
	lists := 0
	s.list = func() (files []filesystem.DiskFile, _ error) {
		lists++
		if lists == 1 {
			for i := range 1000 {
				files = append(files, filesystem.DiskFile{Path: fmt.Sprint(i), Verify: func(filesystem.Throttle) error { return syscall.ENOENT }})
			}
		}
		return files, nil
	}
	if err := s.Verify(t.Context()); err != nil || lists != 2 {
		t.Errorf("%d lists, %v", lists, err)
	}
}

// A listing waits for the disk, which may hang once it has corrupted a file.
func TestMetrics_DoNotListFiles(t *testing.T) {
	registry, lists := prometheus.NewRegistry(), 0
	s := newScrubber(func() ([]filesystem.DiskFile, error) {
		lists++
		return []filesystem.DiskFile{{Verify: func(filesystem.Throttle) error { return errMismatch }}}, nil
	}, nil, registry, slog.New(slog.DiscardHandler))
	_ = s.Verify(t.Context()) // the finding
	lists = 0
	metrics, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if corrupt := metrics[1]; lists != 0 || corrupt.Metric[0].Gauge.GetValue() != 1 {
		t.Errorf("%d lists, %v", lists, corrupt)
	}
}

func TestRun_FollowsHashInterval(t *testing.T) {
	for _, c := range []struct {
		interval, run time.Duration
		passes        int
	}{
		{0, 49 * time.Hour, 0},
		{time.Minute, 49 * time.Hour, 3},
		{1000 * time.Hour, 2 * time.Minute, 1},
		{time.Millisecond, 9500 * time.Millisecond, 3}, // a pass takes two seconds
	} {
		synctest.Test(t, func(t *testing.T) {
			passes := 0
			s, _ := oneFile(c.interval, func(throttle filesystem.Throttle) error { passes++; return throttle(2 * bytesPerSecond) })
			ctx, cancel := context.WithTimeout(t.Context(), c.run)
			defer cancel()
			if err := s.Run(ctx); err != nil || passes != c.passes {
				t.Errorf("%+v: %d passes, %v", c, passes, err)
			}
		})
	}
}

func TestRun_ClearsAFindingBeforeTheNextPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var recovered atomic.Bool
		s, _ := oneFile(time.Minute, func(filesystem.Throttle) error {
			if recovered.Load() {
				return nil
			}
			return syscall.EIO
		})
		go func() { _ = s.Run(t.Context()) }()
		time.Sleep(time.Hour)
		if s.Finding() == nil {
			t.Error("no finding")
		}
		recovered.Store(true)
		time.Sleep(3 * time.Minute)
		if s.Finding() != nil {
			t.Error(s.Finding())
		}
	})
}

func TestRun_MakesAPassAfterAFailedBackgroundRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failed atomic.Uint64
		s, _ := oneFile(time.Minute, func(filesystem.Throttle) error {
			if failed.Load() == 0 {
				return nil
			}
			return syscall.EIO
		})
		s.failedReads = failed.Load
		go func() { _ = s.Run(t.Context()) }()
		time.Sleep(time.Hour)
		failed.Add(1)
		time.Sleep(3 * time.Minute)
		if s.Finding() == nil {
			t.Error("the bad sector waits for the daily pass")
		}
	})
}

func TestRun_ReportsThatItCannotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var readable atomic.Bool
		s, _ := oneFile(time.Minute, func(filesystem.Throttle) error {
			if readable.Load() {
				return nil
			}
			return syscall.EINVAL
		})
		go func() { _ = s.Run(t.Context()) }()
		time.Sleep(90 * time.Second)
		if s.Failure() != nil {
			t.Errorf("after one pass: %v", s.Failure())
		}
		time.Sleep(5 * time.Minute)
		if !errors.Is(s.Failure(), syscall.EINVAL) || s.Finding() != nil {
			t.Errorf("failure %v, finding %v", s.Failure(), s.Finding())
		}
		readable.Store(true)
		time.Sleep(2 * time.Hour)
		if s.Failure() != nil {
			t.Errorf("after a complete pass: %v", s.Failure())
		}
	})
}

// The sleeps advance the clock of synctest.
func TestRun_ReportsAPassThatDoesNotFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		s, _ := oneFile(time.Minute, func(filesystem.Throttle) error {
			<-released
			return nil
		})
		go func() { _ = s.Run(t.Context()) }()
		time.Sleep(maxPass)
		if err := s.Failure(); err != nil {
			t.Errorf("a slow pass is a failure: %v", err)
		}
		time.Sleep(time.Hour)
		if s.Failure() == nil {
			t.Error("a pass that hangs is no failure")
		}
		close(released)
		time.Sleep(2 * maxPass)
		if err := s.Failure(); err != nil {
			t.Errorf("the failure outlasts the pass: %v", err)
		}
	})
}
