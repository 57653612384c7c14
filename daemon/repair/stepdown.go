// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

// stepDowns decides when a member gives up its leadership: whenever a background read has failed,
// be it from corruption or from an I/O error. Only the leader sends checkpoints, compares the
// members and writes the continuous backup. A voter that needs a checkpoint would otherwise never
// get one, and a repair would wait for that voter forever.
//
// The reads of the next leader may fail too. So that two such members do not pass the leadership
// back and forth, each transfer is followed by a growing pause.
type stepDowns struct {
	transfer    func(context.Context) (transferred bool)
	failedReads uint64 // at the last call of observe
	pause       backoff.Delay
	notBefore   time.Time
}

func newStepDowns(transfer func(context.Context) bool) *stepDowns {
	return &stepDowns{transfer: transfer, pause: backoff.Delay{Min: time.Minute, Max: 10 * time.Minute}}
}

// observe gets the number of background reads that have failed so far.
func (d *stepDowns) observe(ctx context.Context, failedReads uint64, now time.Time) {
	due := failedReads != d.failedReads && !now.Before(d.notBefore)
	d.failedReads = failedReads
	if !due {
		return
	}
	transferred := d.transfer(ctx)
	if transferred {
		d.notBefore = now.Add(d.pause.Next())
	}
}

// stepDown reports whether this member was the leader, and no longer is.
func (s *Service) stepDown(ctx context.Context) bool {
	if s.Node.Status().Leader != s.Self {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, s.Settings.Config().RequestTimeout())
	defer cancel()
	s.Node.StepDown(ctx)
	return s.Node.Status().Leader != s.Self
}
