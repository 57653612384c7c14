// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"errors"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

// With the setting voters, a cluster has that many seats. A standby is a learner that has joined in
// order to vote, and waits for a seat. This file chooses and promotes standbys; exchange.go decides
// when a voter loses its seat.

// freeSeats returns how many voters the cluster lacks; it is negative if there are too many. limited
// is false if the setting voters is not set, and every member may vote.
func (s *Service) freeSeats() (free int, limited bool) {
	seats := s.Settings.Config().Voters
	free = seats
	for _, m := range s.Node.Members() {
		if !m.Learner {
			free--
		}
	}
	return free, seats > 0
}

// isFull reports whether a member that joins now stays a standby.
func (s *Service) isFull() bool {
	free, limited := s.freeSeats()
	return limited && free <= 0
}

func (s *Service) votes(id uint64) bool {
	m, listed := cluster.FindMember(s.Node.Members(), id)
	return listed && !m.Learner
}

// standbys returns the learners that may get a seat. One that has the turn is about to stop.
func (s *Service) standbys() (standbys []raft.Member) {
	holder := s.TurnHolder()
	for _, m := range s.Node.Members() {
		record, known := s.Machine.Member(m.ID)
		if m.Learner && known && !record.Learner && !record.Leaving && m.ID != holder {
			standbys = append(standbys, m)
		}
	}
	return standbys
}

// chooseStandby returns a standby that has caught up, or 0 if there is none. It prefers one that is
// healthy: it knows of no corrupt file, and has disk space.
func (s *Service) chooseStandby(ctx context.Context) (id uint64, healthy bool) {
	for _, m := range s.standbys() {
		if s.lags(m.ID) || s.Node.CheckCaughtUp(ctx, m.ID) != nil {
			continue
		}
		if s.reportsHealth(ctx, m) {
			return m.ID, true
		}
		id = m.ID
	}
	return id, false
}

func (s *Service) reportsHealth(ctx context.Context, m raft.Member) bool {
	ctx, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	own := new(admin.StatusResponse)
	err := s.Peers.Invoke(ctx, m.ID, m.Address, admin.Peer_Status_FullMethodName, new(admin.StatusRequest), own)
	return err == nil && !own.GetCorrupt() && own.GetSpace().GetOk() && !own.GetSpace().GetStalled()
}

// fillSeats promotes a standby if a seat is free, as one always is without the setting voters. It
// returns false if there may be more to do.
//
// If no standby is healthy, another one gets the seat. It has caught up, so its vote is better than none.
func (s *Service) fillSeats(ctx context.Context, term uint64) (done bool) {
	if s.isFull() || len(s.standbys()) == 0 {
		return true
	}
	if !s.removalLock.TryLock() {
		return false // a removal may promote a standby too
	}
	defer s.removalLock.Unlock()
	if s.isFull() || len(s.withdrawals()) > 0 { // a removal has ended just now
		return false
	}
	if id, _ := s.chooseStandby(ctx); id != 0 {
		err := s.promoteStandby(ctx, term, id)
		if err != nil && !errors.Is(err, raft.ErrLearnerNotReady) && ctx.Err() == nil {
			s.Logger.Warn("cannot promote a learner; retrying", "member", hexid.Padded(id), "cause", err)
		}
	}
	return false
}

func (s *Service) promoteStandby(ctx context.Context, term, id uint64) error {
	if err := s.Node.PromoteInTerm(ctx, term, id); err != nil {
		return err
	}
	s.Logger.Info("learner promoted to voter", "member", hexid.Padded(id), "name", s.MemberName(id))
	return nil
}
