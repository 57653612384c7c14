// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/pki"
)

// peerServer serves the calls of other members, and of machines that want to join.
type peerServer struct {
	admin.UnimplementedPeerServer

	process   *process.Process
	view      cluster.View
	removal   *removal
	authority *pki.Authority
	exchange  *fence.Exchange
	detector  *fence.Detector
	status    *adminserver.Server

	joins *membership.Admission
}

func newPeerServer(
	p *process.Process, c *consensus, authority *pki.Authority, s *services, status *adminserver.Server,
) *peerServer {
	return &peerServer{
		process:   p,
		view:      c.view(),
		removal:   c.removal,
		authority: authority,
		exchange:  s.exchange,
		detector:  s.detector,
		status:    status,
		joins:     membership.NewAdmission(s.members, authority),
	}
}

// start starts the peer listener, if the member has one, and lets this member call others.
func (s *peerServer) start(activity *activity, repairs *repair.Service) {
	if s.view.Peers == nil {
		return
	}
	join := adminserver.NewJoinServer(s.authority, s.joins.Check, adminserver.Discovery{
		Token: func() (pki.ClusterToken, error) { return credential.ClusterToken(s.process.Config()) },
		Check: s.checkDiscovery,
	}, s.process.Log)
	s.view.Peers.Start(s.authority, peer.Services{
		HandleCall:       s.view.Node.HandleCall,
		HandleCheckpoint: s.view.Node.ReceiveCheckpoint,
		RegisterMember: func(r grpc.ServiceRegistrar) {
			admin.RegisterPeerServer(r, s)
			admin.RegisterPeerActivityServer(r, activity)
			repair.Register(r, repairs)
		},
		RegisterJoin: func(r grpc.ServiceRegistrar) {
			join.Register(r)
			s.detector.Register(r)
		},
		OnRefusedConnection: auditRefused(s.authority, listen.Peer),
		OnRemoved:           func(exchanged bool) { s.removal.begin(nil, exchanged) },
		WasExchanged:        func(id uint64) bool { return membership.WasExchanged(s.view.Machine, id) },
		Supersedes:          s.detector.Supersedes,
	}, s.process.Listeners.Borrow(listen.Peer)...)
}

// checkDiscovery lets no machine join a member that may still yield.
func (s *peerServer) checkDiscovery(ctx context.Context, r *admin.DiscoverRequest) error {
	if s.detector.Undecided() {
		return status.Error(codes.Unavailable,
			"it was restored, and is checking whether another machine was restored too")
	}
	return s.joins.CheckDiscovery(ctx, r)
}

// Arrive adds a member that was admitted.
func (s *peerServer) Arrive(ctx context.Context, r *admin.ArriveRequest) (*admin.ArriveResponse, error) {
	return s.joins.Arrive(ctx, r)
}

// Identify exchanges incarnations with another member.
func (s *peerServer) Identify(ctx context.Context, r *admin.IdentifyRequest) (*admin.IdentifyResponse, error) {
	return s.exchange.Identify(ctx, r)
}

// Dismiss informs this member that the cluster has removed it.
func (s *peerServer) Dismiss(ctx context.Context, r *admin.DismissRequest) (*admin.DismissResponse, error) {
	from, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if now := s.view.Node.Status(); now.Leader != from || now.Replaying {
		r.Receipt = nil // this member may have another history
	}
	s.removal.begin(r.Receipt, false) // the leader does not call a silent member
	return new(admin.DismissResponse), nil
}

// clusterKeyTimeout bounds the request for a cluster key to one member.
const clusterKeyTimeout = 5 * time.Second

// fetchKey requests a cluster key from the other members, one after the other.
func fetchKey(ctx context.Context, v cluster.View, r pki.ClusterKeyRequest) ([]byte, error) {
	if v.Peers == nil {
		return nil, errors.New("this member has no peer listener and cannot ask other members")
	}
	var refused []error
	for _, other := range v.Node.Members() {
		if other.ID == v.Self {
			continue
		}
		response := new(admin.ClusterKeyResponse)
		attempt, cancel := context.WithTimeout(ctx, clusterKeyTimeout)
		request := &admin.ClusterKeyRequest{Want: r.Want, Have: r.Have}
		err := v.Peers.Invoke(attempt, other.ID, other.Address, admin.Peer_ClusterKey_FullMethodName, request, response)
		cancel()
		if err == nil {
			return response.Sealed, nil
		}
		refused = append(refused, fmt.Errorf("member %s: %s", hexid.Padded(other.ID), status.Convert(err).Message()))
	}
	if len(refused) == 0 {
		return nil, errors.New("there is no other member")
	}
	return nil, errors.Join(refused...)
}

// ClusterKey gives the cluster key to a member. It checks the membership with a
// linearizable read, so that a removed member gets no key.
func (s *peerServer) ClusterKey(ctx context.Context, r *admin.ClusterKeyRequest) (*admin.ClusterKeyResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.view.Node.AwaitReadIndex(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable,
			"cannot check whether member %s may have the cluster key: %v", hexid.Padded(id), err)
	}
	if _, listed := cluster.FindMember(s.view.Node.Members(), id); !listed || s.view.Machine.Removed(id) {
		s.process.Log.Warn("cluster key requested by a non-member", "member", hexid.Padded(id))
		return nil, status.Errorf(codes.PermissionDenied, "%s is not a member of the cluster", hexid.Padded(id))
	}
	sealed, err := s.authority.ShareClusterKey(ctx, id, pki.ClusterKeyRequest{Want: r.Want, Have: r.Have})
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &admin.ClusterKeyResponse{Sealed: sealed}, nil
}

// Status returns this member's status to another member.
func (s *peerServer) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	return s.status.OwnStatus(r.Metrics)
}
