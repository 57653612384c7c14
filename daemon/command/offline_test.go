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
	for _, c := range []struct {
		peer      string
		forPerson bool
		want      string
	}{
		{"", true, "The member runs. To add machines, set advertise"},
		{"", false, "The member runs, but cannot invite the other machines: "},
		{"db1:2380", true, "sudo cleatd join --token TOKEN 'db1:2380'"},
	} {
		m := offline{starts: true, forPerson: c.forPerson}
		m.config.Socket = filepath.Join(t.TempDir(), "s")
		listener, err := net.Listen("unix", m.config.Socket)
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		admin.RegisterAdminServer(server, startedMember{peer: c.peer})
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		var output strings.Builder
		if err := m.invite(&output, 7, 2); err != nil || !strings.Contains(output.String(), c.want) {
			t.Errorf("with the peer listener %q: %v, %s", c.peer, err, &output)
		}
	}
}
