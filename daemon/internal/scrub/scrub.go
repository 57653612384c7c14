// SPDX-License-Identifier: Apache-2.0

// Package scrub finds corruption on a member's disk before a client or a start does. Once a
// day it verifies the live files of the store and of raft, past all caches.
//
//	Scrubber → kv.Store.LiveFiles, raft.Node.LiveFiles → package ondisk
//
// The invariant: a finding is the same mismatch or disk error in two reads of a file that
// is still live after both. The scrub writes nothing and stops nothing; its caller decides.
//
// It stores no position. The first pass begins soon after the start, and each pass has a
// random order, so a member that restarts often still has all its files verified.
package scrub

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

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/ondisk"
)

const (
	// bytesPerSecond is the I/O budget, enough for 700 GB a day. A table or a segment
	// stays open for a few seconds.
	bytesPerSecond = 8 << 20
	// minReadBytes is what a smaller read counts for, which limits reads to 256 a second.
	minReadBytes = 32 << 10
	// A hash-interval below eagerInterval is also the time between two passes.
	eagerInterval = 10 * time.Second
)

// Scrubber verifies the files of one member. It is safe for concurrent use.
type Scrubber struct {
	list     func() ([]ondisk.File, error)
	settings *live.Settings
	log      *slog.Logger
	bytes    prometheus.Counter
	lastPass prometheus.Gauge

	mu       sync.Mutex
	findings map[string]error // by path; guarded by mu
}

// New returns a scrubber for the store and the raft directory of v.
func New(v cluster.View, s *live.Settings, r prometheus.Registerer, log *slog.Logger) *Scrubber {
	return newScrubber(func() ([]ondisk.File, error) {
		files, err := v.Store.LiveFiles()
		return append(files, v.Node.LiveFiles()...), err
	}, s, r, log)
}

func newScrubber(list func() ([]ondisk.File, error), config *live.Settings, r prometheus.Registerer, log *slog.Logger) *Scrubber {
	s := &Scrubber{
		list: list, settings: config, log: log, findings: map[string]error{},
		bytes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "cleat_scrub_bytes_total", Help: "Bytes that the scrub has read from the disk to verify them.",
		}),
		lastPass: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_scrub_last_pass_timestamp_seconds", Help: "When the scrub last completed a pass over all files; 0 before the first since this member started.",
		}),
	}
	r.MustRegister(s.bytes, s.lastPass, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_scrub_corrupt_files", Help: "Live files that the scrub has found corrupt or unreadable.",
	}, func() float64 { return float64(len(s.liveFindings())) }))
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
		var due time.Time
		for backoff.Sleep(ctx, min(max(c.HashInterval, time.Second), time.Minute)) == nil {
			// Between passes, a finding clears if the disk recovers or the bytes are overwritten.
			start := time.Now()
			whole := !start.Before(due)
			if whole {
				due = start.Add(period)
			}
			if err := s.pass(ctx, whole, time.Second/(bytesPerSecond>>10)); err != nil && whole && ctx.Err() == nil {
				s.log.Warn("the scrub could not verify all files, and will try again", "cause", err)
				due = time.Now().Add(min(period, time.Hour))
			}
		}
		return nil
	})
}

// Verify makes one unthrottled pass. It returns nil only if it has verified every file that
// was live from its beginning to its end, and there is no finding.
func (s *Scrubber) Verify(ctx context.Context) error {
	err := s.pass(ctx, true, 0)
	return errors.Join(s.Finding(), err)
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
	files, err := s.list()
	for path := range findings {
		if err == nil && !contains(files, path) {
			delete(findings, path)
			s.record(path, nil)
		}
	}
	return findings
}

// pass verifies all files, or only those with a finding, and sleeps perKiB for what it reads.
// Its error is for a file that is neither verified nor a finding.
func (s *Scrubber) pass(ctx context.Context, whole bool, perKiB time.Duration) (failure error) {
	findings := s.liveFindings()
	if !whole && len(findings) == 0 {
		return nil
	}
	files, err := s.list()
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
	for _, i := range rand.Perm(len(files)) {
		if f := files[i]; whole || findings[f.Path] != nil {
			if err := s.verify(ctx, f, throttle); err != nil {
				failure = fmt.Errorf("verify %s: %w", f.Path, err)
			}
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

// verify records the result for a file, or returns why there is none.
func (s *Scrubber) verify(ctx context.Context, f ondisk.File, throttle ondisk.Throttle) error {
	first := f.Verify(throttle)
	second := first
	if first != nil {
		second = f.Verify(throttle)
	}
	if second == nil {
		s.record(f.Path, nil)
		return nil
	}
	switch files, err := s.list(); {
	case err != nil || ctx.Err() != nil:
		return errors.Join(err, ctx.Err())
	case !contains(files, f.Path):
		return nil
	case !isCorruption(second) || first.Error() != second.Error():
		return second
	}
	s.record(f.Path, fmt.Errorf("%s is corrupt: %w", f.Path, second))
	return nil
}

func (s *Scrubber) record(path string, finding error) {
	s.mu.Lock()
	_, known := s.findings[path]
	if delete(s.findings, path); finding != nil {
		s.findings[path] = finding
	}
	s.mu.Unlock()
	switch {
	case finding != nil && !known:
		s.log.Error("the scrub has found a corrupt file; check the disk", "path", path, "cause", finding)
	case finding == nil && known:
		s.log.Info("a corrupt file is no longer in use, or is intact again", "path", path)
	}
}

// isCorruption is false for an error that says nothing about the file, such as a lack of
// descriptors. File systems report their own wrong checksums as EBADMSG or EUCLEAN.
func isCorruption(err error) bool {
	var errno syscall.Errno
	return !errors.As(err, &errno) || slices.Contains([]syscall.Errno{syscall.EIO, syscall.ENOENT, syscall.EBADMSG, syscall.EUCLEAN}, errno)
}

func contains(files []ondisk.File, path string) bool {
	return slices.ContainsFunc(files, func(f ondisk.File) bool { return f.Path == path })
}
