// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// notifySystemd sends a state to systemd. Outside a systemd service it does
// nothing.
func notifySystemd(log *slog.Logger, state string) {
	if _, err := sd.SdNotify(false, state); err != nil {
		log.Warn("cannot notify systemd", "state", state, "cause", err)
	}
}

// notifyStopping reports a stop and its reason to systemd.
func (d *Daemon) notifyStopping(ctx context.Context, err error) {
	reason := "stopping"
	if err != nil && ctx.Err() == nil {
		reason = oneLine(err)
	}
	notifySystemd(d.log, sd.SdNotifyStopping+"\nSTATUS="+reason)
}

// notifyReloading reports a reload or a restart. Units of Type=notify-reload
// need the monotonic time with it.
func notifyReloading(log *slog.Logger, reason string) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		log.Warn("cannot read the monotonic clock", "cause", err)
		return
	}
	notifySystemd(log, fmt.Sprintf("%s\nMONOTONIC_USEC=%d\nSTATUS=%s", sd.SdNotifyReloading, now.Nano()/1000, reason))
}

// startWatchdog sends watchdog notifications until stop is called. The first one
// arms systemd's watchdog, so nobody may send one before READY=1: a start may take
// longer than WatchdogSec.
func (d *Daemon) startWatchdog() (stop func()) {
	run, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := watchdog(run, d.log, d.applyProgress); err != nil {
			d.fail(err)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// watchdogChecks is how often within WatchdogSec the member is checked. With
// more than two, a short pause does not delay a notification too long.
const watchdogChecks = 4

// watchdog sends watchdog notifications while committed entries are being
// applied, so that systemd restarts a member that hangs. It returns at once if
// the unit has no watchdog.
func watchdog(ctx context.Context, log *slog.Logger, progress func() replica.Progress) error {
	interval, err := sd.SdWatchdogEnabled(false)
	if err != nil {
		return fmt.Errorf("watchdog: %w", err)
	}
	if interval == 0 {
		return nil
	}
	tick := time.NewTicker(interval / watchdogChecks)
	defer tick.Stop()
	var last replica.Progress
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			now := progress()
			if now.Stuck(last) {
				log.Error("committed entries are not being applied: watchdog notification withheld",
					"committed", now.Committed, "applied", now.Applied)
				continue
			}
			last = now
			notifySystemd(log, sd.SdNotifyWatchdog)
		}
	}
}

// startProgress tells how far a start or a restart is.
type startProgress struct {
	step    atomic.Pointer[string]        // the current step
	waiting atomic.Pointer[string]        // what the start waits for; nil: nothing
	machine atomic.Pointer[state.Machine] // applies entries; nil: the store is not open
}

// While a start makes progress, every progressInterval extends its timeout at
// systemd to timeoutExtension from then.
const (
	progressInterval = 5 * time.Second
	timeoutExtension = 30 * time.Second
)

// report extends systemd's timeout while the start makes progress: it reaches
// the next step, applies entries, or waits for another member. A start that
// hangs runs into the timeout. In a restart the watchdog is armed and gets its
// notifications from here. The caller must call end.
func (p *startProgress) report(log *slog.Logger, restart bool) (end func()) {
	every, message := progressInterval, fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\n", timeoutExtension.Microseconds())
	if interval, err := sd.SdWatchdogEnabled(false); restart && err == nil && interval > 0 { // startWatchdog reports the error
		every, message = min(every, interval/watchdogChecks), message+sd.SdNotifyWatchdog+"\n"
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { p.run(ctx, log, every, message) })
	return func() {
		cancel()
		running.Wait()
	}
}

// startState is what a start is doing at one moment.
type startState struct {
	text    string // for systemctl status
	steps   uint64 // rises within an entry that is being applied
	waiting bool   // for another member, which counts as progress
}

func (p *startProgress) run(ctx context.Context, log *slog.Logger, every time.Duration, message string) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for last := (startState{}); ; {
		now := p.state()
		if now.waiting || now != last {
			notifySystemd(log, message+"STATUS=starting: "+now.text)
		}
		last = now
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (p *startProgress) state() (now startState) {
	if waiting := p.waiting.Load(); waiting != nil {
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

// withApplyTimeout returns a context that ends when nothing has been applied for
// startTimeout. A fixed timeout would fail the start of a member with a long log
// or a large entry.
func (d *Daemon) withApplyTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		applied := func() [2]uint64 { return [2]uint64{d.machine.AppliedIndex(), d.machine.ApplySteps()} }
		for last := applied(); ; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(startTimeout):
			}
			now := applied()
			if now == last {
				cancel(fmt.Errorf("no entry was applied for %v: %w", startTimeout, context.DeadlineExceeded))
			}
			last = now
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// statusInterval is how often the status line is updated.
const statusInterval = time.Second

func ready(line string) string { return sd.SdNotifyReady + "\nSTATUS=" + line }

// reportStatus keeps the line current that systemctl status shows.
func (d *Daemon) reportStatus(ctx context.Context) error {
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()
	for reported := ""; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if now := d.statusText(); now != reported {
			notifySystemd(d.log, "STATUS="+now)
			reported = now
		}
	}
}

func (d *Daemon) statusText() string {
	if d.agent != nil {
		return d.agentStatusText()
	}
	members, s := d.node.Members(), d.node.Status()
	parts := []string{d.role(s, members) + " of cluster " + hexID(d.dir.clusterID())}
	voters := 0
	for _, m := range members {
		if !m.Learner {
			voters++
		}
	}
	if count := fmt.Sprintf("%d members, %d voters", len(members), voters); len(members) > 1 {
		parts = append(parts, count)
	}
	if !d.disk.Enough() {
		parts = append(parts, "writes are refused: free disk space is below reserve-bytes")
	} else if len(d.disks.blocking()) > 0 {
		parts = append(parts, "writes are refused: other members have no disk space")
	}
	if raised, _ := d.ownNoSpaceAlarm(); raised {
		parts = append(parts, "writes are refused: the storage quota is exceeded")
	}
	if err := d.reloadError.Load(); err != nil {
		parts = append(parts, "configuration reload failed: "+*err)
	}
	return strings.Join(parts, "; ")
}

func (d *Daemon) role(s raft.Status, members []raft.Member) string {
	own := d.dir.memberID()
	_, listed := findMember(members, own)
	switch {
	case d.superseded != "":
		return "superseded by a recovery, see cleatctl status, member"
	case d.store.Salvaging():
		return "salvaging, only serializable reads and snapshots are served, member"
	case len(members) > 0 && !listed, len(members) == 0 && d.dir.member.Joined != nil:
		return "waiting to be added as a member"
	case s.Leader == own:
		return "leader"
	case s.Leader == 0:
		return "no leader, only serializable reads are served, member"
	case s.Learner:
		return "learner of " + d.memberName(s.Leader) + ", member"
	}
	return "follower of " + d.memberName(s.Leader) + ", member"
}

// memberName returns the member's name, or its ID if the name is unknown.
func (d *Daemon) memberName(id uint64) string {
	if row, known := d.machine.Member(id); known && row.Name != "" {
		return row.Name
	}
	return hexID(id)
}
