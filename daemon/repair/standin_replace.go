// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// The bounds of the backoff between two rounds of requests.
const (
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 2 * time.Second
)

// run gets the member removed, and then joins as its successor. An error stops the process.
func (s *StandIn) run(ctx context.Context) error {
	retry := backoff.Delay{Min: minRetryDelay, Max: maxRetryDelay}
	for !s.isRemovedOrStopping() {
		if s.certificateHasExpired() { // no member would accept the requests
			s.tasks.RequestRestart(process.Restart{Reason: "renewing the certificate", Prepare: process.NoChange})
			return nil
		}
		if err := s.requestRemoval(); err != nil {
			return err
		}
		_ = retry.Wait(s.removed) // the loop tests for the cancellation
	}
	s.ClosePeers() // the others would take a removed member that listens for a second cluster

	note, err := s.tasks.Dir.ReadRepair()
	if err != nil {
		return err
	}
	// A stop also leaves the loop above. It must not be noted as a removal, or the next start would
	// skip step 1 although the cluster still lists the member.
	if ctx.Err() != nil {
		return nil
	}
	if err := s.noteRemoval(); err != nil {
		return err
	}
	// A member stores the token before the leader removes it for its repair. So if there is no
	// token, an administrator has removed the member, and the machine must not return on its own.
	token, err := membership.ParseToken(note.Token)
	if err != nil && s.exchanged.Load() {
		s.tasks.RequestRestart(process.Rejoin())
		return nil
	}
	if err != nil {
		return s.tasks.Dir.RemovedError()
	}
	return s.joinAsSuccessor(ctx, token)
}

func (s *StandIn) isRemovedOrStopping() bool { return s.removed.Err() != nil }

func (s *StandIn) certificateHasExpired() bool {
	return !s.expires.IsZero() && time.Now().After(s.expires)
}

// requestRemoval is one round of step 1. An error gives the repair up.
func (s *StandIn) requestRemoval() error {
	request := s.request
	request.Limit = s.tasks.Config().RepairsPerDay // a reload may have changed it
	if request.Limit == 0 {
		return s.tasks.Advisor().Unrepaired(request.Cause, "repairs-per-day is 0", "")
	}
	response, err := Ask(s.tasks.Dir, request, s.sendToLeader)
	if err != nil {
		return err
	}
	switch response.Verdict {
	case Done:
		s.markRemoved()
	case Outdated:
		return s.giveUpAsOutdated(response)
	case Exhausted:
		return s.tasks.Advisor().Unrepaired(request.Cause, response.Reason, response.Advice)
	default:
		if response.Reason != "" && !s.isRemovedOrStopping() {
			s.server.Report(s.describe(response))
		}
	}
	return nil
}

// giveUpAsOutdated handles a member that is a clone, or has a history that its cluster lacks. Its
// data may be the last copy of that history, so a note keeps later starts from asking again: by
// then the leader may no longer be able to see the difference.
func (s *StandIn) giveUpAsOutdated(verdict Response) error {
	why := fmt.Sprintf("this member is corrupt (%s), and is not repaired: %s; %s",
		s.request.Cause, verdict.Reason, verdict.Advice)
	err := s.tasks.Dir.WriteNote(datadir.OutdatedNote, why)
	return errors.Join(settings.Refusef("data directory %s: %s", s.tasks.Dir.Path(), why), err)
}

// sendToLeader asks one member after the other to forward the request, until the leader has decided.
// Otherwise it returns the last reason to wait.
func (s *StandIn) sendToLeader(request Request) Response {
	wait := Response{
		Reason: "no other member responds",
		Advice: "start the other members; " +
			"if one was recovered or restored, run cleatctl invite there, and its command here with --discard; " +
			"if they are corrupt or lost too, stop cleatd and run " + s.tasks.Advisor().SalvageCommand(),
	}
	for _, address := range otherAddresses(s.tasks.Process) {
		ctx, cancel := context.WithTimeout(s.removed, AskTimeout)
		response, err := Send(ctx, s.peers, address, request)
		cancel()
		switch {
		case err == nil && response.Verdict != Wait:
			return response
		case err == nil:
			wait = response
		}
	}
	return wait
}

// noteRemoval makes the next start continue with step 2. A member that was removed while it ran has
// written that note itself, and knew more.
func (s *StandIn) noteRemoval() error {
	existing, err := s.tasks.Dir.ReadRemoval()
	if existing != nil || err != nil {
		return err
	}
	return s.tasks.Dir.NoteRemoval(datadir.Removal{Addresses: otherAddresses(s.tasks.Process), Exchanged: s.exchanged.Load()})
}

// joinAsSuccessor takes steps 2 and 3.
func (s *StandIn) joinAsSuccessor(ctx context.Context, token pki.Token) error {
	retry := backoff.Delay{Min: minRetryDelay, Max: maxRetryDelay}
	for ctx.Err() == nil {
		if err := s.server.Attempt(ctx, func(ctx context.Context) error { return s.requestAdmission(ctx, token) }); err != nil {
			return err
		}
		_ = retry.Wait(ctx) // the loop tests for the cancellation
	}
	return nil
}

// requestAdmission is one round of step 2, in which it asks each member once.
//
// Of the cluster's refusals, only that of a void token is final. The removal has revoked the member's
// certificate, so the token is the machine's only credential. To give it up over a wrong clock or a
// locked CA, which can be fixed, would leave the cluster a member short until somebody invites one.
func (s *StandIn) requestAdmission(ctx context.Context, token pki.Token) error {
	p := s.tasks.Process
	why := Response{Reason: "no other member is known", Advice: AskOthers}
	rootIsMissing := false // that needs an administrator, so no other reason may hide it
	for _, address := range otherAddresses(p) {
		attempt, cancel := context.WithTimeout(ctx, AskTimeout)
		successor, err := p.Joiner.RequestAdmission(attempt, token, address, p.Dir.Advertise())
		cancel()
		switch {
		case err == nil:
			s.restartAs(successor)
			return nil
		case datadir.IsDiskFailure(err), p.Dir.ChangesOwner(): // the next start finishes or repeats the attempt
			return err
		case status.Code(err) == codes.PermissionDenied:
			return s.giveUpToken(err)
		case errors.Is(err, pki.ErrTokenDigest): // not final: another address may still have a member with that root
			rootIsMissing = true
			why.Reason = "the member at " + address +
				" lacks the root that its token names, as after a rotation of the root"
			why.Advice = JoinAgain
		case !rootIsMissing:
			why.Reason = status.Convert(err).Message()
		}
	}
	why.Reason = "it was removed, and is not admitted again yet: " + why.Reason
	if ctx.Err() == nil { // otherwise an administrator has interrupted the round
		s.server.Report(s.describe(why))
	}
	return nil
}

// giveUpToken removes a void token from the note, which makes this an ordinary removed member. It
// returns the error with which the process exits.
func (s *StandIn) giveUpToken(refusal error) error {
	if err := s.tasks.Dir.NoteRepair(datadir.Repair{Cause: s.request.Cause}); err != nil {
		return err
	}
	return fmt.Errorf("%s: %w", status.Convert(refusal).Message(), s.tasks.Dir.RemovedError())
}

// restartAs is step 3.
func (s *StandIn) restartAs(successor pki.Admission) {
	s.tasks.Log.Warn("this member was corrupt, and is replaced by a new one that gets its data from the cluster",
		"old", hexid.Padded(s.tasks.Dir.MemberID()), "member", hexid.Padded(successor.MemberID),
		"cause", s.request.Cause)
	s.tasks.RequestRestart(process.Restart{Reason: RestartReason, Prepare: s.tasks.ReopenDataDir})
}
