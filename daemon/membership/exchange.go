// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// How a cluster keeps its number of voters, and why that is safe
//
// An exchange gives the seat of a voter to a standby (standby.go). Raft changes one member at a
// time, so it has two steps, and the leader may fail between them. The claim is:
//
//	An exchange never lowers the number of healthy voters, never leaves the cluster needing more
//	of its members than before, needs a quorum, and deletes no data.
//
// Both steps are entries of the log, so nothing happens without a quorum. Their order depends on the
// old voter. The examples have the voters A, B and C, the leader A, and the standby D.
//
// A silent voter is removed first (removeSilent). While C is down, the quorum needs A and B. After
// its removal it needs the same two, and D's promotion restores the margin. In the other order,
// four voters would need A, B and D, and a crash of D would end a quorum that D was to strengthen.
// The next leader needs no record: it finds a free seat, and fills it (fillSeats).
//
// The leader removes a silent voter only if all of these conditions hold.
//
//  1. This leader has found it silent in every round, for LostAfter election timeouts, and once more
//     just before the removal (silence.go). A voter that acknowledges entries is never silent.
//
//     The leader counts rounds in its own leadership, and compares no times. Without that: A was
//     itself cut off or paused, has heard nobody for a minute, and removes the first voter whose
//     connection is slow to return. A pause adds one round however long it is, the time of day
//     plays no part, and a new leader begins at zero. A monotonic clock that runs fast shortens the
//     wait by as much as it shortens every other timeout.
//
//     The stand-in of a corrupt member accepts connections, so its repair decides about it.
//
//  2. The leader still leads in the term in which it has counted (raft.Node.RemoveInTerm).
//
//     Without it: A decides, and is paused. B is elected, and C returns. A resumes, and forwards
//     the removal of a healthy voter to B.
//
//  3. If the voter has the maintenance turn, it has been silent for rebootLostAfter election timeouts.
//     The leader checks that again after it has committed the marks, so it has then applied every
//     turn that was given before them.
//
//     Without the longer limit, every reboot beside a standby would cost a copy of all data. Without
//     any limit: C does not survive its reboot, and keeps its seat and the turn. Automation replaces B
//     next, and A is left without a quorum, although D is ready. A reboot that outlasts the limit
//     is an exchange like any other, and loses no data: C returns as a standby.
//
//  4. No seat is free, and a standby has caught up and is healthy. Or the cluster has too many
//     voters, and the seat is to go.
//
//     Without it, the removal gains nothing, and turns C's return from a restart into a join, which
//     needs a quorum without C. With a free seat, the standby takes that one, so that two silent
//     voters are not both removed for one standby.
//
//  5. No CORRUPT alarm stands. The members' data then differs, C may have the right version, and D
//     may have copied the wrong one.
//
// The removal is marked as an exchange in the ledger, and the member learns that together with its
// removal (Departure). It then joins again whatever on-removal says. The same entry deletes any
// receipt of the member, so nothing ever deletes its old data automatically: see kept.go, and
// condition 5 in deletion.go of package repair.
//
// A healthy voter that an administrator removes goes last (seatSuccessor). D is promoted first, so
// that A, B, C and D vote until C is removed. But four voters alone do not tell the next leader which
// one is to go. So the leader first commits a succession, which names C and D. Each leader acts on it,
// whatever its own setting is:
//
//	C is a member, and D votes   it removes C (finishSuccession)
//	otherwise                    it deletes the succession, before it promotes anybody (withdraw)
//
// In the second case the request has failed, and nothing has changed. A succession that stayed could
// remove C much later, when D gets another seat.
//
// Nothing takes the seat of a healthy voter. So a cluster has too many voters if voters was lowered,
// after member promote, and after a leader that had a higher value or none. It sheds them as they
// fall silent or leave, and the status reports them until then.
//
// A repair removes its member at once, and a standby may take the free seat before the successor has
// joined. The successor is then a standby, which completes the repair (HasRole).
//
// A standby that stays silent for rebootLostAfter is removed like a silent voter, with or without the
// turn, since the data format and a rotation of the CA wait for all members. Permanent learners are
// never touched.
//
// What is not covered:
//
//   - A standby that fails between the two steps. After C's removal the cluster is as it was with C
//     down, but C can return only by a join. Before C's removal, four voters tolerate that failure,
//     but no other.
//   - A second voter of three that fails before the first one is exchanged, which takes longer if that
//     one has the turn.
//   - A member that returns after a rotation of the root CA. It and the others refuse each other's
//     certificates, so it does not learn of its removal, and needs an invitation.
//   - A voter that returns between the last round and its removal. It joins again.
//   - A majority that runs on old disk images, while only the silent voter has the newer writes. That
//     member joins the older history, and its data stays in kept/, which the status reports.
//   - The removal of the last member of an older version, which lets the data format rise.
//   - Members of a version without the setting. As leaders they promote every standby, and they do
//     not tell a removed member that it was exchanged.

// rebootLostAfter is how many election timeouts a member may be silent if it gets the time for a
// reboot: ten minutes by default.
const rebootLostAfter = 1200

// silenceLimit returns how many election timeouts a member may be silent. The holder of the turn has
// announced its reboot, and the absence of a standby costs no vote.
func silenceLimit(votes, hasTurn bool) int {
	if votes && !hasTurn {
		return LostAfter
	}
	return rebootLostAfter
}

const (
	// exchangedBucket is the ledger's bucket of the members that are removed for their silence. The
	// key is the member's ID. A mark means nothing unless the member is leaving or removed.
	exchangedBucket = "members/exchanged"

	// There is one succession at most, as JSON.
	successionBucket = "members/succession"
	successionKey    = "current"
)

// WasExchanged reports whether a removed member was removed for its silence, and may join again.
func WasExchanged(machine *state.Machine, member uint64) bool {
	mark, _ := machine.LedgerGet(time.Time{}, exchangedBucket, ledgerKey(member)) // a failed read stops the member
	return mark != nil
}

func ledgerKey(member uint64) []byte { return []byte(hexid.Padded(member)) }

// ExchangeVoters removes silent members and finishes successions, while this member leads in term.
// It never fails.
func (s *Service) ExchangeVoters(ctx context.Context, term uint64) error {
	var counts streaks
	for previous := time.Now(); ; {
		began, round := time.Now(), time.After(s.Settings.Config().ElectionTimeout)
		var silent []uint64
		if _, limited := s.freeSeats(); limited {
			silent = s.silentMembers(ctx, previous)
		}
		counts = counts.after(silent)
		err := errors.Join(s.finishSuccession(ctx), s.removeOneSilent(ctx, term, counts, previous))
		if err != nil && !errors.Is(err, raft.ErrNoLeader) && ctx.Err() == nil {
			s.Logger.Warn("cannot exchange a member; retrying", "cause", err)
		}
		previous = began
		select {
		case <-ctx.Done():
			return nil
		case <-round:
		}
	}
}

// removeOneSilent removes a member that has been silent for long enough, if the conditions hold.
func (s *Service) removeOneSilent(ctx context.Context, term uint64, counts streaks, since time.Time) error {
	for _, id := range slices.Sorted(maps.Keys(counts)) {
		if !s.isLost(counts, id) {
			continue
		}
		if removed, err := s.removeSilent(ctx, term, id, counts, since); removed || err != nil {
			return err
		}
	}
	return nil
}

// removeSilent marks a member, and removes it from raft's configuration. CompleteChanges does the
// rest: it deletes the record and fills the seat, or withdraws the marks if the member has stayed.
func (s *Service) removeSilent(
	ctx context.Context, term, id uint64, counts streaks, since time.Time,
) (removed bool, _ error) {
	unlock := s.LockRemovals()
	defer unlock()
	record, known := s.Machine.Member(id)
	if !known || !s.isLost(counts, id) || s.votes(id) && !s.canDoWithoutVoter(ctx) {
		return false, nil
	}
	err := s.commitToLedger(ctx,
		state.Op{Bucket: exchangedBucket, Key: ledgerKey(id), Value: []byte{1}},
		state.Op{Bucket: receiptBucket, Key: ledgerKey(id)}) // no value deletes
	if err != nil {
		return false, err
	}
	if err := s.markLeaving(ctx, id); err != nil {
		return false, err
	}
	if !s.isSilent(ctx, id, since) || !s.isLost(counts, id) {
		return false, nil
	}
	if slices.Contains(s.MemberIDs(), id) {
		if err := s.Node.RemoveInTerm(ctx, term, id); err != nil {
			return false, fmt.Errorf("remove member %s: %w", hexid.Padded(id), err)
		}
	}
	s.Logger.Warn("silent member removed; it joins again if it returns", "member", hexid.Padded(id), "name", record.Name)
	return true, nil
}

// isLost reports whether a member's silence has reached its limit, and condition 5 holds.
func (s *Service) isLost(counts streaks, id uint64) bool {
	limit := silenceLimit(s.votes(id), s.TurnHolder() == id)
	return counts.lasts(id, limit) && !cluster.IsCorrupt(s.Machine)
}

// canDoWithoutVoter reports whether condition 4 holds.
func (s *Service) canDoWithoutVoter(ctx context.Context) bool {
	free, limited := s.freeSeats()
	if !limited || free != 0 {
		return limited && free < 0
	}
	_, healthy := s.chooseStandby(ctx)
	return healthy
}

// clearExchanged deletes the mark of an exchange, which may have failed. It precedes every other
// removal, after which the member must follow on-removal.
func (s *Service) clearExchanged(ctx context.Context, id uint64) error {
	if !WasExchanged(s.Machine, id) {
		return nil
	}
	return s.commitToLedger(ctx, state.Op{Bucket: exchangedBucket, Key: ledgerKey(id)})
}

// succession says that a voter is to be removed as soon as its successor votes.
type succession struct {
	Member    uint64 `json:"member"`
	Successor uint64 `json:"successor"`

	raw []byte // the item as it was read; nil if the ledger has none
}

func (s *Service) readSuccession() succession {
	raw, _ := s.Machine.LedgerGet(time.Time{}, successionBucket, []byte(successionKey)) // a failed read stops the member
	var next succession
	if json.Unmarshal(raw, &next) != nil {
		return succession{raw: raw}
	}
	next.raw = raw
	return next
}

// isDue reports whether the successor has its seat, and the old voter has yet to go.
func (s *Service) isDue(next succession) bool { return s.votes(next.Member) && s.votes(next.Successor) }

// seatSuccessor promotes a standby before the removal of a healthy voter, if the cluster would be a
// voter short otherwise. Without a healthy standby it does nothing, and the removal takes its course.
func (s *Service) seatSuccessor(ctx context.Context, id uint64) error {
	if _, limited := s.freeSeats(); !limited {
		return nil
	}
	unlock := s.LockRemovals()
	defer unlock()
	own := s.Node.Status()
	if own.Leader != s.Self {
		return raft.ErrNoLeader
	}
	if free, _ := s.freeSeats(); free < 0 || !s.votes(id) || s.isDue(s.readSuccession()) {
		return nil
	}
	successor, healthy := s.chooseStandby(ctx)
	if !healthy || id != s.Self && s.Node.CheckCaughtUp(ctx, id) != nil {
		return nil
	}
	value, _ := json.Marshal(succession{Member: id, Successor: successor}) // two numbers
	err := s.commitToLedger(ctx, state.Op{Bucket: successionBucket, Key: []byte(successionKey), Value: value})
	if err != nil {
		return err
	}
	// A promotion may be in flight until it returns, and withdraw must not overtake it. So it outlives
	// the request.
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	unlink := context.AfterFunc(s.removals, cancel)
	defer unlink()
	if err := s.promoteStandby(ctx, own.Term, successor); !errors.Is(err, raft.ErrLearnerNotReady) {
		return err
	}
	return nil
}

// finishSuccession removes a voter whose successor has been promoted.
func (s *Service) finishSuccession(ctx context.Context) error {
	next := s.readSuccession()
	m, _ := cluster.FindMember(s.Node.Members(), next.Member)
	if !s.isDue(next) {
		return nil
	}
	_, err := s.RemoveAsLeader(ctx, m) // the next round repeats it after a refusal
	return err
}

// withdraw deletes what is left of exchanges that are over or have failed. No standby may be promoted
// until it has returned true.
func (s *Service) withdraw(ctx context.Context) (done bool) {
	if len(s.withdrawals()) == 0 {
		return true
	}
	if !s.removalLock.TryLock() {
		return false // an exchange is in progress
	}
	defer s.removalLock.Unlock()
	for _, command := range s.withdrawals() {
		if err := s.proposeMark(ctx, command); err != nil {
			if ctx.Err() == nil {
				s.Logger.Warn("cannot withdraw the records of an exchange; retrying", "cause", err)
			}
			return false
		}
	}
	return true
}

// withdrawals returns the commands that delete a succession which is not due, and that take back the
// mark of a silent member which has stayed.
func (s *Service) withdrawals() (commands [][]byte) {
	if next := s.readSuccession(); next.raw != nil && !s.isDue(next) {
		deletion := state.Op{Bucket: successionBucket, Key: []byte(successionKey), If: state.Equals, Old: next.raw}
		commands = append(commands, state.LedgerCommand(time.Now(), []state.Op{deletion}))
	}
	for _, id := range s.markedMembers() {
		if WasExchanged(s.Machine, id) {
			const leaving = false
			commands = append(commands, state.MemberLeaveCommand(cluster.Root, id, leaving))
		}
	}
	return commands
}

func (s *Service) commitToLedger(ctx context.Context, ops ...state.Op) error {
	_, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Now(), ops)))
	return err
}
