// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// recordMembers records the member list, with running members by name and others by
// URL.
func (s *server) recordMembers(c *cluster) {
	s.Helper()
	for _, linearizable := range []bool{true, false} {
		s.record(fmt.Sprint("list members, linearizable ", linearizable), s.describeMembers(c, linearizable))
	}
}

func (s *server) describeMembers(c *cluster, linearizable bool) string {
	s.Helper()
	r := s.listMembers(linearizable)
	var all []string
	for _, m := range r.Members {
		index := slices.IndexFunc(c.members, func(known *member) bool { return known.id == m.ID })
		if index < 0 {
			all = append(all, fmt.Sprintf("not started at %q, client URLs %d, learner %v", m.PeerURLs, len(m.ClientURLs), m.IsLearner))
			continue
		}
		all = append(all, fmt.Sprintf("running, name %v, peer URLs %d, client URLs %d, learner %v, down %v",
			m.Name == fmt.Sprint("m", index), len(m.PeerURLs), len(m.ClientURLs), m.IsLearner, c.members[index].down))
	}
	slices.Sort(all)
	return fmt.Sprintf("revision %d, term %v, cluster %v: %s",
		r.Header.Revision, r.Header.RaftTerm != 0, r.Header.ClusterId == c.id, strings.Join(all, "; "))
}

func (s *server) listMembers(linearizable bool) *pb.MemberListResponse {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	r, err := pb.NewClusterClient(s.conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: linearizable})
	if err != nil {
		s.Fatalf("%s: list members: %v", s.name, err)
	}
	slices.SortFunc(r.Members, func(a, b *pb.Member) int { return cmp.Compare(a.Name, b.Name) })
	return r
}

// peerURLs returns the peer URLs of a member as the others know them.
func (c *cluster) peerURLs(s *server, id uint64) []string {
	c.Helper()
	for _, m := range s.listMembers(true).Members {
		if m.ID == id {
			return m.PeerURLs
		}
	}
	c.Fatalf("%s: member %x is not listed", c.name, id)
	return nil
}

func TestClusterMembership(t *testing.T) {
	t.Parallel()
	cs := startClusters(t)
	cs.awaitMemberAdd(t)
	for _, at := range memberRoles {
		t.Run("additions at a "+at.name, func(t *testing.T) { cs.compare(t, at, cs.addMembers) })
		t.Run("leadership at a "+at.name, func(t *testing.T) { cs.compare(t, at, cs.moveLeadership) })
	}
	t.Run("headers", func(t *testing.T) { cs.compare(t, memberRoles[1], cs.responseHeaders) })
	t.Run("removals", func(t *testing.T) { cs.removeMembers(t) })
}

// awaitMemberAdd waits until each member of etcd accepts new ones, which it does when
// the others have been connected to it for five seconds.
func (cs *clusters) awaitMemberAdd(t *testing.T) {
	t.Helper()
	for _, c := range []*cluster{cs.etcd, cs.cleat} {
		for i, m := range c.members {
			var r proto.Message
			testprocess.Eventually(t, "etcd accepts new members", func() (err error) {
				r, err = call(t.Context(), m.control.conn, &pb.MemberAddRequest{PeerURLs: []string{closedURL(t, "127.0.0.1", 9+i)}, IsLearner: true})
				return err
			})
			c.awaitReconfiguration(t)
			if _, err := call(t.Context(), m.control.conn, &pb.MemberRemoveRequest{ID: r.(*pb.MemberAddResponse).Member.ID}); err != nil {
				t.Fatal(err)
			}
			c.awaitReconfiguration(t)
		}
	}
}

// awaitReconfiguration waits until etcd accepts the next membership change. Its leader
// drops one without a response until its raft loop has finished the previous one, which
// can be later than a follower's response. An entry that the leader commits afterwards
// shows that it has, and a list of alarms is an entry that changes nothing.
func (c *cluster) awaitReconfiguration(t testing.TB) {
	t.Helper()
	if c.name != etcdPlaintext.name {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if _, err := call(ctx, c.members[c.leader()].control.conn, &pb.AlarmRequest{}); err != nil {
		t.Fatalf("%s: list alarms: %v", c.name, err)
	}
	c.leader() // etcd gives another reason for not promoting a voter that is an entry behind
}

// addMembers adds members that never start, sends good and malformed requests about
// them, and removes them.
func (cs *clusters) addMembers(s *server) {
	c := s.cluster
	s.recordMembers(c)
	for _, m := range c.members {
		for _, learner := range []bool{true, false} {
			s.sendAs(fmt.Sprint("add the URL of a running member, learner ", learner), &pb.MemberAddRequest{PeerURLs: c.peerURLs(s, m.id), IsLearner: learner})
		}
	}
	s.sendAs("add a malformed URL", &pb.MemberAddRequest{PeerURLs: []string{"x"}})
	for i, learner := range []bool{true, false} {
		// etcd derives the ID from the URLs and the second, so the URLs differ in
		// each run.
		urls := []string{closedURL(s, "127.0.0.1", 1000+10*int(c.baseRevision)+i), closedURL(s, "localhost", 1)}
		added, _ := s.sendAs(fmt.Sprint("add one, learner ", learner), &pb.MemberAddRequest{PeerURLs: urls, IsLearner: learner}).(*pb.MemberAddResponse)
		id := added.GetMember().GetID()
		s.recordMembers(c)
		s.sendAs("add it again", &pb.MemberAddRequest{PeerURLs: urls[:1], IsLearner: learner})
		s.sendAs("promote it", &pb.MemberPromoteRequest{ID: id})
		s.sendAs("update it", &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{closedURL(s, "127.0.0.1", 2), closedURL(s, "localhost", 2)}})
		s.sendAs("update it to the URL of a running member", &pb.MemberUpdateRequest{ID: id, PeerURLs: c.peerURLs(s, c.members[2].id)})
		s.recordMembers(c)
		if learner { // etcd would wait for the response of a voter
			s.sendAs("transfer the leadership to it", &pb.MoveLeaderRequest{TargetID: id})
		}
		s.sendAs("remove it", &pb.MemberRemoveRequest{ID: id})
		s.sendAs("remove it again", &pb.MemberRemoveRequest{ID: id})
		s.sendAs("update it after the removal", &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{closedURL(s, "127.0.0.1", 2)}})
		s.sendAs("promote it after the removal", &pb.MemberPromoteRequest{ID: id})
		s.recordMembers(c)
	}
	for _, m := range c.members {
		s.sendAs("promote a voter", &pb.MemberPromoteRequest{ID: m.id})
		s.sendAs("update a voter to its own URL", &pb.MemberUpdateRequest{ID: m.id, PeerURLs: c.peerURLs(s, m.id)})
	}
	s.sendAs("remove an unknown member", &pb.MemberRemoveRequest{ID: unknownID})
	s.sendAs("promote an unknown member", &pb.MemberPromoteRequest{ID: unknownID})
	s.sendAs("update an unknown member", &pb.MemberUpdateRequest{ID: unknownID, PeerURLs: []string{closedURL(s, "127.0.0.1", 3)}})
	s.sendAs("remove the member with ID 0", &pb.MemberRemoveRequest{})
	s.recordMembers(c)
}

// moveLeadership transfers the leadership to another member.
func (cs *clusters) moveLeadership(s *server) {
	c := s.cluster
	leader := c.leader()
	s.send(&pb.MoveLeaderRequest{TargetID: unknownID}, &pb.MoveLeaderRequest{})
	s.sendAs("transfer to the leader", &pb.MoveLeaderRequest{TargetID: c.members[leader].id})
	s.post("/v3/maintenance/transfer-leadership", `{"targetID":"7"}`, `{}`)
	next := (leader + 2) % clusterSize
	s.sendAs("transfer to a follower", &pb.MoveLeaderRequest{TargetID: c.members[next].id})
	s.record("the follower leads", fmt.Sprint(c.leader() == next))
	s.send(put("a", "1"), allKeys())
	for i, m := range c.members {
		status := m.control.awaitApplied(s.Context())
		s.record(fmt.Sprint("leader according to member ", i), fmt.Sprint(status.Leader == c.members[c.leader()].id))
	}
}

// responseHeaders compares the header's cluster, member, term and revision at every
// member.
func (cs *clusters) responseHeaders(s *server) {
	c := s.cluster
	var first *pb.ResponseHeader
	for i := range c.members {
		s.send(put("a", fmt.Sprint(i)))
		for _, r := range []proto.Message{get("a", ""), &pb.StatusRequest{}, &pb.MemberListRequest{Linearizable: true}, &pb.LeaseLeasesRequest{}, &pb.AuthStatusRequest{}, &pb.AlarmRequest{}} {
			// The first request is linearizable, so the member has caught up for the
			// others.
			response, err := call(s.Context(), c.members[i].control.conn, r)
			if err != nil {
				s.Fatal(err)
			}
			h := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader()
			if first == nil {
				first = h
			}
			s.record(fmt.Sprintf("member %d answers %s", i, describe(r)), fmt.Sprint(
				h.ClusterId == first.ClusterId, h.MemberId == c.members[i].id, h.RaftTerm == first.RaftTerm, h.Revision))
		}
	}
}

// removeMembers removes two of three members, one of which was killed before. A
// removal that would cost the quorum is refused.
func (cs *clusters) removeMembers(t *testing.T) {
	var transcripts [2][]entry
	for i, c := range []*cluster{cs.etcd, cs.cleat} {
		leader := c.leader()
		lost, other := c.members[(leader+1)%clusterSize], c.members[(leader+2)%clusterSize]
		s, follower := c.connect(t, leader, overSocket), c.connect(t, (leader+2)%clusterSize, overTLS)
		c.kill(lost)
		if c == cs.etcd {
			s.awaitPeers(1)
			follower.awaitPeers(1)
		}
		for _, at := range []*server{s, follower} {
			at.sendAs("remove the follower of two remaining members", &pb.MemberRemoveRequest{ID: other.id})
			at.sendAs("remove the leader of two remaining members", &pb.MemberRemoveRequest{ID: c.members[leader].id})
			at.send(put("a", "1"))
		}
		follower.sendAs("remove the killed member", &pb.MemberRemoveRequest{ID: lost.id})
		follower.sendAs("remove it again", &pb.MemberRemoveRequest{ID: lost.id})
		follower.sendAs("update it", &pb.MemberUpdateRequest{ID: lost.id, PeerURLs: []string{closedURL(t, "127.0.0.1", 3)}})
		follower.sendAs("promote it", &pb.MemberPromoteRequest{ID: lost.id})
		for _, at := range []*server{s, follower} {
			at.recordMembers(c)
			at.send(put("a", "2"), allKeys())
		}
		other.down = true
		s.sendAs("remove a running follower", &pb.MemberRemoveRequest{ID: other.id})
		s.recordMembers(c)
		s.send(put("a", "3"), allKeys())
		s.sendAs("remove the last member", &pb.MemberRemoveRequest{ID: c.members[leader].id})
		s.sendAs("transfer the leadership to a removed member", &pb.MoveLeaderRequest{TargetID: other.id})
		s.recordMembers(c)
		transcripts[i] = append(s.transcript, follower.transcript...)
	}
	compareTranscripts(t, transcripts[1], transcripts[0])
}

var connected = regexp.MustCompile(`(?m)^etcd_network_active_peers\{.*\} 1$`)

// awaitPeers waits until etcd has noticed how many other members are connected. It
// checks removals against that number; cleat asks the members at the time of the
// request.
func (s *server) awaitPeers(remaining int) {
	s.Helper()
	testprocess.Eventually(s, "etcd notices missing members", func() error {
		response := s.httpRequest("GET", "/metrics", "")
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		if n := len(connected.FindAll(text, -1)); err == nil && n != remaining {
			err = fmt.Errorf("%d peers are connected", n)
		}
		return err
	})
}

// joinableVariants are members with addresses for others to join.
func joinableVariants() []variant {
	var variants []variant
	for _, d := range []variant{cleatSocket, cleatTLS} {
		variants = append(variants, variant{d.name, func(t testing.TB, flags ...string) endpoint {
			return d.start(t, append(flags, "--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0", "--advertise=127.0.0.1")...)
		}})
	}
	return variants
}

// memberClient sends requests to the Cluster service and records them without member
// IDs.
type memberClient struct {
	*server
	pb.ClusterClient
	ctx  context.Context
	self *pb.Member
}

const unknownID = 7

// TestMembers uses a cluster of one member. The members that it adds never start.
func TestMembers(t *testing.T) {
	compareWithEtcd(t, joinableVariants(), func(s *server) {
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		c := &memberClient{s, pb.NewClusterClient(s.conn), ctx, nil}
		c.list(true)
		c.list(false)
		c.malformedURLs()
		learner := c.addLearner()
		c.unknownMembers(learner)
		c.updates(learner)
		c.add("a voter", false, closedURL(s, "127.0.0.1", 9)) // the last: etcd waits for it from now on
	})
}

// list records the fields of the only member.
func (c *memberClient) list(linearizable bool) {
	c.Helper()
	step := fmt.Sprintf("list, linearizable %v", linearizable)
	r, err := c.MemberList(c.ctx, &pb.MemberListRequest{Linearizable: linearizable})
	if err != nil || len(r.Members) != 1 {
		c.Fatalf("%s: %s: %v, %v", c.name, step, r, err)
	}
	c.self = r.Members[0]
	c.record(step, fmt.Sprintf("id %v, name %v, peer URLs %d, client URLs %d, learner %v, revision %d, term %v, cluster %v",
		c.self.ID == r.Header.MemberId, c.self.Name != "", len(c.self.PeerURLs), len(c.self.ClientURLs), c.self.IsLearner,
		r.Header.Revision, r.Header.RaftTerm != 0, r.Header.ClusterId != 0))
}

// add records an addition and returns the new member, or nil.
func (c *memberClient) add(what string, learner bool, urls ...string) *pb.Member {
	c.Helper()
	r, err := c.MemberAdd(c.ctx, &pb.MemberAddRequest{PeerURLs: urls, IsLearner: learner})
	step := fmt.Sprintf("add %s, learner %v, %q", what, learner, urls)
	if err != nil {
		c.record(step, errorText(err))
		return nil
	}
	c.record(step, fmt.Sprintf("%s; id %v; all: %s", describeMember(r.Member), r.Member.ID != 0, c.describeAll(r.Members)))
	return r.Member
}

// recordChange records the response to another change.
func (c *memberClient) recordChange(step string, members []*pb.Member, err error) {
	c.Helper()
	if err != nil {
		c.record(step, errorText(err))
		return
	}
	c.record(step, c.describeAll(members))
}

func (c *memberClient) remove(what string, id uint64) {
	r, err := c.MemberRemove(c.ctx, &pb.MemberRemoveRequest{ID: id})
	c.recordChange("remove "+what, r.GetMembers(), err)
}

func (c *memberClient) update(what string, id uint64, urls ...string) {
	r, err := c.MemberUpdate(c.ctx, &pb.MemberUpdateRequest{ID: id, PeerURLs: urls})
	c.recordChange(fmt.Sprintf("update %s, %q", what, urls), r.GetMembers(), err)
}

func (c *memberClient) promote(what string, id uint64) {
	r, err := c.MemberPromote(c.ctx, &pb.MemberPromoteRequest{ID: id})
	c.recordChange("promote "+what, r.GetMembers(), err)
}

// describeMember describes a member that has not started, without its ID.
func describeMember(m *pb.Member) string {
	return fmt.Sprintf("%q %q %q learner %v", m.Name, m.PeerURLs, m.ClientURLs, m.IsLearner)
}

// describeAll describes all members. Of the running one it says only that it is
// listed.
func (c *memberClient) describeAll(members []*pb.Member) string {
	var all, own []string
	for _, m := range members {
		if m.ID == c.self.ID {
			own = append(own, "itself")
			continue
		}
		all = append(all, describeMember(m))
	}
	return strings.Join(append(own, all...), ", ")
}

func (c *memberClient) malformedURLs() {
	for _, urls := range [][]string{
		nil, {""}, {"x"}, {"127.0.0.1:1"}, {"https://127.0.0.1"}, {"https://127.0.0.1:1/path"}, {"ftp://127.0.0.1:1"},
		{closedURL(c, "127.0.0.1", 1), "x"}, {"https://[::1:1"},
	} {
		c.add("a malformed URL", true, urls...)
	}
	c.expectDifference("plaintext peer URL", func() {
		if m := c.add("a plaintext URL", true, strings.Replace(closedURL(c, "127.0.0.1", 1), "https", "http", 1)); m != nil {
			if _, err := c.MemberRemove(c.ctx, &pb.MemberRemoveRequest{ID: m.ID}); err != nil {
				c.Fatal(err)
			}
		}
	})
}

// addLearner adds a learner, and tries others that must be refused.
func (c *memberClient) addLearner() *pb.Member {
	own := c.self.PeerURLs[0]
	for _, learner := range []bool{true, false} {
		_, err := c.MemberAdd(c.ctx, &pb.MemberAddRequest{PeerURLs: []string{own}, IsLearner: learner})
		c.record(fmt.Sprintf("add the URL of a running member, learner %v", learner), errorText(err))
	}
	learner := c.add("a learner", true, closedURL(c, "127.0.0.1", 1), closedURL(c, "localhost", 1))
	if learner == nil {
		c.Fatalf("%s: the learner was refused", c.name)
	}
	c.add("the learner's URL again", true, closedURL(c, "127.0.0.1", 1))
	c.add("the learner's other URL again", false, closedURL(c, "localhost", 1))
	return learner
}

func (c *memberClient) unknownMembers(learner *pb.Member) {
	c.remove("an unknown member", unknownID)
	c.update("an unknown member", unknownID, closedURL(c, "127.0.0.1", 3))
	c.promote("an unknown member", unknownID)
	c.promote("a voter", c.self.ID)
	c.promote("a member that has not started", learner.ID)
	c.remove("the only voter", c.self.ID)
}

func (c *memberClient) updates(learner *pb.Member) {
	c.update("a learner", learner.ID, closedURL(c, "127.0.0.1", 4))
	c.update("a learner, to its own URL", learner.ID, closedURL(c, "127.0.0.1", 4))
	_, err := c.MemberUpdate(c.ctx, &pb.MemberUpdateRequest{ID: learner.ID, PeerURLs: c.self.PeerURLs})
	c.record("update a learner, to the URL of a running member", errorText(err))
	c.remove("a learner", learner.ID)
	c.remove("a removed member", learner.ID)
	c.update("a removed member", learner.ID, closedURL(c, "127.0.0.1", 5))
	c.promote("a removed member", learner.ID)
	// Another member etcd would dial at this URL, and crash.
	c.expectDifference("malformed peer URL in an update", func() { c.update("itself", c.self.ID, "x") })
}
