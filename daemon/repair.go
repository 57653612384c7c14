// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/outside"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/repair"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

const repairing = "repairing this member"

// repairRole is one run of a corrupt member that cannot start, or that was removed for its
// repair. It opens neither the store nor raft. Package repair has the protocol.
type repairRole struct {
	*tasks
	request repair.Request
	logEnd  raft.LogEnd                     // or the last applied entry, if the log is corrupt; zero if unknown
	waiting atomic.Pointer[repair.Response] // never nil after start
	peers   *peer.Transport                 // nil if the member was removed before this run
	port    *outside.Port                   // nil if peers is
	removed context.Context                 // is canceled once the member is removed
	remove  context.CancelFunc
	expires time.Time    // of the certificate; zero if a restart would not renew it
	socket  *grpc.Server // nil unless it runs
}

// mayRepair reports whether err is corruption that other members may be able to repair.
func mayRepair(p *process.Process, err error) bool {
	return diagnosis.IsAny(err, kv.ErrDamaged, raft.ErrDamaged) && p.Config().RepairsPerDay > 0 &&
		p.Listeners.PeerAddress() != "" && p.Dir.MayRepair() && len(repairAddresses(p)) > 0
}

// repairAddresses returns where other members may be.
func repairAddresses(p *process.Process) []string {
	addresses, known := p.Dir.ReadPeers()
	if known && len(addresses) == 0 {
		return nil
	}
	more, _ := credential.JoinAddresses(p.Config()) // the setting is optional
	if j := p.Dir.Joined(); j != nil {
		more = append(more, j.Address)
	}
	for _, a := range more {
		if !slices.Contains(addresses, a) {
			addresses = append(addresses, a)
		}
	}
	return slices.DeleteFunc(addresses, func(a string) bool { return a == p.Listeners.PeerAddress() })
}

// explainFatal adds advice to the error that stops the running role. A corrupt member exits
// with code 1, because Pebble does not return from a fatal error, and its next start repairs it.
func (d *Daemon) explainFatal(err error) error {
	cause := err
	if errors.Is(err, fs.ErrNotExist) && !raft.HasFiles(filepath.Join(d.process.Dir.Path(), "raft")) {
		cause = fmt.Errorf("%w: the log is missing: %w", raft.ErrDamaged, err)
	}
	if !errors.Is(err, ErrConfig) && mayRepair(d.process, cause) {
		note, unreadable := d.process.Dir.ReadRepair()
		note.Cause = diagnosis.OneLine(cause)
		if m, isMember := d.role.(*member); isMember && !m.node.Status().Replaying {
			note.Applied = m.node.LastApplied()
		}
		if unreadable == nil && d.process.Dir.NoteRepair(note) == nil {
			return fmt.Errorf("data directory %s: %w; the next start of cleatd repairs this member", d.process.Dir.Path(), cause)
		}
	}
	return d.role.Advisor().OnDisk(d.role.Advisor().OnContent(err))
}

// repairInstead runs the repair in place of a member whose start has found corruption.
func (d *Daemon) repairInstead(ctx context.Context, refusal error) error {
	d.process.Fail(refusal) // a failed store may block the shutdown
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.stopTimeout)
	defer cancel()
	if err := d.shutdownToRestart(closing, repairing); err != nil && (d.role == nil || !errors.Is(err, kv.ErrFailed)) {
		return err
	}
	_ = d.process.TakeFatal() // an error of the stopped member
	return d.startRepair(ctx, diagnosis.CauseOf(refusal))
}

// startRepair starts the role. cause is nil if the member was removed.
func (d *Daemon) startRepair(ctx context.Context, cause error) error {
	tasks, run := d.startTasks(ctx)
	r := &repairRole{tasks: tasks}
	r.removed, r.remove = context.WithCancel(run)
	r.waiting.Store(&repair.Response{Reason: "it is asking the other members", Advice: "nothing is to be done"})
	d.role = r
	return runSteps(r.Process, r.Advisor, []step{
		{"open the network listeners", func() error {
			return r.Listeners.Apply(ctx, listen.MemberAddresses(r.Config(), r.AdvertisedWith(r.Config())), r.StartProgress.SetWaiting)
		}},
		{"prepare the repair", func() error { return r.prepare(cause) }},
		{"connect to the other members", func() error { return r.openPeers(ctx) }},
		{"serve requests", func() error { r.serve(run); r.Supervise(run, "repair", r.run); return nil }},
	})
}

func (r *repairRole) prepare(cause error) error {
	note, err := r.Dir.ReadRepair()
	if err != nil {
		return err
	}
	r.request = repair.Request{Cause: note.Cause, Nonce: cluster.NewID(), Position: note.Applied, Committed: note.Applied.Term != 0}
	if cause == nil {
		r.remove()
		return nil
	}
	if r.request.Cause == "" {
		r.request.Cause = diagnosis.OneLine(cause)
	}
	r.logEnd = note.Applied
	if !errors.Is(cause, raft.ErrDamaged) { // a corrupt log may end too early
		if end, err := raft.ReadLogEnd(r.RaftConfig()); err == nil {
			r.logEnd = end
		}
	}
	if !r.request.Committed {
		r.request.Position = r.logEnd
	}
	r.Log.Error("this member is corrupt: it serves nothing, and asks its cluster for a repair", "member", hexid.Padded(r.Dir.MemberID()), "cause", r.request.Cause)
	return nil
}

// run gets the member removed, and then joins as its successor.
func (r *repairRole) run(ctx context.Context) error {
	pause := backoff.Delay{Min: 100 * time.Millisecond, Max: 2 * time.Second}
	for ; r.removed.Err() == nil; _ = pause.Wait(r.removed) {
		if !r.expires.IsZero() && time.Now().After(r.expires) {
			r.RequestRestart(process.Restart{Reason: "renewing the certificate", Prepare: process.NoChange})
			return nil
		}
		if err := r.requestRemoval(); err != nil {
			return err
		}
	}
	if r.peers != nil { // the others would take a removed member that listens for a second cluster
		_ = r.peers.Close() // nothing was received that could be lost
	}
	note, err := r.Dir.ReadRepair()
	if err != nil || ctx.Err() != nil {
		return err
	}
	if err := r.noteRemoval(); err != nil {
		return err
	}
	token, err := join.ParseToken(note.Token)
	if err != nil { // an administrator has removed the member
		return r.Dir.RemovedError()
	}
	for pause = (backoff.Delay{Min: pause.Min, Max: pause.Max}); ctx.Err() == nil; _ = pause.Wait(ctx) {
		if done, err := r.requestAdmission(ctx, token); done || err != nil {
			return err
		}
	}
	return nil
}

func (r *repairRole) requestRemoval() error {
	request := r.request
	request.Limit = r.Config().RepairsPerDay
	if request.Limit == 0 {
		return r.Advisor().Unrepaired(request.Cause, "repairs-per-day is 0", "")
	}
	response, err := repair.Ask(r.Dir, request, r.send)
	switch {
	case err != nil:
		return err
	case response.Verdict == repair.Done:
		r.remove()
	case response.Verdict == repair.Outdated:
		why := fmt.Sprintf("this member is corrupt (%s), and is not repaired: %s; %s", request.Cause, response.Reason, response.Advice)
		return errors.Join(lifecycle.Outdated.Errorf("data directory %s: %s", r.Dir.Path(), why), r.Dir.WriteNote(datadir.OutdatedNote, why))
	case response.Verdict == repair.Exhausted:
		return r.Advisor().Unrepaired(request.Cause, response.Reason, response.Advice)
	case response.Reason != "" && r.removed.Err() == nil:
		r.wait(response)
	}
	return nil
}

// send asks one member after the other, until the leader has decided.
func (r *repairRole) send(request repair.Request) repair.Response {
	last := repair.Response{Reason: "no other member responds", Advice: "start the other members; " +
		"if one was recovered or restored, run cleatctl invite there, and its command here with --discard; " +
		"if they are corrupt or lost too, stop cleatd and run " + r.Advisor().SalvageCommand()}
	for _, address := range repairAddresses(r.Process) {
		ctx, cancel := context.WithTimeout(r.removed, repair.AskTimeout)
		response, err := repair.Send(ctx, r.peers, address, request)
		cancel()
		switch {
		case err == nil && response.Verdict != repair.Wait:
			return response
		case err == nil:
			last = response
		case status.Code(err) == codes.Unimplemented:
			last = repair.Response{Reason: "the member at " + address + " runs a version without repairs", Advice: "upgrade it"}
		}
	}
	return last
}

func (r *repairRole) noteRemoval() error {
	if removal, err := r.Dir.ReadRemoval(); removal != nil || err != nil {
		return err
	}
	return r.Dir.NoteRemoval(datadir.Removal{Addresses: repairAddresses(r.Process)})
}

// requestAdmission asks each member once. Only a void token is final: the machine has no other
// credential, and a wrong clock or a locked CA can be fixed.
func (r *repairRole) requestAdmission(ctx context.Context, token pki.Token) (done bool, _ error) {
	if r.LockOwner() != nil {
		return false, nil // an administrator makes the machine join
	}
	defer r.UnlockOwner()
	why := repair.Response{Reason: "no other member is known", Advice: repair.AskOthers}
	for _, address := range repairAddresses(r.Process) {
		attempt, cancel := context.WithTimeout(ctx, repair.AskTimeout)
		m, err := r.Joiner.RequestAdmission(attempt, token, address, r.Dir.Advertise())
		cancel()
		switch {
		case err == nil:
			r.Log.Warn("this member was corrupt, and is replaced by a new one that gets its data from the cluster",
				"old", hexid.Padded(r.Dir.MemberID()), "member", hexid.Padded(m.MemberID), "cause", r.request.Cause)
			return r.RequestRestart(process.Restart{Reason: repairing, Prepare: r.reopen}), nil
		case datadir.IsDiskFailure(err), r.Dir.ChangesOwner(): // the next start finishes or repeats the attempt
			return false, err
		case status.Code(err) == codes.PermissionDenied:
			if err := r.Dir.NoteRepair(datadir.Repair{Cause: r.request.Cause}); err != nil {
				return false, err
			}
			return false, fmt.Errorf("%s: %w", status.Convert(err).Message(), r.Dir.RemovedError())
		case errors.Is(err, pki.ErrTokenDigest): // not final: another address may still have a member with that root
			why.Reason = "the member at " + address + " lacks the root that its token names, as after a rotation of the root"
			why.Advice = repair.JoinAgain
		case why.Advice != repair.JoinAgain:
			why.Reason = status.Convert(err).Message()
		}
	}
	why.Reason = "it was removed, and is not admitted again yet: " + why.Reason
	r.wait(why)
	return false, nil
}

func (r *repairRole) reopen() error { return r.Dir.Reopen(r.Config().RaftLog) }

func (r *repairRole) wait(why repair.Response) {
	if r.waiting.Swap(&why).Reason != why.Reason {
		r.Log.Warn("the repair waits", "reason", why.Reason, "advice", why.Advice)
	}
}

func (r *repairRole) statusText() string {
	why := r.waiting.Load()
	return r.StatusLine([]string{fmt.Sprintf("%s (%s): %s", lifecycle.Repairing.Status(), r.request.Cause, why.Reason), why.Advice})
}

// applyProgress never shows a hang, because no log is open.
func (r *repairRole) applyProgress() replica.Progress { return replica.Progress{} }

// reload applies the settings that a repair uses. The others wait for the successor's start,
// and need another reload then.
func (r *repairRole) reload(next settings.Config) process.ReloadResult {
	result := separatePending(r.Config(), &next, func(s settings.Setting) settings.TakesEffect {
		if slices.Contains([]string{"log-level", "join", "repairs-per-day"}, s.Name) {
			return settings.OnReload
		}
		return settings.OnRestart
	})
	if err := next.Validate(); err != nil {
		return process.ReloadResult{Err: err}
	}
	r.Settings.Replace(next)()
	r.level.Set(next.LogLevel)
	return result
}

func (r *repairRole) shutdown(ctx context.Context) error {
	if socket := r.socket; socket != nil {
		defer context.AfterFunc(ctx, socket.Stop)()
		socket.GracefulStop()
	}
	if r.peers != nil {
		_ = r.peers.Close() // nothing was received that could be lost
	}
	r.StopTasks()
	return nil
}
