// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// memberService implements etcd's Cluster service. Names and URLs come from the
// member registry, votes from raft's configuration.
//
// Add only registers a member; raft's configuration changes when the member has
// joined with its token. Otherwise, adding a third member that never starts
// would cost a cluster of two its fault tolerance.
type memberService struct{ *Daemon }

var _ api.Members = memberService{}

// defaultPeerURL is listed for a single member without a peer listener. etcd's
// members always have a peer URL, and programs take the first.
const defaultPeerURL = "https://localhost:2380"

// unknownPeerURL is listed for a member whose address another one has taken over. The
// name never resolves (RFC 6761).
func unknownPeerURL(id uint64) string { return "https://" + hexid.Padded(id) + ".invalid:2380" }

// List returns the members as this member knows them.
func (m memberService) List() []*pb.Member {
	learners := map[uint64]bool{}
	for _, s := range m.node.Members() {
		learners[s.ID] = s.Learner
	}
	var list []*pb.Member
	records := m.machine.Members()
	for _, record := range records {
		learner, known := learners[record.ID]
		switch {
		case len(record.PeerURLs) > 0:
		case len(records) == 1 || m.peers == nil && record.ID == m.dir.MemberID():
			record.PeerURLs = []string{defaultPeerURL}
		default:
			record.PeerURLs = []string{unknownPeerURL(record.ID)}
		}
		list = append(list, &pb.Member{
			ID: record.ID, Name: record.Name, PeerURLs: record.PeerURLs, ClientURLs: record.ClientURLs,
			IsLearner: learner || !known && (record.Learner || !record.Unstarted),
		})
	}
	return list
}

// Add registers a member that has not started yet.
func (m memberService) Add(ctx context.Context, peerURLs []string, learner bool) (*pb.Member, error) {
	if _, err := cluster.PeerHost(peerURLs); err != nil {
		return nil, err
	}
	if err := m.node.AwaitReadIndex(ctx); err != nil {
		return nil, err
	}
	record := state.Member{ID: cluster.NewID(), PeerURLs: peerURLs, Learner: learner, Unstarted: true}
	if err := m.propose(ctx, state.MemberAddCommand(cluster.Root, record)); err != nil {
		return nil, err
	}
	return &pb.Member{ID: record.ID, PeerURLs: peerURLs, IsLearner: learner}, nil
}

// propose changes the member registry and translates errors into etcd's.
func (m memberService) propose(ctx context.Context, command []byte) error {
	_, err := cluster.Committed(m.node.Propose(ctx, command))
	switch {
	case errors.Is(err, state.ErrPeerURL):
		return rpctypes.ErrGRPCPeerURLExist
	case errors.Is(err, state.ErrMemberExists):
		return rpctypes.ErrGRPCMemberExist
	case errors.Is(err, state.ErrTooManyLearners):
		return rpctypes.ErrGRPCTooManyLearners
	case errors.Is(err, state.ErrMemberNotFound), errors.Is(err, state.ErrMemberRemoved):
		return rpctypes.ErrGRPCMemberNotFound
	}
	return err
}

// errOnlyVoter has the code that etcd's server sends, which differs from that of
// the error in etcd's client library.
var errOnlyVoter = status.Error(codes.Unknown, rpctypes.ErrorDesc(rpctypes.ErrGRPCMemberNotEnoughStarted))

// Remove removes a member permanently. The leader does it, because a member that
// removes itself loses its connections before the removal is complete.
func (m memberService) Remove(ctx context.Context, id uint64) error {
	m.removalCalls.RLock()
	defer m.removalCalls.RUnlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.afterRemoval, cancel)()
	err := m.requestRemoval(ctx, id)
	switch {
	case id == m.dir.MemberID() && m.wasRemoved.Load():
		return nil // the leader's answer cannot reach it any more
	case errors.Is(err, raft.ErrWrongMember): // this member, or the one that it asked, has just been removed
		return fmt.Errorf("%w: %v", raft.ErrNoLeader, err)
	}
	return err
}

func (m memberService) requestRemoval(ctx context.Context, id uint64) error {
	if err := m.node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	_, known := m.machine.Member(id)
	servers := m.node.Members()
	at, listed := cluster.FindMember(servers, id)
	switch {
	case !known && !listed:
		return rpctypes.ErrGRPCMemberNotFound
	case !listed: // it has not joined yet
		return m.propose(ctx, state.MemberRemoveCommand(cluster.Root, id))
	case len(servers) == 1:
		return errOnlyVoter
	}
	if id == m.node.Status().Leader && id != m.dir.MemberID() { // a leader of an older version would not
		err := m.node.TransferLeadership(ctx, 0)
		if errors.Is(err, raft.ErrWrongMember) || errors.Is(err, raft.ErrLearnerNotReady) {
			return rpctypes.ErrGRPCUnhealthy // no other member can lead
		}
		if err != nil {
			return err
		}
	}
	answer, err := m.node.Request(ctx, 0, append(binary.BigEndian.AppendUint64([]byte{requestRemoval}, id), at.Address...))
	if err != nil {
		return err
	}
	return removalError(answer)
}

// The answers of the leader to a request for a removal.
const (
	removalDone byte = iota
	removalLastQuorum
)

func removalError(answer []byte) error {
	switch {
	case len(answer) == 1 && answer[0] == removalDone:
		return nil
	case len(answer) == 1 && answer[0] == removalLastQuorum:
		return rpctypes.ErrGRPCUnhealthy
	}
	return fmt.Errorf("daemon: malformed answer of %d bytes to a removal request", len(answer))
}

// removalTimeout bounds what follows the removal of a member from raft's
// configuration. The next leader finishes what is left.
const removalTimeout = 10 * time.Second

// answerRemove removes a member, as the leader. It first marks the member's
// record, so that the next leader can finish the removal if this one stops in
// the middle.
func (d *Daemon) answerRemove(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) < 8 {
		return nil, fmt.Errorf("daemon: malformed removal request of %d bytes", len(request))
	}
	id, address := binary.BigEndian.Uint64(request), string(request[8:])
	d.removalLock.Lock()
	defer d.removalLock.Unlock()
	if d.node.Status().Leader != d.dir.MemberID() {
		return nil, raft.ErrNoLeader // the caller asks the next leader
	}
	if id == d.dir.MemberID() {
		return d.handOverOwnRemoval(ctx)
	}
	if err := d.markLeaving(ctx, id, true); err != nil {
		return nil, err
	}
	receipt := d.storeReceipt(ctx, id)
	err := d.node.Remove(ctx, id)
	// A member that removes itself now closes the connection of this request.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), removalTimeout)
	defer cancel()
	if errors.Is(err, raft.ErrQuorumLoss) {
		return []byte{removalLastQuorum}, d.markLeaving(ctx, id, false)
	}
	if errors.Is(err, raft.ErrWrongMember) { // either it was removed before, or this member was
		if d.node.AwaitReadIndex(ctx) != nil || slices.Contains(d.memberIDs(), id) {
			return nil, fmt.Errorf("%w: %v", raft.ErrNoLeader, err)
		}
	} else if err != nil {
		return nil, err
	}
	// Inform the member while its certificate is still valid. A member that is down
	// is refused when it reconnects.
	attempt, end := context.WithTimeout(ctx, d.config().ElectionTimeout)
	err = d.peers.Invoke(attempt, id, address, admin.Peer_Dismiss_FullMethodName, &admin.DismissRequest{Receipt: receipt}, new(admin.DismissResponse))
	end()
	if err != nil {
		d.log.Info("cannot inform the removed member", "member", hexid.Padded(id), "cause", err)
	}
	if _, err := cluster.Committed(d.node.Propose(ctx, state.MemberRemoveCommand(cluster.Root, id))); err != nil {
		return nil, err
	}
	if err := d.pki.RevokeMember(ctx, id); err != nil {
		d.log.Warn("cannot revoke the certificates of the removed member; the next leader retries", "member", hexid.Padded(id), "cause", err)
	}
	return []byte{removalDone}, nil
}

// handOverOwnRemoval transfers leadership, so that the caller asks the next leader. The
// caller holds removalLock: this member must not leave in the middle of another removal.
func (d *Daemon) handOverOwnRemoval(ctx context.Context) ([]byte, error) {
	err := d.node.TransferLeadership(ctx, 0)
	if errors.Is(err, raft.ErrWrongMember) || errors.Is(err, raft.ErrLearnerNotReady) {
		return []byte{removalLastQuorum}, nil // no other member can lead
	}
	return nil, cmp.Or(err, raft.ErrNoLeader)
}

// markLeaving records that a member's removal has begun, or that it was refused.
// Members without a record need no mark.
func (d *Daemon) markLeaving(ctx context.Context, id uint64, leaving bool) error {
	_, err := cluster.Committed(d.node.Propose(ctx, state.MemberLeaveCommand(cluster.Root, id, leaving)))
	if errors.Is(err, state.ErrMemberNotFound) || errors.Is(err, state.ErrMemberRemoved) {
		return nil
	}
	return err
}

// Update changes a member's peer address. A running member does so itself when
// its settings change; Update is for a member whose registered address is wrong.
// It takes the address from another member only if this one is reachable there.
func (m memberService) Update(ctx context.Context, id uint64, peerURLs []string) error {
	address, err := cluster.PeerHost(peerURLs)
	if err != nil {
		return err
	}
	if err := m.node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	record, known := m.machine.Member(id)
	if !known {
		return rpctypes.ErrGRPCMemberNotFound
	}
	held := slices.ContainsFunc(m.machine.Members(), func(other state.Member) bool {
		at, _ := cluster.PeerHost(other.PeerURLs) // the registry compares URLs, and raft their addresses
		return other.ID != id && at == address
	})
	if held && !m.reachableAt(ctx, id, address) {
		return rpctypes.ErrGRPCPeerURLExist
	}
	record.PeerURLs = peerURLs
	err = m.propose(ctx, state.MemberSetCommand(cluster.Root, record))
	if errors.Is(err, rpctypes.ErrGRPCPeerURLExist) && m.reachableAt(ctx, id, address) {
		err = m.propose(ctx, m.claimCommand(record))
	}
	if err != nil {
		return err
	}
	if _, listed := cluster.FindMember(m.node.Members(), id); !listed {
		return nil
	}
	err = m.node.SetAddress(ctx, id, address)
	if namesWrongMember(err) {
		return m.notFoundOr(ctx, id, rpctypes.ErrGRPCPeerURLExist)
	}
	return err
}

// notFoundOr returns the refusal of a change, unless its member was removed meanwhile.
func (m memberService) notFoundOr(ctx context.Context, id uint64, refusal error) error {
	if err := m.node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	if !slices.Contains(m.memberIDs(), id) {
		return rpctypes.ErrGRPCMemberNotFound
	}
	return refusal
}

// reachableAt reports whether a member accepts connections at an address.
func (d *Daemon) reachableAt(ctx context.Context, id uint64, address string) bool {
	if d.peers == nil {
		return false
	}
	conn, err := d.peers.Dial(ctx, id, address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err == nil
}

// Promote makes a learner a voter.
func (m memberService) Promote(ctx context.Context, id uint64) error {
	if err := m.node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	_, known := m.machine.Member(id)
	s, listed := cluster.FindMember(m.node.Members(), id)
	switch {
	case !known:
		return rpctypes.ErrGRPCMemberNotFound
	case !listed: // as in etcd, also for a voter that has not started
		return rpctypes.ErrGRPCLearnerNotReady
	case !s.Learner:
		return rpctypes.ErrGRPCMemberNotLearner
	}
	switch err := m.node.Promote(ctx, id); {
	case errors.Is(err, raft.ErrLearnerNotReady):
		return rpctypes.ErrGRPCLearnerNotReady
	case namesWrongMember(err):
		return m.notFoundOr(ctx, id, rpctypes.ErrGRPCMemberNotLearner)
	case err != nil:
		return err
	}
	return m.propose(ctx, state.MemberPromoteCommand(cluster.Root, id))
}

// MoveLeader transfers leadership to a voter.
func (m memberService) MoveLeader(ctx context.Context, to uint64) error {
	if s, listed := cluster.FindMember(m.node.Members(), to); !listed || s.Learner {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	err := m.node.TransferLeadership(ctx, to)
	if namesWrongMember(err) {
		return status.Errorf(codes.FailedPrecondition, "cleat: member %s cannot become the leader, because it does not respond", hexid.Padded(to))
	}
	return err
}

// namesWrongMember reports whether the leader has refused a request because of the member
// that it names.
func namesWrongMember(err error) bool {
	return errors.Is(err, raft.ErrWrongMember) && !errors.Is(err, raft.ErrNotMember) && !errors.Is(err, raft.ErrUnreachable)
}
