// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/raft"
)

// A [Scrubber] finds corruption on a member's disk before a client or a start does. Once a
// day it verifies the live files of the store and of raft, past all caches.
//
//	Scrubber → kv.Store.LiveFiles, raft.Node.LiveFiles → package filesystem
//
// The invariant: a finding is the same mismatch or disk error in two reads of a file that
// is still live after both; after EIO they are a minute apart. The scrub writes nothing and
// stops nothing; its caller decides.
//
// A failed background read of the store or the log begins a pass early.
//
// It stores no position. The first pass begins soon after the start, and each pass has a
// random order, so a member that restarts often still has all its files verified.

const (
	// bytesPerSecond is the I/O budget, enough for 700 GB a day. A table or a segment
	// stays open for a few seconds.
	bytesPerSecond = 8 << 20
	// minReadBytes is what a smaller read counts for, which limits reads to 256 a second.
	minReadBytes = 32 << 10
	// A hash-interval below eagerInterval is also the time between two passes.
	eagerInterval = 10 * time.Second
	// outage is how long EIO must last. Shared storage returns it to all members during a failover.
	outage = time.Minute
	// passTTL is how long a requested pass counts after it has finished.
	passTTL = time.Hour
	// maxPass is how long a pass may take before it counts as a failure: twice its period.
	maxPass = 48 * time.Hour
)

// Scrubber verifies the files of one member. It is safe for concurrent use.
type Scrubber struct {
	list     func() ([]filesystem.DiskFile, error)
	settings *settings.Live
	log      *slog.Logger
	bytes    prometheus.Counter
	lastPass prometheus.Gauge
	corrupt  prometheus.Gauge
	requests chan request

	failedReads func() uint64 // of the member's background readers

	mu       sync.Mutex
	findings map[string]error // by path; guarded by mu
	failure  error            // of the last two passes; guarded by mu
	began    time.Time        // of Run's pass, or zero between passes; guarded by mu
}

// NewScrubber returns a scrubber for the store and the raft directory of v.
func NewScrubber(v cluster.View, s *settings.Live, r prometheus.Registerer, log *slog.Logger) *Scrubber {
	scrubber := newScrubber(func() ([]filesystem.DiskFile, error) {
		files, err := v.Store.LiveFiles()
		return append(files, v.Node.LiveFiles()...), err
	}, s, r, log)
	scrubber.failedReads = func() uint64 { return v.Store.FailedReads() + v.Node.FailedReads() }
	return scrubber
}

func newScrubber(
	list func() ([]filesystem.DiskFile, error), config *settings.Live, r prometheus.Registerer, log *slog.Logger,
) *Scrubber {
	s := &Scrubber{
		list: list, settings: config, log: log, findings: map[string]error{}, requests: make(chan request),
		failedReads: func() uint64 { return 0 },
		bytes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "cleat_scrub_bytes_total", Help: "Bytes that the scrub has read from the disk to verify them.",
		}),
		lastPass: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_scrub_last_pass_timestamp_seconds",
			Help: "When the scrub last completed a pass over all files; 0 before the first since this member started.",
		}),
		corrupt: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_scrub_corrupt_files", Help: "Live files that the scrub has found corrupt or unreadable.",
		}),
	}
	failing := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_scrub_failing",
		Help: "1 if the scrub's last two passes could not verify all files, or its pass has run for two days.",
	}, func() float64 {
		if s.Failure() != nil {
			return 1
		}
		return 0
	})
	r.MustRegister(s.bytes, s.lastPass, s.corrupt, failing)
	return s
}

// Run makes throttled passes until ctx is done, unless hash-interval is 0. It never fails.
func (s *Scrubber) Run(ctx context.Context) error {
	return s.settings.Run(ctx, []string{"hash-interval"}, func(ctx context.Context, c *settings.Config) error {
		if c.HashInterval == 0 {
			return nil
		}
		period := 24 * time.Hour
		if c.HashInterval < eagerInterval {
			period = 0
		}
		defer s.setFailure(nil) // the next settings may turn the scrub off
		retry := backoff.Delay{Min: time.Minute, Max: time.Hour}
		var due time.Time
		var failed bool        // the last pass
		var failedReads uint64 // when the last pass began
		for backoff.Sleep(ctx, min(max(c.HashInterval, time.Second), time.Minute)) == nil {
			// Between passes, a finding clears if the disk recovers or the bytes are overwritten.
			start := time.Now()
			whole := !start.Before(due) || s.failedReads() != failedReads && s.Finding() == nil
			if whole {
				due, failedReads = start.Add(period), s.failedReads()
			}
			s.setBegan(start)
			err := s.pass(ctx, whole, time.Second/(bytesPerSecond>>10), map[string]bool{})
			s.setBegan(time.Time{})
			if !whole || ctx.Err() != nil {
				continue
			}
			failedBefore := failed
			failed = err != nil
			if !failed {
				retry.Reset()
				s.setFailure(nil)
				continue
			}
			s.log.Warn("the scrub could not verify all files, and will try again", "cause", err)
			if failedBefore {
				s.setFailure(err)
			}
			due = time.Now().Add(min(period, retry.Next()))
		}
		return nil
	})
}

// Failure returns why Run does not verify all files, or nil: its pass does not finish, or the
// last two have failed. A single failure says little: a listing can miss a file that is being
// replaced.
func (s *Scrubber) Failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.began.IsZero() && time.Since(s.began) > maxPass {
		return fmt.Errorf("the pass that began at %s has not finished: "+
			"a read hangs, the disk is too slow, or the store is too large",
			s.began.UTC().Format(time.RFC3339))
	}
	return s.failure
}

func (s *Scrubber) setBegan(t time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = t
}

func (s *Scrubber) setFailure(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = err
}

// Verify makes one unthrottled pass. It returns nil only if it has verified every file that
// was live from its beginning to its end, and there is no finding.
func (s *Scrubber) Verify(ctx context.Context) error { return s.resume(ctx, map[string]bool{}) }

// resume skips the paths in verified, and adds those that it verifies.
func (s *Scrubber) resume(ctx context.Context, verified map[string]bool) error {
	err := s.pass(ctx, true, 0, verified)
	return errors.Join(s.Finding(), err)
}

type request struct {
	id   uint64
	done chan error // buffered
}

// Await is Verify for a pass that may outlast ctx. Calls with the same id share one pass,
// until passTTL after it. Serve must be running.
func (s *Scrubber) Await(ctx context.Context, id uint64) error {
	r := request{id, make(chan error, 1)}
	for requests := s.requests; ; requests = nil {
		select {
		case requests <- r:
		case err := <-r.done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Serve makes the passes of Await, one at a time, until ctx is done. It never fails.
func (s *Scrubber) Serve(ctx context.Context) error {
	type pass struct {
		verified map[string]bool
		err      error
		expires  time.Time
	}
	passes := map[uint64]*pass{}
	for {
		select {
		case <-ctx.Done():
			return nil
		case r := <-s.requests:
			maps.DeleteFunc(passes, func(_ uint64, p *pass) bool { return time.Now().After(p.expires) })
			p := passes[r.id]
			if p == nil {
				p = &pass{verified: map[string]bool{}}
				p.err = s.resume(ctx, p.verified)
				p.expires, passes[r.id] = time.Now().Add(passTTL), p
			} else if p.err != nil {
				p.err = s.resume(ctx, p.verified)
			}
			r.done <- p.err
		}
	}
}

// Finding returns an error that names a corrupt live file, or nil. It does no I/O
// unless there was a finding.
func (s *Scrubber) Finding() error {
	if findings := s.liveFindings(); len(findings) > 0 {
		return findings[slices.Min(slices.Collect(maps.Keys(findings)))]
	}
	return nil
}

// liveFindings returns a copy of the findings, after it has dropped those of deleted files.
func (s *Scrubber) liveFindings() map[string]error {
	s.mu.Lock()
	findings := maps.Clone(s.findings)
	s.mu.Unlock()
	if len(findings) == 0 {
		return nil
	}
	files, err := s.liveFiles()
	for path := range findings {
		if _, live := files[path]; err == nil && !live {
			delete(findings, path)
			s.record(path, nil)
		}
	}
	return findings
}

func (s *Scrubber) liveFiles() (map[string]filesystem.DiskFile, error) {
	list, err := s.list()
	files := map[string]filesystem.DiskFile{}
	for _, f := range list {
		files[f.Path] = f
	}
	return files, err
}

// pass verifies all files, or only those with a finding, and sleeps perKiB for what it reads.
// Its error is for a file that is neither verified nor a finding.
func (s *Scrubber) pass(
	ctx context.Context, whole bool, perKiB time.Duration, verified map[string]bool,
) (failure error) {
	findings := s.liveFindings()
	if !whole && len(findings) == 0 {
		return nil
	}
	files, err := s.liveFiles()
	if err != nil {
		return err
	}
	throttle := func(bytes int) error {
		s.bytes.Add(float64(bytes))
		if perKiB == 0 {
			return ctx.Err()
		}
		return backoff.Sleep(ctx, perKiB*time.Duration(max(bytes, minReadBytes)>>10))
	}
	paths := slices.Collect(maps.Keys(files))
	for _, i := range rand.Perm(len(paths)) {
		f, live := files[paths[i]]
		if !live || verified[f.Path] || !whole && findings[f.Path] == nil {
			continue
		}
		corrupt, cause := verify(ctx, f, throttle)
		if cause != nil {
			files, err = s.liveFiles()
			if err != nil { // this also skips the other deleted files
				return err
			}
		}
		switch _, live := files[f.Path]; {
		case cause == nil || !live:
			s.record(f.Path, nil)
			verified[f.Path] = true
		case corrupt && ctx.Err() == nil:
			s.record(f.Path, fmt.Errorf("%s is corrupt: %w", f.Path, cause))
		default:
			failure = fmt.Errorf("verify %s: %w", f.Path, cause)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	if whole && failure == nil {
		s.lastPass.SetToCurrentTime()
	}
	return failure
}

// verify reads a file, and again after an error. Its result means nothing for a deleted file.
func verify(ctx context.Context, f filesystem.DiskFile, throttle filesystem.Throttle) (corrupt bool, _ error) {
	first := f.Verify(throttle)
	if first == nil || errors.Is(first, syscall.EIO) && backoff.Sleep(ctx, outage) != nil {
		return false, first
	}
	second := f.Verify(throttle)
	return second != nil && isCorruption(second) && first.Error() == second.Error(), second
}

func (s *Scrubber) record(path string, finding error) {
	s.mu.Lock()
	_, known := s.findings[path]
	delete(s.findings, path)
	if finding != nil {
		s.findings[path] = finding
	}
	s.corrupt.Set(float64(len(s.findings)))
	s.mu.Unlock()
	switch {
	case finding != nil && !known:
		s.log.Error("the scrub has found a corrupt file; check the disk", "path", path, "cause", finding)
	case finding == nil && known:
		s.log.Info("a corrupt file is no longer in use, or is intact again", "path", path)
	}
}

// isCorruption is false for an error that says nothing about the file, such as a lack of
// descriptors, and for what a newer version wrote before a downgrade. File systems report
// their own wrong checksums as EBADMSG or EUCLEAN.
func isCorruption(err error) bool {
	var errno syscall.Errno
	if !errors.As(err, &errno) {
		return !errors.Is(err, raft.ErrFormat)
	}
	return slices.Contains([]syscall.Errno{syscall.EIO, syscall.ENOENT, syscall.EBADMSG, syscall.EUCLEAN}, errno)
}
