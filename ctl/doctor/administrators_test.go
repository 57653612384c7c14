// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"context"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// memberWithUsers has certificates of these users, and a revoked one.
type memberWithUsers struct {
	admin.UnimplementedAdminServer
	pb.UnimplementedAuthServer
	authenticates bool
	users         []string
}

func (m memberWithUsers) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Enabled: m.authenticates}, nil
}

func (m memberWithUsers) ListCertificates(context.Context, *admin.ListCertificatesRequest) (*admin.ListCertificatesResponse, error) {
	all := []*admin.IssuedCertificate{{Name: "gone", Revoked: new(admin.Revocation)}}
	for _, name := range m.users {
		all = append(all, &admin.IssuedCertificate{Name: name})
	}
	return &admin.ListCertificatesResponse{Certificates: all}, nil
}

func TestAdministrators_WarnsIfClientsMayAdminister(t *testing.T) {
	examine := func(setting string, m memberWithUsers) *examination {
		socket := filepath.Join(t.TempDir(), "s")
		l, err := net.Listen("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		admin.RegisterAdminServer(server, m)
		pb.RegisterAuthServer(server, m)
		var serving sync.WaitGroup
		serving.Go(func() { _ = server.Serve(l) }) // ends with Stop
		defer serving.Wait()
		defer server.Stop()
		e := &examination{settings: map[string]string{"administrators": setting}}
		e.Socket, e.Timeout, e.Status = socket, time.Minute, &admin.StatusResponse{Raft: &admin.Raft{Leader: 1}}
		e.administrators(t.Context())
		return e
	}
	users := []string{"root", "web", "app", "web"}
	examine("any", memberWithUsers{users: users}).expect(t, "the default", `warning administrators: authentication is off, so every client certificate, such as that of "app"`)
	examine("any", memberWithUsers{users: users[:1]}).expect(t, "only root has a certificate")
	examine("any", memberWithUsers{users: users, authenticates: true}).expect(t, "with authentication")
	examine("root", memberWithUsers{users: users}).expect(t, "restricted")
}
