// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// Learners of etcd and cleat differ in what they serve, but not in when they can be
// promoted.
func TestLearner(t *testing.T) {
	t.Parallel()
	cs := startClusters(t)
	for _, c := range []*cluster{cs.etcd, cs.cleat} {
		c.register(c.addMember(c, true)).learner = true
	}
	for listener, name := range []string{"socket", "mtls"} {
		t.Run(name, func(t *testing.T) { cs.compareAt(t, clusterSize, listener, cs.askLearner) })
	}
	for _, at := range memberRoles {
		t.Run(at.name, func(t *testing.T) { cs.compare(t, at, cs.changeLearner) })
	}
	t.Run("promoted", func(t *testing.T) { cs.compare(t, memberRoles[1], cs.promoteLearner) })
	t.Run("after the promotion", func(t *testing.T) {
		cs.compareAt(t, clusterSize, overTLS, func(s *server) { s.send(put("a", "1"), allKeys()) })
	})
}

// compareAt is compare at a fixed member.
func (cs *clusters) compareAt(t *testing.T, at, listener int, run func(*server)) {
	t.Helper()
	cs.compare(t, memberRole{pick: func(int) int { return at }, listener: listener}, run)
}

// askLearner sends requests of every kind to a learner.
func (cs *clusters) askLearner(s *server) {
	serializable := get("a", "")
	serializable.Serializable = true
	s.send(serializable, &pb.RangeRequest{Serializable: true})
	s.recordErrors(&pb.StatusRequest{})
	s.record("status", fmt.Sprint(s.awaitApplied(s.Context()).IsLearner))
	s.recordSnapshotEnd()
	s.expectDifference("requests to a learner", func() {
		if s.sendOne(put("a", "1")) == nil { // keep the histories equal
			if _, err := call(s.Context(), s.cluster.members[0].control.conn, put("a", "1")); err != nil {
				s.Fatal(err)
			}
		}
		s.sendStream(serializable)
		s.send(txnThen(op(serializable)), get("a", ""), put("", ""), get("", ""), del("none", ""), txnThen(opDelete("none", "")),
			&pb.LeaseGrantRequest{ID: 7, TTL: 100}, &pb.LeaseTimeToLiveRequest{ID: 7}, &pb.LeaseLeasesRequest{}, &pb.CompactionRequest{Revision: 999_999},
			&pb.HashKVRequest{Revision: 1}, &pb.AuthStatusRequest{}, &pb.AuthUserListRequest{}, &pb.AuthRoleAddRequest{Name: "r"}, addUser("u", "u"))
		s.recordErrors(&pb.MemberListRequest{}, &pb.MemberListRequest{Linearizable: true}, &pb.DefragmentRequest{}, &pb.HashRequest{}, &pb.AlarmRequest{})
		s.keepAliveOnce(7)
		s.createWatch(&pb.WatchCreateRequest{Key: []byte("a")})
		s.sendRecipe(&recipe.LeaderRequest{Name: []byte("e")})
		s.post("/v3/kv/range", `{"key":"@a"}`)
	})
	for _, path := range []string{
		"/health", "/health?serializable=true", "/livez?verbose", "/readyz", "/readyz?verbose", "/readyz/non_learner", "/readyz/serializable_read", "/readyz/linearizable_read", "/readyz?exclude=non_learner",
	} {
		s.fetch("GET", path, "")
	}
}

// recordSnapshotEnd requests a snapshot and records how the stream ended.
func (s *server) recordSnapshotEnd() {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.withToken(s.Context()), timeout)
	defer cancel()
	stream, err := pb.NewMaintenanceClient(s.conn).Snapshot(ctx, &pb.SnapshotRequest{})
	if err != nil {
		s.Fatal(err)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	s.record("end of the snapshot", errorText(err))
}

// changeLearner sends the other members requests about the learner.
func (cs *clusters) changeLearner(s *server) {
	c := s.cluster
	learner, voter := c.members[clusterSize], c.members[0]
	s.recordMembers(c)
	s.recordErrors(&pb.MoveLeaderRequest{TargetID: learner.id})
	s.transcript[len(s.transcript)-1].step = "move leadership to a learner"
	s.sendAs("promote a voter", &pb.MemberPromoteRequest{ID: voter.id})
	s.expectDifference("a second learner", func() {
		r := s.sendAs("add a second learner", &pb.MemberAddRequest{PeerURLs: []string{closedURL(s, "127.0.0.1", 1)}, IsLearner: true})
		if added, ok := r.(*pb.MemberAddResponse); ok {
			if _, err := call(s.Context(), s.conn, &pb.MemberRemoveRequest{ID: added.Member.ID}); err != nil {
				s.Fatal(err)
			}
		}
	})
	s.sendAs("add a voter with the learner's URL", &pb.MemberAddRequest{PeerURLs: c.peerURLs(s, learner.id)})
}

// promoteLearner promotes the learner and adds another one that never starts.
func (cs *clusters) promoteLearner(s *server) {
	c := s.cluster
	learner := c.members[clusterSize]
	testprocess.Eventually(s, "the learner has caught up", func() error {
		_, err := call(s.Context(), s.conn, &pb.MemberPromoteRequest{ID: learner.id})
		return err
	})
	c.members[clusterSize].learner = false
	s.recordMembers(c)
	s.sendAs("promote it again", &pb.MemberPromoteRequest{ID: learner.id})
	r := s.sendAs("add another learner", &pb.MemberAddRequest{PeerURLs: []string{closedURL(s, "127.0.0.1", 1)}, IsLearner: true})
	added, _ := r.(*pb.MemberAddResponse)
	id := added.GetMember().GetID()
	s.sendAs("promote a member that has not started", &pb.MemberPromoteRequest{ID: id})
	s.recordMembers(c)
	s.sendAs("remove a member that has not started", &pb.MemberRemoveRequest{ID: id})
	s.recordMembers(c)
}

// sendAs sends a membership request and records only its error, as a step whose name
// has no member IDs.
func (s *server) sendAs(step string, r proto.Message) proto.Message {
	s.Helper()
	s.cluster.awaitReconfiguration(s)
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	response, err := call(s.withToken(ctx), s.conn, r)
	s.record(step, errorText(err))
	if err != nil {
		return nil
	}
	return response
}
