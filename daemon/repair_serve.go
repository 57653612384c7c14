// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/outside"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/repair"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
)

// What a member serves during its repair: metrics, /livez, the leader's probe, and the commands
// that may get it further. Every other call fails with its status line. That is never
// Unimplemented, which other members take for the consent of an older version.

// refusal replaces the error of a method that the role lacks.
func (r *repairRole) refusal(code codes.Code) func(error) error {
	return func(err error) error {
		if status.Code(err) != codes.Unimplemented {
			return err
		}
		return status.Error(code, "this member is "+r.statusText())
	}
}

func (r *repairRole) openPeers(ctx context.Context) error {
	if r.removed.Err() != nil {
		return nil
	}
	c, err := r.PKIConfig()
	if err != nil {
		return err
	}
	c.Offline, c.Ledger = true, noLedger{}
	authority, err := pki.Open(ctx, c)
	if err != nil {
		return r.Advisor().Unrepaired(r.request.Cause, "its certificates cannot be loaded: "+err.Error(), "")
	}
	r.port = outside.Open(process.OutsideConfig(r.Config()), authority, r.Log)
	r.request.Locked = authority.Locked() != nil
	for _, own := range authority.Certificates() {
		if own.Kind == "member" && time.Now().Before(own.NotAfter) {
			r.expires = own.NotAfter
		}
	}
	unavailable, corrupt := r.refusal(codes.Unavailable), errors.New("this member is corrupt")
	r.peers = peer.New(r.Log, r.Registry)
	r.peers.Start(authority, peer.Services{
		HandleCall:       func(context.Context, uint64, []byte) ([]byte, error) { return nil, corrupt },
		HandleCheckpoint: func(context.Context, uint64, io.Reader) error { return corrupt },
		RegisterMember: func(to grpc.ServiceRegistrar) {
			repair.Register(to, repairPeer{role: r})
			registerExplained(to, admin.Peer_ServiceDesc, repairPeer{role: r}, unavailable)
			registerExplained(to, admin.PeerActivity_ServiceDesc, admin.UnimplementedPeerActivityServer{}, unavailable)
		},
		RegisterJoin: func(to grpc.ServiceRegistrar) {
			registerExplained(to, admin.Entry_ServiceDesc, admin.UnimplementedEntryServer{}, unavailable)
			splitbrain.RegisterCorrupt(to)
		},
		OnRemoved: r.remove,
	}, r.Listeners.Borrow(listen.Peer)...)
	r.Go(func() { closeAll(r.peers.Accept) })
	return nil
}

// closeAll closes each connection, so that the other side fails at once.
func closeAll(accept func() (net.Conn, error)) {
	for c, err := accept(); err == nil; c, err = accept() {
		_ = c.Close() // nothing was sent
	}
}

func (r *repairRole) serve(run context.Context) {
	repair.RegisterCorrupt(r.Registry, func() bool { return true })
	r.socket = grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return status.Error(codes.Unavailable, "this member is "+r.statusText())
	}))
	registerExplained(r.socket, admin.Admin_ServiceDesc, repairAdmin{role: r}, r.refusal(codes.FailedPrecondition))
	for _, l := range r.Listeners.Sockets() {
		borrowed := administrators{l.Borrow(), r.Listeners.SocketPath()}
		r.Go(func() { _ = r.socket.Serve(borrowed) }) // returns when the role stops
	}
	r.serveNetwork(run)
	r.Supervise(run, "status", func(ctx context.Context) error { return r.Systemd.ReportStatus(ctx, r.statusText) })
}

// administrators accepts only the users that may use a member's socket.
type administrators struct {
	net.Listener
	path string
}

func (l administrators) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		user, err := accept.PeerOf(c)
		if err == nil {
			_, err = listen.AuthorizeSocketUser(l.path, os.Getuid())(user.UID, user.GIDs)
		}
		if err == nil {
			return c, nil
		}
		_ = c.Close() // that is the refusal
	}
}

type repairAdmin struct {
	admin.UnimplementedAdminServer
	role *repairRole
}

// Join gives up a repair that cannot finish, as after a recovery of another member.
func (s repairAdmin) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	return handover.SwitchCluster(ctx, s.role.Process, r, func() (func() error, error) {
		if !r.Discard {
			return nil, status.Error(codes.FailedPrecondition, "this would give up the data of a corrupt member: run the command again with --discard, which moves the data aside")
		}
		return s.role.reopen, nil
	})
}

// DeleteKept deletes the data of a former member.
func (s repairAdmin) DeleteKept(_ context.Context, r *admin.DeleteKeptRequest) (*admin.DeleteKeptResponse, error) {
	return new(admin.DeleteKeptResponse), s.role.DeleteKept(r.Name)
}

// Reload reloads the settings.
func (s repairAdmin) Reload(ctx context.Context, _ *admin.ReloadRequest) (*admin.ReloadResponse, error) {
	return s.role.RequestReload(ctx)
}

type repairPeer struct {
	admin.UnimplementedPeerServer
	role *repairRole
}

// Dismiss informs this member that the cluster has removed it.
func (s repairPeer) Dismiss(context.Context, *admin.DismissRequest) (*admin.DismissResponse, error) {
	s.role.remove()
	return new(admin.DismissResponse), nil
}

// Status fails, because other members count one that has a status as running. The error says
// where the log ends, so that no member with an older one is recovered unawares.
func (s repairPeer) Status(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error) {
	end := s.role.logEnd
	refusal, err := status.New(codes.Unavailable, "this member is "+s.role.statusText()).
		WithDetails(&admin.CorruptMember{LastTerm: end.Term, LastIndex: end.Index})
	if err != nil {
		return nil, err
	}
	return nil, refusal.Err()
}

// Probe tells the leader which process is at this address.
func (s repairPeer) Probe(context.Context, repair.Probe) (repair.Health, error) {
	return repair.Health{Nonce: s.role.request.Nonce, Corrupt: true}, nil
}

// Forward fails, because this member knows no leader.
func (s repairPeer) Forward(context.Context, repair.Request) (repair.Response, error) {
	return repair.Response{}, status.Error(codes.Unavailable, "this member is corrupt too")
}

// noLedger is the ledger of a member whose store is not open.
type noLedger struct{}

var errNoLedger = errors.New("the ledger of a corrupt member is not available")

func (noLedger) Get(context.Context, string, []byte) ([]byte, error)      { return nil, errNoLedger }
func (noLedger) List(context.Context, string, []byte) ([]pki.Item, error) { return nil, errNoLedger }
func (noLedger) Commit(context.Context, []pki.Op) (bool, error)           { return false, errNoLedger }
