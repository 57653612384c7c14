// SPDX-License-Identifier: Apache-2.0

// Package systemd tells the service manager how the process is doing: readiness, status,
// the progress of a start, watchdog notifications and log records. Outside a unit it only
// logs to a writer.
//
// It reports progress only when there is some, so that systemd restarts a process that
// hangs. Package listen takes over the sockets of socket units, and package credential
// reads the unit's credentials.
//
// In the other direction, packaged.go lets a command that root runs stop and start the units, and act
// as the service's user.
package systemd

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/state"
)

// Notifier sends notifications to the service manager that the environment names.
type Notifier struct {
	Log      *slog.Logger
	Disabled bool // the unit belongs to another program, which embeds this member
}

// notify sends a state to systemd. Outside a systemd service it does
// nothing.
func (n Notifier) notify(state string) {
	if n.Disabled {
		return
	}
	if _, err := sd.SdNotify(false, state); err != nil {
		n.Log.Warn("cannot notify systemd", "state", state, "cause", err)
	}
}

// Ready reports that the process serves requests, with the line for systemctl status.
func (n Notifier) Ready(line string) { n.notify(sd.SdNotifyReady + "\nSTATUS=" + line) }

// Stopping reports a stop and its reason.
func (n Notifier) Stopping(reason string) { n.notify(sd.SdNotifyStopping + "\nSTATUS=" + reason) }

// Reloading reports a reload or a restart. Units of Type=notify-reload
// need the monotonic time with it.
func (n Notifier) Reloading(reason string) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		n.Log.Warn("cannot read the monotonic clock", "cause", err)
		return
	}
	n.notify(fmt.Sprintf("%s\nMONOTONIC_USEC=%d\nSTATUS=%s", sd.SdNotifyReloading, now.Nano()/1000, reason))
}

// StartWatchdog sends watchdog notifications until stop is called. The first one
// arms systemd's watchdog, so nobody may send one before READY=1: a start may take
// longer than WatchdogSec.
func (n Notifier) StartWatchdog(progress func() cluster.Progress, fail func(error)) (stop func()) {
	return inBackground(func(ctx context.Context) {
		if err := n.watchdog(ctx, progress); err != nil {
			fail(err)
		}
	})
}

func inBackground(task func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { task(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// watchdogChecks is how often within WatchdogSec the member is checked. With
// more than two, a short pause does not delay a notification too long.
const watchdogChecks = 4

// watchdog sends watchdog notifications unless the member is
// stuck, so that systemd restarts a member that hangs. It returns at once if
// the unit has no watchdog.
func (n Notifier) watchdog(ctx context.Context, progress func() cluster.Progress) error {
	if n.Disabled {
		return nil
	}
	interval, err := sd.SdWatchdogEnabled(false)
	if err != nil {
		return fmt.Errorf("watchdog: %w", err)
	}
	if interval == 0 {
		return nil
	}
	var last cluster.Progress
	for range backoff.Ticks(ctx, interval/watchdogChecks) {
		now := progress()
		if now.Stuck(last) {
			n.Log.Error("raft's main loop is blocked, or committed entries are not being applied: watchdog notification withheld",
				"committed", now.Committed, "applied", now.Applied)
			continue
		}
		last = now
		n.notify(sd.SdNotifyWatchdog)
	}
	return nil
}

// StartProgress tells how far a start or a restart is. It is safe for concurrent use.
type StartProgress struct {
	step    atomic.Pointer[string]        // the current step
	waiting atomic.Pointer[string]        // what the start waits for; nil or empty: nothing
	machine atomic.Pointer[state.Machine] // applies entries; nil: the store is not open
}

// While a start makes progress, every progressInterval extends its timeout at
// systemd to timeoutExtension from then.
const (
	progressInterval = 5 * time.Second
	timeoutExtension = 30 * time.Second
)

// SetStep names the step that the start has reached.
func (p *StartProgress) SetStep(name string) { p.step.Store(&name) }

// SetWaiting tells what the start waits for; "" means nothing.
func (p *StartProgress) SetWaiting(reason string) { p.waiting.Store(&reason) }

// Follow counts the entries that machine applies as progress.
func (p *StartProgress) Follow(machine *state.Machine) { p.machine.Store(machine) }

// Report extends systemd's timeout while the start makes progress: it reaches
// the next step, applies entries, or waits for another member. A start that
// hangs runs into the timeout. In a restart the watchdog is armed and gets its
// notifications from here. The caller must call end.
func (p *StartProgress) Report(n Notifier, restart bool) (end func()) {
	every, message := progressInterval, fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\n", timeoutExtension.Microseconds())
	if interval, err := sd.SdWatchdogEnabled(false); restart && err == nil && interval > 0 { // StartWatchdog reports the error
		every, message = min(every, interval/watchdogChecks), message+sd.SdNotifyWatchdog+"\n"
	}
	return inBackground(func(ctx context.Context) { p.run(ctx, n, every, message) })
}

type startState struct {
	text    string // for systemctl status
	steps   uint64 // rises within an entry that is being applied
	waiting bool   // for another member, which counts as progress
}

func (p *StartProgress) run(ctx context.Context, n Notifier, every time.Duration, message string) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for last := (startState{}); ; {
		now := p.state()
		if now.waiting || now != last {
			n.notify(message + "STATUS=starting: " + now.text)
		}
		last = now
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (p *StartProgress) state() (now startState) {
	if waiting := p.waiting.Load(); waiting != nil && *waiting != "" {
		return startState{text: *waiting, waiting: true}
	}
	if step := p.step.Load(); step != nil {
		now.text = *step
	}
	if machine := p.machine.Load(); machine != nil {
		now.text += fmt.Sprintf(", %d entries applied", machine.AppliedIndex())
		now.steps = machine.ApplySteps()
	}
	return now
}

const statusInterval = time.Second

// ReportStatus keeps the line current that systemctl status shows.
func (n Notifier) ReportStatus(ctx context.Context, line func() string) error {
	reported := ""
	for range backoff.Ticks(ctx, statusInterval) {
		if now := line(); now != reported {
			n.notify("STATUS=" + now)
			reported = now
		}
	}
	return nil
}
