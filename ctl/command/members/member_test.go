// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// fakeCluster answers as member 1's Cluster service; leader leads.
type fakeCluster struct {
	pb.UnimplementedClusterServer
	members []*pb.Member
	leader  uint64
	asked   any
	reports *admin.StatusResponse
	refusal error // of a removal
}

func (c *fakeCluster) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: 0xc1, MemberId: 1, RaftTerm: 5}
}

func (c *fakeCluster) MemberList(_ context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	c.asked = r.GetLinearizable()
	return &pb.MemberListResponse{Header: c.header(), Members: c.members}, nil
}

func (c *fakeCluster) MemberAdd(_ context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	added := &pb.Member{ID: 0xadded, PeerURLs: r.GetPeerURLs(), IsLearner: r.GetIsLearner()}
	return &pb.MemberAddResponse{Header: c.header(), Member: added, Members: append(c.members, added)}, nil
}

func (c *fakeCluster) MemberPromote(_ context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	return &pb.MemberPromoteResponse{Header: c.header(), Members: c.members}, nil
}

func (c *fakeCluster) MemberRemove(_ context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	if c.leader == 0 {
		c.leader = 1 // elected after the first request
		return nil, rpctypes.ErrGRPCNoLeader
	}
	c.asked = r.GetID()
	return &pb.MemberRemoveResponse{Header: c.header()}, c.refusal
}

// fakeMaintenance answers as its Maintenance service.
type fakeMaintenance struct {
	pb.UnimplementedMaintenanceServer
	*fakeCluster
}

func (c fakeMaintenance) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: c.header(), Leader: c.leader}, nil
}

func (c fakeMaintenance) MoveLeader(_ context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	c.fakeCluster.asked = r.GetTargetID()
	return &pb.MoveLeaderResponse{Header: c.header()}, nil
}

func (c *fakeCluster) open(t *testing.T) string {
	o := &ctltest.Admin{Reports: c.reports}
	return ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) {
		pb.RegisterClusterServer(r, c)
		pb.RegisterMaintenanceServer(r, fakeMaintenance{fakeCluster: c})
	})
}

func TestMemberList_NeedsNoLeaderWithCluster(t *testing.T) {
	c := &fakeCluster{}
	c.members = []*pb.Member{{ID: 1, Name: "one", ClientURLs: []string{"https://127.0.0.1:1"}}}
	code, stdout, stderr := ctltest.Run(t, "endpoint", "status", "--cluster", "--socket", c.open(t))
	if code != cmdline.ExitOK || !strings.HasPrefix(stdout, "https://127.0.0.1:1, 1,") || c.asked != false {
		t.Errorf("exit code %d, %q, %q; asked for agreement: %v", code, stdout, stderr, c.asked)
	}
}

func TestEndpoint_WarnsThatASharedURLReachesAnyMember(t *testing.T) {
	shared, own := []string{"https://" + testprocess.ClosedAddress(t)}, []string{"https://" + testprocess.ClosedAddress(t)}
	c := &fakeCluster{leader: 1, members: []*pb.Member{{ID: 1, ClientURLs: shared}, {ID: 2, ClientURLs: shared}, {ID: 3, ClientURLs: own}}}
	_, _, stderr := ctltest.Run(t, "endpoint", "status", "--cluster", "--socket", c.open(t))
	if strings.Count(stderr, "warning") != 1 || !strings.Contains(stderr, "several members advertise "+shared[0]) {
		t.Error(stderr)
	}
}

// Members without the setting advertise all list 127.0.0.1:2379.
func TestEndpoint_DoesNotWarnOfASharedURLThatItDoesNotDial(t *testing.T) {
	shared := []string{"https://" + testprocess.ClosedAddress(t)}
	c := &fakeCluster{leader: 1, members: []*pb.Member{{ID: 1, ClientURLs: shared}, {ID: 2, ClientURLs: shared}}}
	c.reports = &admin.StatusResponse{Members: []*admin.MemberStatus{{Id: 1}, {Id: 2, Status: &admin.StatusResponse{}}}}
	if code, _, stderr := ctltest.Run(t, "endpoint", "status", "--cluster", "--socket", c.open(t)); code != cmdline.ExitOK || stderr != "" {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

// test/session compares the formats with those of the real etcdctl.
func TestMemberList_InAllFormats(t *testing.T) {
	c := &fakeCluster{members: []*pb.Member{
		{ID: 1, Name: "one", PeerURLs: []string{"https://h:1", "https://h:2"}, ClientURLs: []string{"https://h:3"}},
		{ID: 0xab, PeerURLs: []string{"https://i:1"}, IsLearner: true},
	}}
	socket := c.open(t)
	for form, want := range map[string]string{
		"simple":       "1, started, one, https://h:1,https://h:2, https://h:3, false\nab, unstarted, , https://i:1, , true\n",
		"table":        "│ ab │ unstarted │      │             https://i:1 │              │       true │\n",
		"fields":       "\"ID\" : 171\n\"Name\" : \"\"\n\"PeerURL\" : \"https://i:1\"\n\"IsLearner\" : true\n\n",
		"fields --hex": "\"ID\" : ab\n",
		"json":         `{"ID":171,"peerURLs":["https://i:1"],"isLearner":true}]}`,
		"json --hex":   `{"ID":"ab","peerURLs":["https://i:1"],"isLearner":true}]}`,
		"protobuf":     "https://i:1",
	} {
		code, stdout, stderr := ctltest.Run(t, append(strings.Fields("member list --socket "+socket+" -w"), strings.Fields(form)...)...)
		if code != cmdline.ExitOK || !strings.Contains(stdout, want) {
			t.Errorf("-w %s: exit code %d, %s\n%s\nwant\n%s", form, code, stderr, stdout, want)
		}
	}
	if c.asked != true {
		t.Error("member list asked for no agreement")
	}
	ctltest.Run(t, "member", "list", "--consistency=s", "--socket", socket)
	if c.asked != false {
		t.Error("member list --consistency=s asked for agreement")
	}
}

func TestMemberAdd_NamesTheInviteCommand(t *testing.T) {
	c := &fakeCluster{members: []*pb.Member{{ID: 1, Name: "one", PeerURLs: []string{"https://h:1"}}}}
	socket := c.open(t)
	code, stdout, stderr := ctltest.Run(t, "member", "add", "two", "--learner", "--peer-urls=https://i:1,https://j:1", "--socket", socket)
	want := `Member            added added as learner to cluster               c1

ETCD_NAME="two"
ETCD_INITIAL_CLUSTER="one=https://h:1,two=https://i:1,two=https://j:1"
ETCD_INITIAL_ADVERTISE_PEER_URLS="https://i:1,https://j:1"
ETCD_INITIAL_CLUSTER_STATE="existing"
`
	if code != cmdline.ExitOK || stdout != want {
		t.Errorf("exit code %d, got\n%s\nwant\n%s", code, stdout, want)
	}
	if want := "cleatctl: to let the machine join, run cleatctl invite --member added on a member\n"; stderr != want {
		t.Errorf("stderr is %q, want %q", stderr, want)
	}
	if _, stdout, stderr := ctltest.Run(t, "member", "promote", "a2", "--socket", socket); stdout != "Member               a2 promoted in cluster               c1\n" {
		t.Errorf("promote: %q, %q", stdout, stderr)
	}
	_, _, stderr = ctltest.Run(t, "member", "remove", "a2", "--socket", socket)
	if want := "cleatctl: remove member a2: etcdserver: no leader: "; !strings.HasPrefix(stderr, want) {
		t.Errorf("remove: %q, want %q…", stderr, want)
	}
}

func TestMoveLeader_AsksTheLeader(t *testing.T) {
	follower, leader := &fakeCluster{leader: 2}, &fakeCluster{leader: 1}
	both := "--endpoints=unix://" + follower.open(t) + ",unix://" + leader.open(t)
	_, stdout, stderr := ctltest.Run(t, "move-leader", "a2", both)
	if stdout != "Leadership transferred from 1 to a2\n" || follower.asked != nil || leader.asked != uint64(0xa2) {
		t.Errorf("%q, %q; asked the follower for %v, the leader for %v", stdout, stderr, follower.asked, leader.asked)
	}
	follower = &fakeCluster{leader: 2}
	if _, stdout, stderr := ctltest.Run(t, "move-leader", "a2", "--socket", follower.open(t)); stdout != "Leadership transferred from 2 to a2\n" {
		t.Errorf("at a follower alone: %q, %q", stdout, stderr)
	}
	nobody := &fakeCluster{}
	if code, _, stderr := ctltest.Run(t, "move-leader", "a2", "--socket", nobody.open(t)); code != cmdline.ExitFailed || !strings.Contains(stderr, "knows a leader") {
		t.Errorf("without a leader: exit code %d, %q", code, stderr)
	}
}

func TestMemberRemove_NamesTheHolderOfTheTurn(t *testing.T) {
	for holder, want := range map[uint64]string{0: "too few members are connected", 2: "two (2) has the turn", 3: "too few members are connected"} {
		c := &fakeCluster{leader: 1, reports: threeMembers(), refusal: rpctypes.ErrGRPCUnhealthy}
		c.reports.Turn = &admin.Turn{Member: holder}
		code, _, stderr := ctltest.Run(t, "member", "remove", "3", "--socket", c.open(t))
		if code == cmdline.ExitOK || !strings.Contains(stderr, want) || strings.Count(stderr, "too few") != 1 {
			t.Errorf("holder %d: exit code %d: %s", holder, code, stderr)
		}
	}
}
