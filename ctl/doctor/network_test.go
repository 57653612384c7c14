// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
)

func TestPorts_OfAllMembers(t *testing.T) {
	open, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closedAddress := closed.Addr().String()
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(open.Addr().String())
	p := &examination{Timeout: time.Minute, Status: &admin.StatusResponse{MemberId: 1, Doors: &admin.Doors{Client: "0.0.0.0:" + port, Peer: closedAddress}}}
	p.Status.Members = []*admin.MemberStatus{{Id: 2, Name: "two"}}
	p.Members = []*pb.Member{
		{ID: 1, PeerURLs: []string{"https://" + closedAddress}},
		{ID: 2, PeerURLs: []string{"https://" + open.Addr().String()}, ClientURLs: []string{"https://" + closedAddress}},
	}
	p.ports(t.Context())
	p.expect(t, "some", "ok ports: 2 listeners of this and the other members",
		"fault ports: the peer listener of this member does not accept connections at "+closedAddress+" (connect: connection refused): check which process",
		"fault ports: the client listener of two (2) does not accept connections at "+closedAddress+" (connect: connection refused): start cleatd on that machine")
	if dropped, unknown := (listener{}).remedy(os.ErrDeadlineExceeded), (listener{}).remedy(new(net.DNSError)); !strings.Contains(dropped, "firewalls") || !strings.Contains(unknown, "DNS") {
		t.Errorf("after a timeout: %s; for an unknown name: %s", dropped, unknown)
	}
	p.Status.Members = []*admin.MemberStatus{{Id: 2, Ahead: durationpb.New(-3 * time.Millisecond), RoundTrip: durationpb.New(2 * time.Millisecond)}}
	p.clock()
	p.expect(t, "clocks", "it differs by at most 4ms from 1 other member")
	p.Status.Version = "v" + p.Version
	p.versions()
	p.Status.Version = "9.9"
	p.versions()
	p.expect(t, "versions", "ok version: ", "warning version: the member runs version 9.9, but cleatctl is version "+p.Version)
}

func TestRemedy_NamesTheSettingForTheListener(t *testing.T) {
	for _, err := range []error{syscall.ECONNREFUSED, new(net.DNSError), os.ErrDeadlineExceeded} {
		client, peer := listener{kind: "client"}.remedy(err), listener{kind: "peer"}.remedy(err)
		if !strings.Contains(client, "advertise-client") || strings.Contains(peer, "advertise-client") {
			t.Errorf("%q for a client listener, %q for a peer listener", client, peer)
		}
	}
}
