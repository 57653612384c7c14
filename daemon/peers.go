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
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/maintenance"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/repair"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
)

// openPeers starts the peer listener and lets this member call others.
func (m *member) openPeers() {
	m.adminServer = m.newAdminServer()
	m.joins = membership.NewAdmission(m.members, m.pki)
	m.repairs = repair.New(m.view, repair.Config{
		Dir:          m.Dir,
		Settings:     m.Settings,
		Members:      m.members,
		Incarnations: m.incarnations,
		Authority:    m.pki,
		Ledger:       ledger{m},
		Scrubber:     m.scrub,
		Recorded:     m.corruption,
		Compared:     m.divergence.Included,
		Registerer:   m.Registry,
		Logger:       m.Log,
		LacksSpace:   func() bool { return m.view.Node.LacksSpace() || !m.guard.HasSpace() },
	})
	m.turns = maintenance.New(m.view, maintenance.Config{
		Status:     m.adminServer.Status,
		InRepair:   m.members.InRepair,
		Socket:     m.Listeners.SocketPath(),
		RunDir:     "/run",
		Registerer: m.Registry,
		Logger:     m.Log,
	})
	if m.peers == nil {
		return
	}
	join := adminserver.NewJoinServer(m.pki, m.joins.Check, adminserver.Discovery{
		Token: func() (pki.ClusterToken, error) { return credential.ClusterToken(m.Config()) }, Check: m.checkDiscovery,
	}, m.Log)
	m.peers.Start(m.pki, peer.Services{
		HandleCall:       m.node.HandleCall,
		HandleCheckpoint: m.node.ReceiveCheckpoint,
		RegisterMember: func(r grpc.ServiceRegistrar) {
			admin.RegisterPeerServer(r, peerServer{member: m})
			admin.RegisterPeerActivityServer(r, m.activity)
			repair.Register(r, m.repairs)
		},
		RegisterJoin:        func(r grpc.ServiceRegistrar) { join.Register(r); m.detector.Register(r) },
		OnRefusedConnection: auditRefused(m.pki, listen.Peer),
		OnRemoved:           func(exchanged bool) { m.onRemoved(nil, exchanged) },
		WasExchanged:        func(id uint64) bool { return membership.WasExchanged(m.view.Machine, id) },
		Supersedes:          m.detector.Supersedes,
	}, m.Listeners.Borrow(listen.Peer)...)
}

type peerServer struct {
	admin.UnimplementedPeerServer
	*member
}

// Arrive adds a member that was admitted.
func (s peerServer) Arrive(ctx context.Context, r *admin.ArriveRequest) (*admin.ArriveResponse, error) {
	return s.joins.Arrive(ctx, r)
}

// Identify exchanges incarnations with another member.
func (s peerServer) Identify(ctx context.Context, r *admin.IdentifyRequest) (*admin.IdentifyResponse, error) {
	return s.exchange.Identify(ctx, r)
}

// Dismiss informs this member that the cluster has removed it.
func (s peerServer) Dismiss(ctx context.Context, r *admin.DismissRequest) (*admin.DismissResponse, error) {
	from, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if now := s.node.Status(); now.Leader != from || now.Replaying {
		r.Receipt = nil // this member may have another history
	}
	s.onRemoved(r.Receipt, false) // the leader does not call a silent member
	return new(admin.DismissResponse), nil
}

func (m *member) onRemoved(receipt []byte, exchanged bool) {
	switch {
	case m.faults.ignoreRemoval:
	case exchanged:
		m.departure.BeginAsExchanged()
	default:
		m.departure.Begin(receipt)
	}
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
func (s peerServer) ClusterKey(ctx context.Context, r *admin.ClusterKeyRequest) (*admin.ClusterKeyResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.node.AwaitReadIndex(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable,
			"cannot check whether member %s may have the cluster key: %v", hexid.Padded(id), err)
	}
	if _, listed := cluster.FindMember(s.node.Members(), id); !listed || s.machine.Removed(id) {
		s.Log.Warn("cluster key requested by a non-member", "member", hexid.Padded(id))
		return nil, status.Errorf(codes.PermissionDenied, "%s is not a member of the cluster", hexid.Padded(id))
	}
	sealed, err := s.pki.ShareClusterKey(ctx, id, pki.ClusterKeyRequest{Want: r.Want, Have: r.Have})
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &admin.ClusterKeyResponse{Sealed: sealed}, nil
}

// Status returns this member's status to another member.
func (s peerServer) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	return s.adminServer.OwnStatus(r.Metrics)
}
