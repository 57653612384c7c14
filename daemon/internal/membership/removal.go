// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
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
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// errOnlyVoter has the code that etcd's server sends, which differs from that of
// the error in etcd's client library.
var errOnlyVoter = status.Error(codes.Unknown, rpctypes.ErrorDesc(rpctypes.ErrGRPCMemberNotEnoughStarted))

// Remove removes a member permanently. The leader does it, because a member that
// removes itself loses its connections before the removal is complete.
func (s *Service) Remove(ctx context.Context, id uint64) error {
	s.Departure.calls.RLock()
	defer s.Departure.calls.RUnlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.Departure.ended, cancel)()
	err := s.requestRemoval(ctx, id)
	switch {
	case id == s.Self && s.Departure.removed.Load():
		return nil // the leader's response cannot reach it any more
	case errors.Is(err, raft.ErrWrongMember): // this member, or the one that it asked, has just been removed
		return fmt.Errorf("%w: %v", raft.ErrNoLeader, err)
	}
	return err
}

func (s *Service) requestRemoval(ctx context.Context, id uint64) error {
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	retired, err := s.Retire(ctx, id)
	if err != nil {
		return err
	}
	_, known := s.Machine.Member(id)
	servers := s.Node.Members()
	at, listed := cluster.FindMember(servers, id)
	switch {
	case !known && !listed && retired:
		return nil
	case !known && !listed:
		return rpctypes.ErrGRPCMemberNotFound
	case !listed: // it has not joined yet
		return s.propose(ctx, state.MemberRemoveCommand(cluster.Root, id))
	case len(servers) == 1:
		return errOnlyVoter
	}
	if id == s.Node.Status().Leader && id != s.Self { // a leader of an older version would not
		err := s.Node.TransferLeadership(ctx, 0)
		if errors.Is(err, raft.ErrWrongMember) || errors.Is(err, raft.ErrLearnerNotReady) {
			return rpctypes.ErrGRPCUnhealthy // no other member can lead
		}
		if err != nil {
			return err
		}
	}
	response, err := s.Node.Request(ctx, 0, append(binary.BigEndian.AppendUint64([]byte{cluster.RequestRemoval}, id), at.Address...))
	switch {
	case err != nil:
		return err
	case len(response) == 1 && response[0] == removalDone:
		return nil
	case len(response) == 1 && response[0] == removalLastQuorum:
		return rpctypes.ErrGRPCUnhealthy
	}
	return fmt.Errorf("daemon: malformed response of %d bytes to a removal request", len(response))
}

// The responses of the leader to a request for a removal.
const (
	removalDone byte = iota
	removalLastQuorum
)

// removalTimeout bounds what follows the removal of a member from raft's
// configuration. The next leader finishes what is left.
const removalTimeout = 10 * time.Second

// LockRemovals keeps this member from beginning or finishing a removal until unlock.
func (s *Service) LockRemovals() (unlock func()) {
	s.removalLock.Lock()
	return s.removalLock.Unlock
}

// CancelRemovals cancels the part of a removal that outlives its request, so that this
// member can stop without a quorum.
func (s *Service) CancelRemovals() { s.cancelRemovals() }

// HandleRemoval removes a member, as the leader. It first marks the member's
// record, so that the next leader can finish the removal if this one stops in
// the middle.
func (s *Service) HandleRemoval(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) < 8 {
		return nil, fmt.Errorf("daemon: malformed removal request of %d bytes", len(request))
	}
	return s.removeHere(ctx, binary.BigEndian.Uint64(request), string(request[8:]))
}

// RemoveAsLeader removes a member for its repair. It returns false if the other voters would
// have no quorum, and raft.ErrNoLeader if another member has to do it.
func (s *Service) RemoveAsLeader(ctx context.Context, m raft.Member) (removed bool, err error) {
	response, err := s.removeHere(ctx, m.ID, m.Address)
	return err == nil && response[0] == removalDone, err
}

func (s *Service) removeHere(ctx context.Context, id uint64, address string) ([]byte, error) {
	defer s.LockRemovals()()
	if s.Node.Status().Leader != s.Self {
		return nil, raft.ErrNoLeader // the caller asks the next leader
	}
	if id == s.Self {
		return s.handOverOwnRemoval(ctx)
	}
	if err := s.markLeaving(ctx, id, true); err != nil {
		return nil, err
	}
	receipt := s.storeReceipt(ctx, id)
	err := s.Node.Remove(ctx, id)
	// A member that removes itself now closes the connection of this request.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), removalTimeout)
	defer cancel()
	defer context.AfterFunc(s.removals, cancel)()
	if errors.Is(err, raft.ErrQuorumLoss) {
		return []byte{removalLastQuorum}, s.markLeaving(ctx, id, false)
	}
	if errors.Is(err, raft.ErrWrongMember) { // either it was removed before, or this member was
		if s.Node.AwaitReadIndex(ctx) != nil || slices.Contains(s.MemberIDs(), id) {
			return nil, fmt.Errorf("%w: %v", raft.ErrNoLeader, err)
		}
	} else if err != nil {
		return nil, err
	}
	// Inform the member while its certificate is still valid. A member that is down
	// is refused when it reconnects.
	attempt, end := context.WithTimeout(ctx, s.Settings.Config().ElectionTimeout)
	err = s.Peers.Invoke(attempt, id, address, admin.Peer_Dismiss_FullMethodName, &admin.DismissRequest{Receipt: receipt}, new(admin.DismissResponse))
	end()
	if err != nil {
		s.Logger.Info("cannot inform the removed member", "member", hexid.Padded(id), "cause", err)
	}
	if _, err := cluster.Committed(s.Node.Propose(ctx, state.MemberRemoveCommand(cluster.Root, id))); err != nil {
		return nil, err
	}
	if err := s.Revoke(ctx, id); err != nil {
		s.Logger.Warn("cannot revoke the certificates of the removed member; retrying", "member", hexid.Padded(id), "cause", err)
	}
	return []byte{removalDone}, nil
}

// handOverOwnRemoval transfers leadership, so that the caller asks the next leader. The
// caller holds removalLock: this member must not leave in the middle of another removal.
func (s *Service) handOverOwnRemoval(ctx context.Context) ([]byte, error) {
	err := s.Node.TransferLeadership(ctx, 0)
	if errors.Is(err, raft.ErrWrongMember) || errors.Is(err, raft.ErrLearnerNotReady) {
		return []byte{removalLastQuorum}, nil // no other member can lead
	}
	return nil, cmp.Or(err, raft.ErrNoLeader)
}

// markLeaving records that a member's removal has begun, or that it was refused.
// Members without a record need no mark.
func (s *Service) markLeaving(ctx context.Context, id uint64, leaving bool) error {
	_, err := cluster.Committed(s.Node.Propose(ctx, state.MemberLeaveCommand(cluster.Root, id, leaving)))
	if errors.Is(err, state.ErrMemberNotFound) || errors.Is(err, state.ErrMemberRemoved) {
		return nil
	}
	return err
}
