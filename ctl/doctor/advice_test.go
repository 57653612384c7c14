// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"regexp"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
)

// healthyCluster is a cluster of three without problems.
func healthyCluster() *admin.StatusResponse {
	one := func(id uint64) *admin.StatusResponse {
		return &admin.StatusResponse{
			Version: "1.2.3", MemberId: id, Name: "one", Raft: &admin.Raft{Leader: 1, Term: 4},
			Space: &admin.Space{Ok: true, Free: 5e9, Reserve: 1e9},
		}
	}
	s := one(1)
	for i, name := range []string{"one", "two", "three"} {
		id := uint64(i + 1)
		s.Members = append(s.Members, &admin.MemberStatus{Id: id, Name: name, Status: one(id)})
	}
	return s
}

// wantFinding fails unless there is exactly one finding and it matches, or none for "".
func wantFinding(t *testing.T, name string, got Findings, pattern string) {
	t.Helper()
	if pattern == "" && len(got) == 0 {
		return
	}
	if pattern == "" || len(got) != 1 ||
		!regexp.MustCompile(pattern).MatchString(string(got[0].Grade)+" "+got[0].String()) {
		t.Errorf("%s: got %v, want %q", name, got, pattern)
	}
}

func TestAdvise_RelaysFindingsAndAddsWhatShowsBetweenMembers(t *testing.T) {
	problem := []*admin.Notice{{Code: "new", Check: "new", What: "it is broken", Advice: "fix it", Fault: true}}
	for name, c := range map[string]struct {
		spoil func(s *admin.StatusResponse, third *admin.MemberStatus)
		want  string
	}{
		"no problems": {func(*admin.StatusResponse, *admin.MemberStatus) {}, ""},
		"a finding of the table": {
			func(s *admin.StatusResponse, _ *admin.MemberStatus) { s.Superseded = "it was recovered" },
			"^fault .*it was recovered"},
		"a notice": {
			func(_ *admin.StatusResponse, m *admin.MemberStatus) { m.Status.Notices = problem },
			`^fault three \(3\) reports: it is broken: fix it$`},
		"no leader": {
			func(s *admin.StatusResponse, _ *admin.MemberStatus) { s.Raft.Leader = 0 },
			"^fault the cluster has no leader, so writes and linearizable reads wait: wait for the election"},
		"an unreachable member": {
			func(_ *admin.StatusResponse, m *admin.MemberStatus) { m.Status, m.Unreached = nil, "refused" },
			`^fault three \(3\) is unreachable from this member \(refused\): on its machine, check systemctl status`},
		"a member that has not joined": {
			func(s *admin.StatusResponse, _ *admin.MemberStatus) {
				s.Members = append(s.Members, &admin.MemberStatus{Id: 4, Name: "four", Announced: true})
			},
			"^warning four .* was added but has not joined yet: run the command that cleatctl invite --member 4"},
		"another version": {
			func(_ *admin.StatusResponse, m *admin.MemberStatus) { m.Status.Version = "1.3.0" },
			"^warning the members run different versions: 1.2.3 on one, two; 1.3.0 on three: upgrade"},
		"another number of voters": {
			func(_ *admin.StatusResponse, m *admin.MemberStatus) { m.Status.Voters = 3 },
			"^warning the setting voters differs: 0 on one, two; 3 on three: make"},
		"a wrong clock": {
			func(_ *admin.StatusResponse, m *admin.MemberStatus) { m.Ahead = durationpb.New(-90 * time.Second) },
			"^warning the clock of three .* differs by 1m30s from this machine's: synchronize both clocks"},
		"a slow connection": {func(_ *admin.StatusResponse, m *admin.MemberStatus) {
			m.Ahead, m.RoundTrip = durationpb.New(-2*time.Second), durationpb.New(2*time.Second)
		}, ""},
	} {
		s := healthyCluster()
		c.spoil(s, s.Members[2])
		wantFinding(t, name, Advise(s, time.Now()), c.want)
	}
}
