// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"net"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/accept"
)

// adminPrefixes begin the methods that members serve only on their sockets.
var adminPrefixes = []string{
	"/" + admin.Admin_ServiceDesc.ServiceName + "/", "/" + admin.Backup_ServiceDesc.ServiceName + "/", "/" + admin.Follow_ServiceDesc.ServiceName + "/",
	"/" + admin.Maintenance_ServiceDesc.ServiceName + "/",
}

// adminService is a gRPC server within this process. Proxies forward the requests of
// administrators to it, because cleatctl uses one connection for both APIs.
type adminService struct {
	*grpc.ClientConn
	server *grpc.Server
	conns  *accept.Handoff
	served chan struct{} // closed when the server has exited
}

func newAdminService(register func(grpc.ServiceRegistrar)) (*adminService, error) {
	s := &adminService{server: grpc.NewServer(), conns: accept.NewHandoff("admin"), served: make(chan struct{})}
	if register != nil {
		register(s.server)
	}
	var err error
	s.ClientConn, err = grpc.NewClient("passthrough:///agent", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			s.conns.Give(far)
			return near, nil
		}))
	if err != nil {
		return nil, err
	}
	go func() {
		defer close(s.served)
		_ = s.server.Serve(s.conns) // it returns after close
	}()
	return s, nil
}

func (s *adminService) close() {
	_ = s.ClientConn.Close() // no proxy is left
	s.server.Stop()
	<-s.served
}

// router is the connection of an identity. It sends requests for the admin API to this
// agent, and all others to the member, for which it waits if necessary.
type router struct {
	member *upstream
	admin  *adminService
}

func (r router) choose(ctx context.Context, method string) (grpc.ClientConnInterface, error) {
	if !slices.ContainsFunc(adminPrefixes, func(prefix string) bool { return strings.HasPrefix(method, prefix) }) {
		return r.member.awaitMember(ctx)
	}
	if p, ok := peer.FromContext(ctx); ok {
		if c, ok := p.Addr.(*caller); ok && c.administrator {
			return r.admin, nil
		}
	}
	return nil, status.Error(codes.PermissionDenied, "cleat: only administrators of this machine may do this: run it as root, or in the group cleat")
}

func (r router) Invoke(ctx context.Context, method string, args, response any, o ...grpc.CallOption) error {
	to, err := r.choose(ctx, method)
	if err != nil {
		return err
	}
	return to.Invoke(ctx, method, args, response, o...)
}

func (r router) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption) (grpc.ClientStream, error) {
	to, err := r.choose(ctx, method)
	if err != nil {
		return nil, err
	}
	return to.NewStream(ctx, d, method, o...)
}
