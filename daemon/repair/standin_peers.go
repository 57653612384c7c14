// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/waiting"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/outside"
)

// OpenPeers loads the member's certificates, with which it calls other members and serves the peer
// listener. It does nothing for a removed member, whose certificate is revoked.
func (s *StandIn) OpenPeers(ctx context.Context) error {
	if s.isRemovedOrStopping() {
		return nil
	}
	t := s.tasks
	c, err := t.PKIConfig()
	if err != nil {
		return err
	}
	c.Offline = true
	c.Ledger = noLedger{}
	authority, err := pki.Open(ctx, c)
	if err != nil {
		return t.Advisor().Unrepaired(s.request.Cause, "its certificates cannot be loaded: "+err.Error(), "")
	}
	s.port = outside.Open(process.OutsideConfig(t.Config()), authority, t.Log)
	s.request.Locked = authority.Locked() != nil
	for _, own := range authority.Certificates() {
		// If this start has not renewed an expired certificate, restarts for it would never end.
		if own.Kind == "member" && time.Now().Before(own.NotAfter) {
			s.expires = own.NotAfter
		}
	}
	s.peers = peer.New(t.Log, t.Registry)
	s.peers.Start(authority, s.peerServices(), t.Listeners.Borrow(listen.Peer)...)
	t.Go(func() { closeAll(s.peers.Accept) }) // raft's streams: the stand-in neither votes nor appends
	return nil
}

// ClosePeers stops responding to other members. It is idempotent, and may follow a failed start.
func (s *StandIn) ClosePeers() {
	if s.peers != nil {
		_ = s.peers.Close() // nothing was received that could be lost
	}
}

func (s *StandIn) peerServices() peer.Services {
	server := peerServer{role: s}
	unavailable := s.server.RefuseUnimplemented(codes.Unavailable)
	corrupt := errors.New("this member is corrupt")
	return peer.Services{
		HandleCall:       func(context.Context, uint64, []byte) ([]byte, error) { return nil, corrupt },
		HandleCheckpoint: func(context.Context, uint64, io.Reader) error { return corrupt },
		RegisterMember: func(r grpc.ServiceRegistrar) {
			Register(r, server)
			waiting.RegisterPartial(r, admin.Peer_ServiceDesc, server, unavailable)
			waiting.RegisterPartial(r, admin.PeerActivity_ServiceDesc,
				admin.UnimplementedPeerActivityServer{}, unavailable)
		},
		RegisterJoin: func(r grpc.ServiceRegistrar) {
			waiting.RegisterPartial(r, admin.Entry_ServiceDesc, admin.UnimplementedEntryServer{}, unavailable)
			fence.RegisterCorrupt(r)
		},
		OnRemoved: func(exchanged bool) {
			s.exchanged.Store(exchanged)
			s.markRemoved()
		},
	}
}

// closeAll closes each connection, so that the other side fails at once. It returns at the first
// error of accept.
func closeAll(accept func() (net.Conn, error)) {
	for {
		c, err := accept()
		if err != nil {
			return
		}
		_ = c.Close() // nothing was sent
	}
}

// peerServer has the calls of other members that the stand-in serves.
type peerServer struct {
	admin.UnimplementedPeerServer
	role *StandIn
}

// Dismiss informs this member that the cluster has removed it.
func (s peerServer) Dismiss(context.Context, *admin.DismissRequest) (*admin.DismissResponse, error) {
	s.role.markRemoved()
	return new(admin.DismissResponse), nil
}

// Status fails, because other members count one that has a status as running. The error says where
// the log ends. Without that, a member with an older log could be recovered without a warning,
// although a salvage of this one might save the newer writes.
func (s peerServer) Status(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error) {
	end := s.role.logEnd
	details := &admin.CorruptMember{LastTerm: end.Term, LastIndex: end.Index}
	refusal, err := s.role.server.Refusal(codes.Unavailable).WithDetails(details)
	if err != nil {
		return nil, err
	}
	return nil, refusal.Err()
}

// Probe tells the leader which process is at this address. The nonce shows whether it is the one
// that has requested the repair, or whether that request came from a clone.
func (s peerServer) Probe(context.Context, Probe) (Health, error) {
	return Health{Nonce: s.role.request.Nonce, Corrupt: true}, nil
}

// Forward fails, because this member knows no leader.
func (s peerServer) Forward(context.Context, Request) (Response, error) {
	return Response{}, reason.Error(codes.Unavailable, reason.MemberCorrupt, "this member is corrupt too")
}

// noLedger is the ledger of a member whose store is not open.
type noLedger struct{}

var errNoLedger = errors.New("the ledger of a corrupt member is not available")

func (noLedger) Get(context.Context, string, []byte) ([]byte, error)      { return nil, errNoLedger }
func (noLedger) List(context.Context, string, []byte) ([]pki.Item, error) { return nil, errNoLedger }
func (noLedger) Commit(context.Context, []pki.Op) (bool, error)           { return false, errNoLedger }
