// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// Package kv exports and documents these.
var (
	ErrClosed     = errors.New("kv: closed")
	ErrFailed     = errors.New("kv: failed")
	ErrUnreadable = errors.New("kv: unreadable data")
)

// Fail reports the first failure to Fatal and makes all later writes fail. It
// records a corrupt file first. A value that cannot be decoded counts as one, or the next
// start would succeed, and the next read would stop the member again.
func (d *DB) Fail(cause error) error {
	cause = d.markCorrupt(cause)
	if errors.Is(cause, ErrCorruptFile) {
		if err := d.Corruption.Record(cause); err != nil {
			d.log.Error("cannot record the corruption; the next start will not know of it", "cause", err)
		}
	}
	err := fmt.Errorf("%w: %w", ErrFailed, cause)
	if d.failure.CompareAndSwap(nil, &err) {
		close(d.failed)
		d.fatal(fmt.Errorf("kv: %w", cause))
	}
	return *d.failure.Load()
}

// Failed returns a channel that is closed at the first failure.
func (d *DB) Failed() <-chan struct{} { return d.failed }

// Err returns the first failure as an ErrFailed, or nil.
func (d *DB) Err() error {
	if p := d.failure.Load(); p != nil {
		return *p
	}
	return nil
}

// ReadFailed handles an error of a read. The member stops if the disk returns
// wrong data, because it could not respond correctly. The Close of an iterator
// repeats the raw cause, so callers do not join its error to this one.
func (d *DB) ReadFailed(cause error) error {
	if errors.Is(cause, pebble.ErrClosed) {
		return ErrClosed
	}
	return d.FailRead(fmt.Errorf("read: %w", d.nameCorruptBlob(cause)))
}

// BackgroundReadFailed is ReadFailed for a reader that can give up. The store stays usable, and
// the result is ErrUnreadable.
func (d *DB) BackgroundReadFailed(cause error) error {
	switch {
	case errors.Is(cause, pebble.ErrClosed):
		return ErrClosed
	case errors.Is(cause, ErrUnreadable):
		return cause
	}
	cause = d.markCorrupt(cause)
	if errors.Is(cause, ErrCorruptFile) && !d.Corruption.Salvaging && d.finding.CompareAndSwap(nil, &cause) {
		d.log.Error("a background read has found a corrupt file; check the disk", "cause", cause)
	}
	d.failedReads.Add(1)
	return fmt.Errorf("%w: %w", ErrUnreadable, cause)
}

// Finding returns the first corruption that BackgroundReadFailed has got, or nil.
func (d *DB) Finding() error {
	if p := d.finding.Load(); p != nil {
		return *p
	}
	return nil
}

// FailedReads counts the errors that BackgroundReadFailed has got.
func (d *DB) FailedReads() uint64 { return d.failedReads.Load() }

// markCorrupt turns each kind of corruption into an ErrCorruptFile.
func (d *DB) markCorrupt(cause error) error {
	if errors.Is(cause, codec.ErrCorrupt) || errors.Is(cause, compressed.ErrCorrupt) {
		return MarkFile(cause)
	}
	return d.nameCorruptBlob(cause)
}

// FailRead is Fail for the error of a read. A store that is being salvaged survives a corrupt
// file or value, and the result is then ErrUnreadable.
func (d *DB) FailRead(cause error) error {
	switch {
	case errors.Is(cause, ErrUnreadable):
		return cause
	case d.Corruption.Salvaging &&
		(errors.Is(cause, ErrCorruptFile) || errors.Is(cause, compressed.ErrCorrupt)):
		return fmt.Errorf("%w: %w", ErrUnreadable, cause)
	}
	return d.Fail(cause)
}

// BackgroundBackoff slows down Pebble, which repeats a failed flush, compaction or read of a
// table's statistics at once, for as long as it is open. A halted one is never closed.
const BackgroundBackoff = 50 * time.Millisecond

// noteBackgroundError gets the errors of Pebble's flushes, compactions and statistics. Only
// corruption is known to come from a read. Any other error may be that of a write.
func (d *DB) noteBackgroundError(err error) {
	err = fmt.Errorf("background: %w", d.nameCorruptBlob(err))
	if errors.Is(err, ErrCorruptFile) {
		_ = d.BackgroundReadFailed(err)
	} else {
		_ = d.Fail(err)
	}
	if !d.closing.Load() {
		time.Sleep(BackgroundBackoff) // Pebble has no backoff of its own, and would keep a processor busy
	}
}

// Close closes Pebble. That waits for the statistics of all tables, so it ends the backoff first.
func (d *DB) Close() error {
	d.closing.Store(true)
	return d.DB.Close()
}

// MaxCorruptSublevels is the number of L0 sublevels above which a store with a corrupt file
// fails. It is far above what Throttle lets writers reach while compactions succeed, and far
// below Pebble's L0StopWritesThreshold.
const MaxCorruptSublevels = 500

// failIfCompactionsAreStuck stops a store whose corrupt table keeps Pebble from compacting L0.
// Flushes go on adding sublevels, and at its threshold Pebble would block all writes forever.
func (d *DB) failIfCompactionsAreStuck() {
	if finding := d.Finding(); finding != nil && d.Throttle.Sublevels.Load() > MaxCorruptSublevels && d.Err() == nil {
		_ = d.Fail(fmt.Errorf("compactions keep failing: %w", finding))
	}
}

var numberInError = regexp.MustCompile(`pebble: file (\d+)`)

// nameCorruptBlob turns Pebble's corruption error into an ErrCorruptFile. It adds
// the path of a blob file, for which Pebble gives only the number.
func (d *DB) nameCorruptBlob(err error) error {
	if !pebble.IsCorruptionError(err) || errors.Is(err, ErrCorruptFile) {
		return err
	}
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		// The text of err ends with a placeholder for info.
		return MarkFile(fmt.Errorf("corrupt file %s: %w", info.Path, info.Details))
	}
	corrupt := "a file in " + d.dir
	if number := numberInError.FindStringSubmatch(err.Error()); number != nil {
		corrupt = path.Join(d.dir, number[1]+".blob")
	}
	return MarkFile(fmt.Errorf("%s is corrupt: %w", corrupt, err))
}

// halt is called on errors after which Pebble cannot continue. It blocks the
// calling goroutine forever, with the locks that it holds.
func (d *DB) halt(cause error) {
	d.halting.Do(func() { close(d.halted) })
	_ = d.Fail(cause)
	select {}
}

// haltError returns the store's failure, which halt records after it has closed halted.
func (d *DB) haltError() error {
	<-d.failed
	return d.Err()
}

// Halted returns the failure if it has left Pebble blocked or still in use, so that it must
// not be closed. Otherwise it returns nil.
func (d *DB) Halted() error {
	select {
	case <-d.halted:
		return d.haltError()
	default:
		return nil
	}
}

// UnlessHalted runs fn, which may wait forever for a lock of a halted Pebble. If Pebble
// halts first, it returns the failure and leaves fn behind.
func (d *DB) UnlessHalted(fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-d.halted:
		return d.haltError()
	}
}
