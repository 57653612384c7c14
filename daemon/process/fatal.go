// SPDX-License-Identifier: Apache-2.0

package process

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/cleatd/cleat/daemon/settings"
)

// Fail stops the process with a fatal error. Only the first one is kept, because later ones
// mostly follow from it. Fail never blocks, and may be called concurrently.
func (p *Process) Fail(err error) {
	select {
	case p.Fatal <- err:
	default:
	}
}

// TakeFatal removes and returns the pending fatal error, or nil.
func (p *Process) TakeFatal() error {
	select {
	case err := <-p.Fatal:
		return err
	default:
		return nil
	}
}

// abandonTimeout is how long a step may ignore its cancellation after a fatal error. One that
// waits for the machine's lock never returns, because a failed store blocks the lock's holder.
const abandonTimeout = 2 * time.Second

// CancelOnFatal runs wait with a context that a fatal error cancels. If wait then fails or hangs,
// it returns that error instead. Nothing else watches for one before Daemon.Run.
func (p *Process) CancelOnFatal(ctx context.Context, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- wait(ctx) }()
	select {
	case err := <-done:
		if err == nil {
			return nil
		}
		return cmp.Or(p.TakeFatal(), err) // raft may not know the cause
	case fatal := <-p.Fatal:
		cancel()
		select {
		case err := <-done:
			if err == nil {
				p.Fail(fatal) // for Daemon.Run
				return nil
			}
		case <-time.After(abandonTimeout):
		}
		return fatal
	}
}

// UnlessFatal runs act and returns its error, or the first fatal error. It does
// not wait for act after a fatal error, because Pebble does not return from one.
func (p *Process) UnlessFatal(act func() error) error {
	done := make(chan error, 1)
	go func() { done <- act() }()
	select {
	case err := <-done:
		if err == nil {
			return nil
		}
		return cmp.Or(p.TakeFatal(), err)
	case err := <-p.Fatal:
		return err
	}
}

// Advisor explains errors with what is known at this moment.
func (p *Process) Advisor() Advisor {
	return Advisor{Path: p.Config().DataDir, Dir: p.Dir, Standing: p.Standing}
}

// Standing tells what the files and settings show without an open raft log.
func (p *Process) Standing() Standing {
	lacksPeerListener := p.Listeners != nil && p.Listeners.PeerAddress() == ""
	if lacksPeerListener && p.Dir.Joined() == nil {
		return StandingAlone
	}
	if p.Dir == nil {
		return StandingUnknown
	}
	if others, known := p.Dir.ReadPeers(); known && len(others) == 0 {
		return StandingAlone
	}
	return StandingUnknown
}

// ToRepeat adds advice to the error of a command that works on a stopped member.
func (p *Process) ToRepeat(err error) error {
	if errors.Is(err, fs.ErrPermission) && !errors.Is(err, settings.ErrConfig) {
		return settings.Refusef(
			"%w; make the user of cleatd the owner of all files in %s (chown -R), and run the same command again",
			err, p.Config().DataDir)
	}
	return p.Advisor().ToRepeat(err)
}
