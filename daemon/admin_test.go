// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// memberStatus returns the status of a member, and the statuses that it reports
// of all members, by name.
func (m *testMember) memberStatus(metrics ...string) (*admin.StatusResponse, map[string]*admin.MemberStatus) {
	m.t.Helper()
	response, err := m.adminClient().Status(testContext(m.t), &admin.StatusRequest{Members: true, Metrics: metrics})
	if err != nil {
		m.t.Fatal(err)
	}
	found := map[string]*admin.MemberStatus{}
	for _, member := range response.Members {
		found[member.Name] = member
	}
	return response, found
}

func TestStatus_OfAllMembersFromEach(t *testing.T) {
	members := startThree(t)
	if _, err := members[0].client.MemberAddAsLearner(testContext(t), []string{"https://later:2380"}); err != nil {
		t.Fatal(err)
	}
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 5}
	if _, err := clientv3.RetryMaintenanceClient(members[0].client, members[0].grpcConn()).Alarm(testContext(t), alarm); err != nil {
		t.Fatal(err)
	}
	for _, l := range members {
		if err := l.member().consensus.node.AwaitReadIndex(testContext(t)); err != nil {
			t.Fatal(err)
		}
		own, all := l.memberStatus("etcd_server_has_leader", "there_is_none")
		if own.Name != l.d.process.Config().Name || len(all) != 4 || len(own.Alarms) != 1 || own.Alarms[0].Type != "NOSPACE" || own.Alarms[0].Member != 5 {
			t.Fatalf("%s reports %v", l.d.process.Config().Name, own)
		}
		if late := all[""]; late == nil || !late.Announced || !late.Learner || late.Status != nil || late.Unreached == "" {
			t.Errorf("%s reports about the added member %v", own.Name, late)
		}
		for _, other := range members {
			m := all[other.d.process.Config().Name]
			s := m.GetStatus()
			if s.GetMemberId() != m.GetId() || s.GetName() != m.GetName() || s.GetRaft().GetLeader() != own.Raft.Leader || len(s.GetCertificates()) != 3 || len(s.GetMembers()) != 0 {
				t.Errorf("%[2]s reports about %[1]s %[3]v", other.d.process.Config().Name, own.Name, m)
			}
			if other != l && (m.Ahead.AsDuration().Abs() > m.RoundTrip.AsDuration() || m.RoundTrip.AsDuration() <= 0) {
				t.Errorf("one machine's clock differs from itself by %v within %v", m.Ahead.AsDuration(), m.RoundTrip.AsDuration())
			}
			leads := new(dto.MetricFamily)
			if len(s.GetMetrics()) != 1 || proto.Unmarshal(s.Metrics[0], leads) != nil || leads.GetMetric()[0].GetGauge().GetValue() != 1 {
				t.Errorf("of %s %s has %d metrics, %v", other.d.process.Config().Name, own.Name, len(s.GetMetrics()), leads)
			}
		}
	}
}

// Two of three members are stopped, so that there is no leader.
func TestStatus_OfAStoppedMember(t *testing.T) {
	members := startThree(t)
	for _, l := range members[1:] {
		if err := l.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
	eventuallyTold(t, members[0], func(own *admin.StatusResponse, all map[string]*admin.MemberStatus) error {
		for _, name := range []string{"two", "three"} {
			if m := all[name]; m.GetStatus() != nil || m.GetUnreached() == "" {
				return fmt.Errorf("of %s: %v", name, m)
			}
		}
		if all["one"].GetStatus() == nil || own.Raft.Leader != 0 {
			return fmt.Errorf("of itself: %v", own)
		}
		return nil
	})
}

func eventuallyTold(t *testing.T, m *testMember, check func(*admin.StatusResponse, map[string]*admin.MemberStatus) error) {
	t.Helper()
	deadline := time.Now().Add(testTimeout)
	for {
		err := check(m.memberStatus())
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// audited returns the member's audit log.
func (m *testMember) audited() (all []*admin.AuditEvent, err error) {
	stream, err := m.adminClient().Audit(testContext(m.t), &admin.AuditRequest{})
	for err == nil {
		var r *admin.AuditResponse
		r, err = stream.Recv()
		if err == nil {
			all = append(all, r.Events...)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return all, err
}

func TestAudit_SameOnEveryMember(t *testing.T) {
	members := startThree(t)
	alice := members[1].issue()
	members[1].revoke(serialOf(alice))
	members[0].checkRefusedAsRevoked(alice)
	want := []string{"issue at one", "invite at one", "join at one", "join at one", "issue at two", "revoke at two", "refuse at one"}
	names := map[uint64]string{}
	for _, m := range members {
		names[m.d.process.Dir.MemberID()] = m.d.process.Config().Name
	}
	for _, m := range members {
		m.awaitStatus(func(*admin.StatusResponse) error {
			events, err := m.audited()
			if err != nil {
				return err
			}
			var got []string
			for _, e := range events {
				if names[e.Member] != "" {
					got = append(got, e.Act+" at "+names[e.Member])
				}
			}
			if fmt.Sprint(got) != fmt.Sprint(want) {
				return fmt.Errorf("%s returns %q, want %q", m.d.process.Config().Name, got, want)
			}
			return nil
		})
	}
}

func TestAudit_Follow(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	ctx := testContext(t)
	stream, err := m.adminClient().Audit(ctx, &admin.AuditRequest{Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	await := func(serial string) {
		t.Helper()
		for {
			r, err := stream.Recv()
			if err != nil {
				t.Fatalf("%v, after %q", err, got)
			}
			for _, e := range r.Events {
				got = append(got, e.Serial)
				if e.Serial == serial {
					return
				}
			}
		}
	}
	for range 3 {
		await(serialOf(m.issue()))
	}
	seen := map[string]bool{}
	for _, serial := range got {
		if seen[serial] {
			t.Errorf("%s was sent twice: %q", serial, got)
		}
		seen[serial] = true
	}
}
