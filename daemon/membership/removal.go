// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// How a member is removed
//
// Any member accepts the request (Remove), and passes it to the leader. The leader makes one
// removal at a time (RemoveAsLeader), in these steps:
//
//  1. It marks the member's record in the registry as leaving. It takes the mark back and refuses if
//     the quorum would then need the voter that has the maintenance turn, and is about to stop. A
//     member that takes the turn later finds the mark, and does not count on the marked one.
//  2. It commits a receipt, which may later permit deleting the member's data; see kept.go.
//  3. It removes the member from raft's configuration. Raft refuses that unless a majority of the
//     remaining voters can commit now. The mark is then taken back.
//  4. It dismisses the member, that is, tells it to stop; see Departure.
//  5. It deletes the record, which makes the member's ID removed forever.
//  6. It revokes the member's certificates.
//
// With the setting voters, a standby may be promoted before step 1; see exchange.go.
//
// If the leader stops after step 3, the next one finds a marked record whose member is not in the
// configuration, and deletes it (finishRemovals). If it stops before, the request has failed, and the
// mark is taken back after a while (AbandonRemovals).
//
// The invariant: a member is dismissed only after its removal from the configuration is committed.
// A dismissed member does not start again. If raft still counted it as a voter, a cluster of two
// would have lost its quorum for good.

// The leader's response to cluster.RequestRemoval is one of these bytes. The request has the
// member's ID in idBytes bytes, big-endian, and then its address.
const (
	removalDone       byte = iota
	removalLastQuorum      // the remaining voters would have no quorum
)

const idBytes = 8

// removalTimeout bounds steps 4 to 6. The next leader finishes what is left.
const removalTimeout = 10 * time.Second

// errOnlyVoter has the code that etcd's server sends, which differs from that of the error in
// etcd's client library.
var errOnlyVoter = status.Error(codes.Unknown, rpctypes.ErrorDesc(rpctypes.ErrGRPCMemberNotEnoughStarted))

// Remove removes a member permanently, and cancels its repair if it has one. A member that was
// exchanged, and has not learned that yet, then follows on-removal. The leader does the
// removal, because a member that removes itself loses its connections before that is complete.
func (s *Service) Remove(ctx context.Context, id uint64) error {
	s.Departure.calls.RLock()
	defer s.Departure.calls.RUnlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unlink := context.AfterFunc(s.Departure.callContext, cancel)
	defer unlink()
	err := s.requestRemoval(ctx, id)
	removedItself := id == s.Self && s.Departure.removed.Load()
	if removedItself {
		return nil // whatever err is: the leader's response cannot reach this member any more
	}
	if errors.Is(err, raft.ErrWrongMember) { // this member, or the one that it asked, has just been removed
		return fmt.Errorf("%w: %v", raft.ErrNoLeader, err)
	}
	return err
}

// requestRemoval handles the removals that leave raft's configuration as it is, and passes the
// others to the leader.
func (s *Service) requestRemoval(ctx context.Context, id uint64) error {
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	repairCanceled, err := s.Retire(ctx, id)
	if err != nil {
		return err
	}
	_, registered := s.Machine.Member(id)
	members := s.Node.Members()
	m, listed := cluster.FindMember(members, id)
	if listed && len(members) == 1 {
		return errOnlyVoter
	}
	if listed {
		return s.askLeaderToRemove(ctx, m)
	}
	exchanged := WasExchanged(s.Machine, id)
	if err := s.clearExchanged(ctx, id); err != nil {
		return err
	}
	switch {
	case registered: // it has not joined yet
		return s.propose(ctx, state.MemberRemoveCommand(cluster.Root, id))
	case repairCanceled, exchanged: // its repair or the leader has removed it already
		return nil
	}
	return rpctypes.ErrGRPCMemberNotFound
}

// askLeaderToRemove sends the request that the leader's HandleRemoval serves.
func (s *Service) askLeaderToRemove(ctx context.Context, m raft.Member) error {
	request := binary.BigEndian.AppendUint64([]byte{cluster.RequestRemoval}, m.ID)
	request = append(request, m.Address...)
	response, err := s.Node.Request(ctx, 0, request) // 0 stands for the leader
	switch {
	case err != nil:
		return err
	case bytes.Equal(response, []byte{removalDone}):
		return nil
	case bytes.Equal(response, []byte{removalLastQuorum}):
		return rpctypes.ErrGRPCUnhealthy
	}
	return fmt.Errorf("daemon: malformed response of %d bytes to a removal request", len(response))
}

// HandleRemoval serves cluster.RequestRemoval, as the leader.
func (s *Service) HandleRemoval(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) < idBytes {
		return nil, fmt.Errorf("daemon: malformed removal request of %d bytes", len(request))
	}
	m := raft.Member{ID: binary.BigEndian.Uint64(request), Address: string(request[idBytes:])}
	if err := s.seatSuccessor(ctx, m.ID); err != nil {
		return nil, err
	}
	removed, err := s.RemoveAsLeader(ctx, m)
	if err != nil {
		return nil, err
	}
	if next := s.readSuccession(); !removed && next.Member == m.ID && s.isDue(next) {
		return nil, fmt.Errorf("%w: the member is removed as soon as the other voters can commit without it", raft.ErrUnknown)
	}
	if !removed {
		return []byte{removalLastQuorum}, nil
	}
	return []byte{removalDone}, nil
}

// RemoveAsLeader takes the steps of a removal. It returns false if the other voters would have no
// quorum, and raft.ErrNoLeader if another member has to do it. A retry replaces the receipt.
func (s *Service) RemoveAsLeader(ctx context.Context, m raft.Member) (removed bool, err error) {
	unlock := s.LockRemovals()
	defer unlock()
	if s.Node.Status().Leader != s.Self {
		return false, raft.ErrNoLeader
	}
	if m.ID == s.Self {
		return false, s.handOverOwnRemoval(ctx)
	}
	if s.Machine.Removed(m.ID) && !slices.Contains(s.MemberIDs(), m.ID) {
		return true, nil // its succession was finished first, and the member has the receipt of that
	}
	if err := s.clearExchanged(ctx, m.ID); err != nil {
		return false, err
	}
	if err := s.markLeaving(ctx, m.ID); err != nil {
		return false, err
	}
	if s.wouldNeedTurnHolder(m.ID) {
		return false, s.unmarkLeaving(ctx, m.ID)
	}
	receipt := s.storeReceipt(ctx, m.ID)
	err = s.Node.Remove(ctx, m.ID)

	// The remaining steps outlive the request. If it came from the removed member, that member
	// now closes the connection, which cancels the request's context.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), removalTimeout)
	defer cancel()
	unlink := context.AfterFunc(s.removals, cancel)
	defer unlink()
	switch {
	case errors.Is(err, raft.ErrQuorumLoss):
		return false, s.unmarkLeaving(ctx, m.ID)
	case errors.Is(err, raft.ErrWrongMember):
		// Either the member was removed before, or this one has lost its leadership and was
		// removed itself. In the second case the member may still be a voter.
		unlisted := s.confirmUnlisted(ctx, m.ID)
		if !unlisted {
			return false, fmt.Errorf("%w: %v", raft.ErrNoLeader, err)
		}
	case err != nil:
		return false, err
	}
	s.dismiss(ctx, m, receipt)
	_, err = cluster.Committed(s.Node.Propose(ctx, state.MemberRemoveCommand(cluster.Root, m.ID)))
	if err != nil {
		return false, err
	}
	if err := s.Revoke(ctx, m.ID); err != nil {
		s.Logger.Warn("cannot revoke the certificates of the removed member; retrying",
			"member", hexid.Padded(m.ID), "cause", err)
	}
	return true, nil
}

// wouldNeedTurnHolder reports whether a removal takes away a voter that can commit now, and leaves
// no majority of such voters besides the one that has the maintenance turn.
func (s *Service) wouldNeedTurnHolder(id uint64) bool {
	holder := s.TurnHolder()
	if holder == id || !s.votes(holder) || !s.votes(id) || s.lags(id) {
		return false
	}
	remaining, staying := 0, 0
	for _, m := range s.Node.Members() {
		if m.Learner || m.ID == id {
			continue
		}
		remaining++
		if m.ID != holder && !s.lags(m.ID) {
			staying++
		}
	}
	return staying <= remaining/2
}

// handOverOwnRemoval transfers the leadership, and returns raft.ErrNoLeader so that the request goes
// to the next leader. It returns nil if no other member can lead, which refuses the removal.
//
// The caller holds removalLock: this member must not leave in the middle of another removal.
func (s *Service) handOverOwnRemoval(ctx context.Context) error {
	err := s.Node.TransferLeadership(ctx, 0)
	if noOtherCanLead(err) {
		return nil
	}
	if err != nil {
		return err
	}
	return raft.ErrNoLeader
}

// noOtherCanLead reports whether a leadership transfer has failed for lack of a suitable voter.
func noOtherCanLead(err error) bool {
	return errors.Is(err, raft.ErrWrongMember) || errors.Is(err, raft.ErrLearnerNotReady)
}

// confirmUnlisted reports whether a member is missing from raft's configuration after a read index.
func (s *Service) confirmUnlisted(ctx context.Context, id uint64) bool {
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return false
	}
	return !slices.Contains(s.MemberIDs(), id)
}

// dismiss tells a removed member to stop, while its certificate is still valid. A member that is
// down learns of its removal when the others refuse its connections.
func (s *Service) dismiss(ctx context.Context, m raft.Member, receipt []byte) {
	ctx, cancel := context.WithTimeout(ctx, s.Settings.Config().ElectionTimeout)
	defer cancel()
	request := &admin.DismissRequest{Receipt: receipt}
	err := s.Peers.Invoke(ctx, m.ID, m.Address, admin.Peer_Dismiss_FullMethodName, request, new(admin.DismissResponse))
	if err != nil {
		s.Logger.Info("cannot inform the removed member", "member", hexid.Padded(m.ID), "cause", err)
	}
}

// AbandonRemovals takes back the marks of removals that were interrupted before step 3, while this
// member leads. Nobody counts on a marked voter, so one that stayed marked would keep the others from
// their maintenance turns. It waits LostAfter election timeouts, because a former leader may still
// forward step 3, and the mark is what lets this one finish that. It never fails.
func (s *Service) AbandonRemovals(ctx context.Context) error {
	var marked streaks
	for backoff.Sleep(ctx, s.Settings.Config().ElectionTimeout) == nil {
		if !s.removalLock.TryLock() {
			continue // a removal is in progress
		}
		marked = marked.after(s.markedMembers())
		for _, id := range s.markedMembers() {
			if marked.lasts(id, LostAfter) {
				_ = s.unmarkLeaving(ctx, id) // the next round repeats it
			}
		}
		s.removalLock.Unlock()
	}
	return nil
}

// markedMembers returns the members that are marked as leaving, and still in raft's configuration.
func (s *Service) markedMembers() (ids []uint64) {
	for _, record := range s.Machine.Members() {
		if record.Leaving && slices.Contains(s.MemberIDs(), record.ID) {
			ids = append(ids, record.ID)
		}
	}
	return ids
}

// markLeaving records that a member's removal has begun.
func (s *Service) markLeaving(ctx context.Context, id uint64) error {
	const leaving = true
	return s.proposeMark(ctx, state.MemberLeaveCommand(cluster.Root, id, leaving))
}

// unmarkLeaving records that a member's removal was refused.
func (s *Service) unmarkLeaving(ctx context.Context, id uint64) error {
	const leaving = false
	return s.proposeMark(ctx, state.MemberLeaveCommand(cluster.Root, id, leaving))
}

// proposeMark commits a change of the mark. A member without a record needs none.
func (s *Service) proposeMark(ctx context.Context, command []byte) error {
	_, err := cluster.Committed(s.Node.Propose(ctx, command))
	if errors.Is(err, state.ErrMemberNotFound) || errors.Is(err, state.ErrMemberRemoved) {
		return nil
	}
	return err
}

// LockRemovals keeps this member from beginning or finishing a removal until unlock.
func (s *Service) LockRemovals() (unlock func()) {
	s.removalLock.Lock()
	return s.removalLock.Unlock
}

// CancelRemovals cancels the steps of a removal that outlive its request, so that this member can
// stop without a quorum.
func (s *Service) CancelRemovals() { s.cancelRemovals() }
