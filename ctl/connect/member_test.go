// SPDX-License-Identifier: Apache-2.0

package connect_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/support/ctltest"
)

type namedMembers struct{ pb.UnimplementedClusterServer }

func (namedMembers) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{Members: []*pb.Member{
		{ID: 0x11, Name: "one"}, {ID: 0x12, Name: "cafe"}, {ID: 0x13, Name: "11"},
		{ID: 0x14, Name: "twin"}, {ID: 0x15, Name: "twin"}, {ID: 0x16},
	}}, nil
}

func (namedMembers) MemberPromote(context.Context, *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	return new(pb.MemberPromoteResponse), nil
}

func TestMemberID_ByNameOrID(t *testing.T) {
	socket := ctltest.Serve(t, &ctltest.Admin{}, func(r grpc.ServiceRegistrar) { pb.RegisterClusterServer(r, namedMembers{}) })
	promoted := func(id uint64) string { return fmt.Sprintf("Member %16x promoted", id) }
	for member, want := range map[string]string{
		"one":  promoted(0x11),
		"cafe": promoted(0x12),
		"11":   promoted(0x11),
		"0x13": promoted(0x13),
		"beef": promoted(0xbeef),
		"twin": `2 members have the name "twin": use the ID of 14 (twin) or 15 (twin)`,
		"two":  `no member has the name or ID "two": use 11 (one) or`,
		" ":    `no member has the name or ID ""`,
	} {
		if _, stdout, stderr := ctltest.Run(t, "member", "promote", member, "--socket", socket); !strings.Contains(stdout+stderr, want) {
			t.Errorf("%q: %q, %q, want %q", member, stdout, stderr, want)
		}
	}
	if _, _, stderr := ctltest.Run(t, "invite", "--member=0", "--socket", socket); !strings.Contains(stderr, "invalid --member") {
		t.Errorf("--member=0: %q", stderr)
	}
}
