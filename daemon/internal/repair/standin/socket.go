// SPDX-License-Identifier: Apache-2.0

package standin

import (
	"context"
	"net"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/partial"
	"github.com/cleatd/cleat/internal/accept"
)

// serveSocket serves the commands that may get a waiting repair further. Every other call fails
// with the status line, which says what the repair waits for.
func (s *StandIn) serveSocket() {
	s.socket = grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return s.refusal(codes.Unavailable).Err()
	}))
	refuse := s.refuseUnimplemented(codes.FailedPrecondition)
	partial.Register(s.socket, admin.Admin_ServiceDesc, adminServer{role: s}, refuse)
	for _, l := range s.tasks.Listeners.Sockets() {
		borrowed := administrators{l.Borrow(), s.tasks.Listeners.SocketPath()}
		s.tasks.Go(func() { _ = s.socket.Serve(borrowed) }) // returns when the role stops
	}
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
		if l.isAuthorized(c) {
			return c, nil
		}
		_ = c.Close() // that is the refusal
	}
}

func (l administrators) isAuthorized(c net.Conn) bool {
	user, err := accept.PeerOf(c)
	if err != nil {
		return false
	}
	authorize := listen.AuthorizeSocketUser(l.path, os.Getuid())
	_, err = authorize(user.UID, user.GIDs)
	return err == nil
}

// adminServer has the calls of administrators that the stand-in serves.
type adminServer struct {
	admin.UnimplementedAdminServer
	role *StandIn
}

// Join gives up a repair that cannot finish, as after a recovery of another member. It always needs
// --discard, because nobody can tell what data the corrupt store has.
func (s adminServer) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	return handover.SwitchCluster(ctx, s.role.tasks.Process, r, func() (func() error, error) {
		if !r.Discard {
			return nil, status.Error(codes.FailedPrecondition, "this would give up the data of a corrupt member: "+
				"run the command again with --discard, which moves the data aside")
		}
		return s.role.finishJoin, nil
	})
}

// DeleteKept deletes the data of a former member.
func (s adminServer) DeleteKept(_ context.Context, r *admin.DeleteKeptRequest) (*admin.DeleteKeptResponse, error) {
	return new(admin.DeleteKeptResponse), s.role.tasks.DeleteKept(r.Name)
}

// Reload reloads the settings.
func (s adminServer) Reload(ctx context.Context, _ *admin.ReloadRequest) (*admin.ReloadResponse, error) {
	return s.role.tasks.RequestReload(ctx)
}
