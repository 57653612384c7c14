// SPDX-License-Identifier: Apache-2.0

// Package membership admits, registers, promotes and removes the members of a cluster.
//
// Names and URLs come from the replicated member registry, votes from raft's configuration.
// Changing both takes several entries, and each entry leaves a state from which the next
// leader can finish the change.
//
// [Service.Add] only registers a member; raft's configuration changes when the member has joined
// with its token. Otherwise, adding a third member that never starts would cost a cluster
// of two its fault tolerance.
//
// With the setting voters, further members wait as standbys, and the leader exchanges them for
// voters that leave or stay silent. exchange.go has the safety argument.
//
// A [Joiner] is the other side of an [Admission]: the machine that asks for it (join.go). With
// [Turns], members go down for maintenance one at a time (turn_doc.go).
package membership

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// Config has what a Service needs.
type Config struct {
	Dir          *datadir.Dir
	Settings     *settings.Live
	Listeners    *listen.Set
	NewestFormat uint32 // that this member reads
	Departure    *Departure
	Incarnations *fence.Incarnations
	Logger       *slog.Logger

	// Revoke revokes a member's certificates.
	Revoke func(ctx context.Context, member uint64) error
	// Retire cancels a member's repair, if it has one.
	Retire func(ctx context.Context, member uint64) (bool, error)
	// InRepair returns the members that are removed for a repair, and are to join again.
	InRepair func() []state.Member
	// CopiesAreIntact reports whether this member and every voter respond, and know of no corrupt file.
	CopiesAreIntact func(ctx context.Context) bool
	// TurnHolder returns the member that has the maintenance turn, or 0.
	TurnHolder func() uint64
}

// Service is one member's part in the changes of membership. It implements etcd's
// Cluster service, and is safe for concurrent use.
type Service struct {
	cluster.View
	Config

	removalLock    sync.Mutex      // held by the leader while it removes a member or fills a seat
	removals       context.Context // see CancelRemovals
	cancelRemovals context.CancelFunc
}

var _ api.Members = (*Service)(nil)

// New returns the service of a member whose raft log is open.
func New(v cluster.View, c Config) *Service {
	s := &Service{View: v, Config: c}
	s.removals, s.cancelRemovals = context.WithCancel(context.Background())
	return s
}

// defaultPeerURL is listed for a single member without a peer listener. etcd's
// members always have a peer URL, and clients take the first.
const defaultPeerURL = "https://localhost:2380"

// UnknownPeerURL is listed for a member whose address another one has taken over. The
// name never resolves (RFC 6761).
func UnknownPeerURL(id uint64) string { return "https://" + hexid.Padded(id) + ".invalid:2380" }

// List returns the members as this member knows them.
func (s *Service) List() []*pb.Member {
	learners := map[uint64]bool{}
	for _, server := range s.Node.Members() {
		learners[server.ID] = server.Learner
	}
	var list []*pb.Member
	records := s.Machine.Members()
	for _, record := range records {
		learner, known := learners[record.ID]
		switch {
		case len(record.PeerURLs) > 0:
		case len(records) == 1 || s.Peers == nil && record.ID == s.Self:
			record.PeerURLs = []string{defaultPeerURL}
		default:
			record.PeerURLs = []string{UnknownPeerURL(record.ID)}
		}
		list = append(list, &pb.Member{
			ID: record.ID, Name: record.Name, PeerURLs: record.PeerURLs, ClientURLs: record.ClientURLs,
			IsLearner: learner || !known && (record.Learner || !record.Unstarted),
		})
	}
	return list
}

// Add registers a member that has not started yet.
func (s *Service) Add(ctx context.Context, peerURLs []string, learner bool) (*pb.Member, error) {
	if _, err := cluster.PeerHost(peerURLs); err != nil {
		return nil, err
	}
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return nil, err
	}
	record := state.Member{ID: cluster.NewID(), PeerURLs: peerURLs, Learner: learner, Unstarted: true}
	if err := s.propose(ctx, state.MemberAddCommand(cluster.Root, record)); err != nil {
		return nil, err
	}
	return &pb.Member{ID: record.ID, PeerURLs: peerURLs, IsLearner: learner}, nil
}

func (s *Service) propose(ctx context.Context, command []byte) error {
	_, err := cluster.Committed(s.Node.Propose(ctx, command))
	switch {
	case errors.Is(err, state.ErrPeerURL):
		return rpctypes.ErrGRPCPeerURLExist
	case errors.Is(err, state.ErrMemberExists):
		return rpctypes.ErrGRPCMemberExist
	case errors.Is(err, state.ErrMemberNotFound), errors.Is(err, state.ErrMemberRemoved):
		return rpctypes.ErrGRPCMemberNotFound
	}
	return err
}

// Update changes a member's peer address. A running member does so itself when
// its settings change; Update is for a member whose registered address is wrong.
// It takes the address from another member only if this one is reachable there.
func (s *Service) Update(ctx context.Context, id uint64, peerURLs []string) error {
	address, err := cluster.PeerHost(peerURLs)
	if err != nil {
		return err
	}
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	record, known := s.Machine.Member(id)
	if !known {
		return rpctypes.ErrGRPCMemberNotFound
	}
	held := slices.ContainsFunc(s.Machine.Members(), func(other state.Member) bool {
		at, _ := cluster.PeerHost(other.PeerURLs) // the registry compares URLs, and raft their addresses
		return other.ID != id && at == address
	})
	if held && !s.reachableAt(ctx, id, address) {
		return rpctypes.ErrGRPCPeerURLExist
	}
	record.PeerURLs = peerURLs
	err = s.propose(ctx, state.MemberSetCommand(cluster.Root, record))
	if errors.Is(err, rpctypes.ErrGRPCPeerURLExist) && s.reachableAt(ctx, id, address) {
		err = s.propose(ctx, s.claimCommand(record))
	}
	if err != nil {
		return err
	}
	if _, listed := cluster.FindMember(s.Node.Members(), id); !listed {
		return nil
	}
	err = s.Node.SetAddress(ctx, id, address)
	if namesWrongMember(err) {
		return s.notFoundOr(ctx, id, rpctypes.ErrGRPCPeerURLExist)
	}
	return err
}

// notFoundOr returns the refusal of a change, unless its member was removed meanwhile.
func (s *Service) notFoundOr(ctx context.Context, id uint64, refusal error) error {
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	if !slices.Contains(s.MemberIDs(), id) {
		return rpctypes.ErrGRPCMemberNotFound
	}
	return refusal
}

func (s *Service) reachableAt(ctx context.Context, id uint64, address string) bool {
	if s.Peers == nil {
		return false
	}
	conn, err := s.Peers.Dial(ctx, id, address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err == nil
}

// Promote makes a learner a voter.
func (s *Service) Promote(ctx context.Context, id uint64) error {
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return err
	}
	_, known := s.Machine.Member(id)
	server, listed := cluster.FindMember(s.Node.Members(), id)
	switch {
	case !known:
		return rpctypes.ErrGRPCMemberNotFound
	case !listed: // as in etcd, also for a voter that has not started
		return rpctypes.ErrGRPCLearnerNotReady
	case !server.Learner:
		return rpctypes.ErrGRPCMemberNotLearner
	}
	switch err := s.Node.Promote(ctx, id); {
	case errors.Is(err, raft.ErrLearnerNotReady):
		return rpctypes.ErrGRPCLearnerNotReady
	case namesWrongMember(err):
		return s.notFoundOr(ctx, id, rpctypes.ErrGRPCMemberNotLearner)
	case err != nil:
		return err
	}
	return s.propose(ctx, state.MemberPromoteCommand(cluster.Root, id))
}

// MoveLeader transfers leadership to a voter.
func (s *Service) MoveLeader(ctx context.Context, to uint64) error {
	if server, listed := cluster.FindMember(s.Node.Members(), to); !listed || server.Learner {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	err := s.Node.TransferLeadership(ctx, to)
	if namesWrongMember(err) {
		return status.Errorf(codes.FailedPrecondition,
			"cleat: member %s cannot become the leader, because it does not respond", hexid.Padded(to))
	}
	return err
}

// namesWrongMember reports whether the leader has refused a request because of the member
// that it names.
func namesWrongMember(err error) bool {
	return errors.Is(err, raft.ErrWrongMember) &&
		!errors.Is(err, raft.ErrNotMember) && !errors.Is(err, raft.ErrUnreachable)
}
