// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

// Why a turn does not end before its downtime
//
// A turn that ends late delays the maintenance of the others. One that ends early lets a second
// member stop. So a turn has no expiry, and no other member ends it on a suspicion. It ends by an
// explicit release, when its member is removed (readTurn), or when that member itself finds that
// all of these conditions hold (endOwn, downtime.ahead).
//
//  1. It has caught up: it has applied a read index.
//
//     So a member that is down, or still replays its log, keeps the turn.
//
//  2. This incarnation awaits no report of the command.
//
//     A broken connection is no report. The shutdown that the command has begun kills cleatctl,
//     and a command outlives a cleatctl that is killed for another reason. Without a report, the
//     turn lasts until the member restarts or an administrator releases it.
//
//  3. No cleatctl maintain holds the lock file.
//
//     Without this condition: the command upgrades packages and then reboots. The upgrade restarts
//     cleatd, the new incarnation ends the turn, and the reboot follows without it.
//
//  4. No shutdown is pending on the machine (host.shutdownPending).
//
//     Without this condition: the command is "shutdown -r +30", and the turn ends 20 minutes before
//     the reboot.
//
//  5. No shutdown has been pending for quietPeriod, if the command has succeeded without restarting
//     the member, or if cleatctl has seen the machine shut down.
//
//     Without this condition: systemctl reboot returns at once, and the member runs for a little
//     longer. In that time the next member finds it healthy, and reboots too. The files of
//     condition 4 appear only in the course of a shutdown. So cleatctl also asks systemd, which the
//     member's sandbox does not permit, and reports a signal that it gets. A command that the
//     shutdown kills has failed, but does not end the turn.
//
// With the setting voters, the leader removes a holder that stays silent for longer than a reboot takes
// (condition 3 in exchange.go). That ends its turn safely: the quorum no longer
// counts on that member, and the next one waits until the cluster can spare it.
//
// Conditions 2 and 5 are in memory, so a restart lifts them: it is the downtime that they wait
// for. The period is measured by the monotonic clock, and nothing here reads the time of day.
//
// The deletion is conditional on the whole item, which has the request's ID. So one with an unknown
// outcome cannot end a later turn, and may be repeated.
//
// What is not covered:
//
//   - A command that succeeds, and stops the member more than quietPeriod later by other means than
//     a scheduled shutdown, such as a timer.
//   - A command that restarts the member and stops it again later, if cleatctl is killed before the
//     command exits, or cannot lock the file.
//   - A member that crashes and restarts between the report and the shutdown.
//   - A member in a container, which does not see the files of its machine.

// quietPeriod is how long a command that has succeeded may take to stop the member. systemd gives
// each service 90 seconds to stop by default.
const quietPeriod = 10 * time.Minute

// pollInterval is the time between two checks of the conditions, while this member has the turn.
const pollInterval = time.Second

// Run ends this member's turns, until ctx is done.
func (s *Turns) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := s.Machine.LedgerChanged(bucket)
		if TurnHolder(s.Machine) == s.Self {
			s.endOwn(ctx, s.downtime.ahead)
			_ = backoff.Sleep(ctx, pollInterval) // the loop checks ctx
			continue
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
	return nil
}

// FinishCommand implements admin.MaintenanceServer.
func (s *Turns) FinishCommand(
	ctx context.Context, r *admin.FinishCommandRequest,
) (*admin.FinishCommandResponse, error) {
	s.downtime.finish(r)
	remains := s.endOwn(ctx, func(id uint64) string {
		if id == r.Id { // the lock is the caller's
			return s.downtime.aheadWithoutLock(id)
		}
		return s.downtime.ahead(id)
	})
	return &admin.FinishCommandResponse{Remains: remains}, nil
}

// endOwn ends this member's turn unless ahead objects. It returns why the turn remains, or "".
func (s *Turns) endOwn(ctx context.Context, ahead func(id uint64) string) (remains string) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if t := readTurn(s.Machine); t.Member == s.Self { // most calls need no read index
		if remains := ahead(t.ID); remains != "" {
			return remains
		}
	}
	t, err := s.readCurrent(ctx)
	if err != nil {
		return notCaughtUp
	}
	if t.Member != s.Self {
		return ""
	}
	if remains := ahead(t.ID); remains != "" {
		return remains
	}
	ended, err := s.replace(ctx, t, nil)
	if err != nil {
		return notCaughtUp
	}
	if ended {
		s.Logger.Info("ended the turn for maintenance")
	}
	return ""
}

const notCaughtUp = "the member has no quorum, or has not caught up"

// ReleaseTurn implements admin.MaintenanceServer.
func (s *Turns) ReleaseTurn(ctx context.Context, r *admin.ReleaseTurnRequest) (*admin.ReleaseTurnResponse, error) {
	t, err := s.readCurrent(ctx)
	if err != nil {
		return nil, status.Error(codes.Unavailable, noQuorum)
	}
	if t.Member == 0 || t.Member != r.Member {
		return new(admin.ReleaseTurnResponse), nil
	}
	released, err := s.replace(ctx, t, nil)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "the turn may or may not be released: %v", err)
	}
	if !released {
		return nil, status.Error(codes.Aborted, "the turn has changed meanwhile: see cleatctl status")
	}
	s.Logger.Info("released the turn for maintenance", "member", s.MemberName(t.Member))
	return &admin.ReleaseTurnResponse{Released: true}, nil
}

// downtime knows whether a command may still stop this incarnation. It is safe for concurrent use.
type downtime struct {
	host host

	mu         sync.Mutex
	running    uint64    // guarded by mu; the ID of the permitted command until its report, or 0
	quietSince time.Time // guarded by mu; the start of condition 5's period; zero: there is none
}

// reset forgets the commands of turns that have ended.
func (d *downtime) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running, d.quietSince = 0, time.Time{}
}

// begin notes that a command may start.
func (d *downtime) begin(id uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running = id
}

// finish notes the report of a command, which an earlier incarnation may have permitted.
func (d *downtime) finish(r *admin.FinishCommandRequest) {
	d.mu.Lock()
	defer d.mu.Unlock()
	permitted := d.running != 0 && d.running == r.Id
	if permitted {
		d.running = 0
	}
	if r.ShuttingDown || permitted && !r.Failed {
		d.quietSince = time.Now()
	}
}

// awaitsReport reports whether this incarnation has permitted a command that is not reported yet.
func (d *downtime) awaitsReport(id uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return id != 0 && d.running == id
}

// ahead checks conditions 2 to 5 for the turn with the ID. It returns the first that fails, or "".
// The lock comes first: cleatctl reports before it unlocks, so the report cannot be missed.
func (d *downtime) ahead(id uint64) string {
	if d.host.commandRuns() {
		return "its command is running"
	}
	return d.aheadWithoutLock(id)
}

// aheadWithoutLock is ahead without condition 3.
func (d *downtime) aheadWithoutLock(id uint64) string {
	pending := d.host.shutdownPending()
	d.mu.Lock()
	defer d.mu.Unlock()
	if pending != "" && !d.quietSince.IsZero() {
		d.quietSince = time.Now()
	}
	switch {
	case pending != "":
		return pending
	case d.running == id:
		return "cleatctl maintain has not reported the outcome of its command"
	case !d.quietSince.IsZero() && time.Since(d.quietSince) < quietPeriod:
		return "it waits for its restart, or for ten minutes with no shutdown pending"
	}
	return ""
}
