// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"cmp"
	"context"
	"runtime"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
)

const (
	// A scan runs without a slot for firstScanTurn, and then queues for one after
	// each scanTurn.
	firstScanTurn, scanTurn = 10 * time.Millisecond, 100 * time.Millisecond

	// scanBurst is how long a scan runs before it yields the CPU. That is about the
	// delay which it adds to another request.
	scanBurst = 200 * time.Microsecond
	// Until scanQuiet after the last write, a scan sleeps for scanDelay after each burst.
	scanQuiet, scanDelay = 20 * time.Millisecond, 3 * scanBurst

	// A stalled scan holds stalledCopies responses: one that gRPC has queued, and the next
	// before and after encoding. stalledScanBytes is for the rest, such as its pattern.
	stalledCopies, stalledScanBytes = 3, 256 << 10
)

var errScanStalled = status.Error(codes.Aborted,
	"cleat: the scan was canceled because its results were not read: read them faster, or redirect them to a file")

// Scan is the admission of a stream that may read much more than it sends. It takes
// turns with large reads, and is throttled while the member applies writes.
type Scan struct {
	read     *ChunkedRead
	revision func() int64
	largest  int // the size of the largest response so far

	lastRevision                int64
	lastWrite, burstAt, turnEnd time.Time
}

// Scan returns the admission of a scan. revision returns the store's current one. The
// caller closes the scan, and passes its errors through [Controller.Refusal].
func (a *Controller) Scan(ctx context.Context, from *Caller, revision func() int64) *Scan {
	now := time.Now()
	read := &ChunkedRead{read{admission: a, from: from, request: ctx}, budget.Spare} // a scan may run for minutes
	return &Scan{read: read, revision: revision, lastRevision: revision(), burstAt: now, turnEnd: now.Add(firstScanTurn)}
}

// Step is called after every few microseconds of work. If the turn is over, the caller
// must call NextTurn.
func (s *Scan) Step() (turnOver bool, err error) {
	if time.Since(s.burstAt) < scanBurst {
		return false, nil
	}
	if revision := s.revision(); revision != s.lastRevision {
		s.lastRevision, s.lastWrite = revision, time.Now()
	}
	if s.read.reserved > 0 && time.Since(s.lastWrite) < scanQuiet {
		time.Sleep(scanDelay) // with the slot, so that many scans take no more CPU time
	} else {
		runtime.Gosched()
	}
	s.burstAt = time.Now()
	return s.burstAt.After(s.turnEnd), context.Cause(s.read.request)
}

// Send releases the slot and calls send. If that blocks for the read timeout, another
// goroutine calls release and shrinks the reservation to the unsent responses. Send then
// fails once both have returned.
func (s *Scan) Send(bytes int, send func() error, release func()) error {
	s.largest = max(s.largest, bytes)
	s.read.slot.release()
	released := make(chan struct{})
	stalled := time.AfterFunc(s.read.admission.Limits().ReadTimeout, func() {
		defer close(released)
		release()
		unused := max(s.read.reserved-int64(stalledCopies*s.largest+stalledScanBytes), 0)
		s.read.reserved -= unused
		s.read.from.usage.memory.Give(budget.Responses, unused)
	})
	err := send()
	if !stalled.Stop() {
		<-released
		return errScanStalled
	}
	return err
}

// NextTurn reserves the memory of a stream, and waits for a slot. It fails if the scan
// was canceled, even if both are free.
func (s *Scan) NextTurn() error {
	s.read.bytes = unmeteredBytes + 1
	err := s.read.BeforeNext(0)
	s.burstAt = time.Now()
	s.turnEnd = s.burstAt.Add(scanTurn)
	return cmp.Or(err, context.Cause(s.read.request))
}

// SendLast releases the slot and calls send. A large response first reserves the memory
// of a stream.
func (s *Scan) SendLast(bytes int, send func() error) error {
	if s.read.reserved == 0 {
		if err := s.read.BeforeNext(bytes); err != nil {
			return err
		}
	}
	var err error
	_ = s.Send(bytes, func() error { err = send(); return err }, func() {}) // a complete result is valid after a stall
	return err
}

// Close releases the slot and the memory.
func (s *Scan) Close() { s.read.Close() }
