// SPDX-License-Identifier: Apache-2.0

package command

import (
	"context"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// startedMember is the only member of cluster 7. It can invite others if it has a peer listener.
type startedMember struct {
	admin.UnimplementedAdminServer
	peer string
}

func (m startedMember) Status(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error) {
	return &admin.StatusResponse{ClusterId: 7, Doors: &admin.Doors{Peer: m.peer}}, nil
}

func (m startedMember) Invite(ctx context.Context, r *admin.InviteRequest) (*admin.InviteResponse, error) {
	if m.peer == "" {
		return m.UnimplementedAdminServer.Invite(ctx, r)
	}
	return &admin.InviteResponse{Token: "TOKEN", Address: m.peer}, nil
}

func TestInvite_NeedsAPeerListener(t *testing.T) {
	for peer, want := range map[string]string{
		"":         "The member runs. To add machines, set advertise",
		"db1:2380": "sudo cleatd join --token TOKEN 'db1:2380'",
	} {
		m := offline{starts: true}
		m.config.Socket = filepath.Join(t.TempDir(), "s")
		listener, err := net.Listen("unix", m.config.Socket)
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		admin.RegisterAdminServer(server, startedMember{peer: peer})
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		var output strings.Builder
		if err := m.invite(&output, 7, 2); err != nil || !strings.Contains(output.String(), want) {
			t.Errorf("with the peer listener %q: %v, %s", peer, err, &output)
		}
	}
}
