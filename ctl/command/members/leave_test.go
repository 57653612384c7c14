// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestMemberLeave_RemovesItsOwnMember(t *testing.T) {
	c := new(fakeCluster) // without a leader at first
	code, stdout, stderr := ctltest.Run(t, "member", "leave", "--socket", c.open(t))
	if code != cmdline.ExitOK || c.asked != uint64(1) || !strings.Contains(stdout, "removed from cluster") {
		t.Errorf("exit code %d, %q, %q; removed %v, want 1", code, stdout, stderr, c.asked)
	}
}

func TestMemberLeave_DoesNotHoldAMachineWithoutACluster(t *testing.T) {
	waiting := &admin.Notice{Check: "cluster", What: "this machine has no cluster"}
	c := &fakeCluster{reports: &admin.StatusResponse{Waiting: waiting}}
	socket := c.open(t)
	if code, _, stderr := ctltest.Run(t, "member", "leave", "--scaled-down", "--socket", socket); code != cmdline.ExitOK {
		t.Errorf("in a pod: exit code %d, %q", code, stderr)
	}
	code, _, stderr := ctltest.Run(t, "member", "leave", "--socket", socket)
	if code == cmdline.ExitOK || !strings.Contains(stderr, waiting.What) || c.asked != nil {
		t.Errorf("exit code %d, %q; removed %v", code, stderr, c.asked)
	}
}

func TestMemberLeave_OnlyIfThePodIsSurplus(t *testing.T) {
	response := ""
	account := ctltest.EnterPod(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/apis/apps/v1/namespaces/shop/statefulsets/my-cleat" || response == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = w.Write([]byte(response))
	}))
	for name, c := range map[string]struct {
		pod, response string
		want          bool
	}{
		"one of three":            {"my-cleat-2", `{"spec": {"replicas": 3}}`, false},
		"the fourth of three":     {"my-cleat-3", `{"spec": {"replicas": 3}}`, true},
		"scaled to zero":          {"my-cleat-0", `{"spec": {"replicas": 0}}`, false},
		"the last of a later one": {"my-cleat-4", `{"spec": {"replicas": 3, "ordinals": {"start": 2}}}`, false},
		"one before the first":    {"my-cleat-1", `{"spec": {"replicas": 3, "ordinals": {"start": 2}}}`, true},
		"the StatefulSet is gone": {"my-cleat-4", "", false},
	} {
		response = c.response
		if got, err := podIsSurplus(t.Context(), account, c.pod); err != nil || got != c.want {
			t.Errorf("%s: %v, %v; want %v", name, got, err, c.want)
		}
	}
	if _, err := podIsSurplus(t.Context(), account, "laptop"); err == nil || !strings.Contains(err.Error(), "StatefulSet, such as cleat-0") {
		t.Errorf("outside a StatefulSet: %v", err)
	}
}

// scriptedStatus reports one state of the cluster for each call. A state has a letter for each member,
// by default this one first: u is up, d down, b lagging, l a learner, L a permanent one, a announced.
// With an e, whose log is short, no leader reports who lags. An empty state is a failed call.
type scriptedStatus struct {
	admin.AdminClient
	states []string
	self   uint64
}

func (s *scriptedStatus) Status(context.Context, *admin.StatusRequest, ...grpc.CallOption) (*admin.StatusResponse, error) {
	if len(s.states) == 0 {
		return nil, context.DeadlineExceeded
	}
	state := s.states[0]
	s.states = s.states[1:]
	if state == "" {
		return nil, context.DeadlineExceeded
	}
	own, report := &admin.StatusResponse{MemberId: s.self, Raft: &admin.Raft{Commit: 10}}, new(admin.LagReport)
	if strings.Contains(state, "e") {
		report = nil
	}
	for id, letter := range state {
		m := &admin.MemberStatus{Id: uint64(id), Learner: letter == 'l' || letter == 'L', LearnerForGood: letter == 'L', Announced: letter == 'a'}
		if letter != 'd' && letter != 'a' {
			m.Status = &admin.StatusResponse{MemberId: m.Id, Raft: &admin.Raft{LastIndex: 10, LagReport: report}}
		}
		switch letter {
		case 'b':
			report.Members = append(report.Members, &admin.Lag{Member: m.Id})
		case 'e':
			m.Status.Raft.LastIndex = 5
		}
		own.Members = append(own.Members, m)
	}
	return own, nil
}

func TestWaitWhileNeeded_UntilTheQuorumCanSpareTheMember(t *testing.T) {
	for name, c := range map[string]struct {
		states []string // it returns after the last
		pods   int
		self   uint64
	}{
		"all are up":                  {states: []string{"uuu"}, pods: 3},
		"one of three returns":        {states: []string{"udu", "udu", "ubu", "uuu"}, pods: 3},
		"it needs a snapshot":         {states: []string{"udu", "ubu", "ubu", "uuu"}, pods: 3},
		"the only other is behind":    {states: []string{"udb", "uuu"}, pods: 3},
		"no leader reports who lags":  {states: []string{"udu", "ueu", "uuu"}, pods: 3},
		"one of three is replaced":    {states: []string{"udu", "uu", "uua", "uul", "uuu"}, pods: 3},
		"one status is missing":       {states: []string{"udu", "udd", "udu", "uuu"}, pods: 3},
		"the third was removed":       {states: []string{"uu", "uua", "uul", "uuu"}, pods: 3},
		"another is released first":   {states: slices.Concat([]string{"uud", "uud", "uuu", "uuu", "duu"}, slices.Repeat([]string{"uuu"}, quorumTurnChecks+1)), pods: 3, self: 1},
		"the third is joining":        {states: []string{"uul", "uuu"}, pods: 3},
		"the third is announced":      {states: []string{"uua", "uuu"}, pods: 3},
		"two of five are down":        {states: []string{"udduu", "uduuu"}, pods: 5},
		"some calls fail":             {states: []string{"", "udu", "", "", "udu", "", "uuu"}, pods: 3},
		"learners do not count":       {states: []string{"udul", "uuul"}, pods: 4},
		"this one is a learner":       {states: []string{"luud"}, pods: 4},
		"the quorum is lost anyway":   {states: []string{"udd", "udd"}, pods: 3},
		"the first status misses one": {states: []string{"udd", "udu", "uuu"}, pods: 3},
		"waiting cannot help two":     {states: []string{"uu"}, pods: math.MaxInt},
		"or one":                      {states: []string{"u"}, pods: math.MaxInt},
		"or one that becomes two":     {states: []string{"ul"}, pods: math.MaxInt},
		"a permanent learner":         {states: []string{"uuL"}, pods: 3},
		"the third is scaled away":    {states: []string{"uul"}, pods: 2},
		"all pods stop":               {states: []string{"udu"}},
	} {
		member := &scriptedStatus{states: c.states, self: c.self}
		if err := waitWhileNeeded(t.Context(), member, func(context.Context) int { return c.pods }, 0); err != nil || len(member.states) > 0 {
			t.Errorf("%s: %v before %v", name, err, member.states)
		}
	}
}

func TestWaitWhileNeeded_ReleasesAMemberThatStopsResponding(t *testing.T) {
	member := &scriptedStatus{states: []string{"udu", "", "", "", "udu"}}
	if err := waitWhileNeeded(t.Context(), member, func(context.Context) int { return 3 }, 0); err == nil || len(member.states) != 1 {
		t.Errorf("%v before %v", err, member.states)
	}
}

func TestHoldUnlessSurplus_NoticesAScaleDownDuringTheHold(t *testing.T) {
	var calls atomic.Int64
	account := ctltest.EnterPod(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		replicas := 3
		if calls.Add(1) > 2 {
			replicas = 2
		}
		_, _ = fmt.Fprintf(w, `{"spec": {"replicas": %d}}`, replicas)
	}))
	member := &scriptedStatus{states: []string{"udu", "udu"}}
	if surplus, err := holdUnlessSurplus(t.Context(), member, account, "cleat-2", 0); !surplus {
		t.Errorf("the member stays: %v", err)
	}
}

func TestWantedPods_AreNoneOnlyIfTheAPIServerSaysSo(t *testing.T) {
	type response struct {
		code int
		body string
	}
	var current response
	account := ctltest.EnterPod(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(current.code)
		_, _ = w.Write([]byte(current.body))
	}))
	for r, want := range map[response]int{
		{http.StatusOK, `{"spec": {"replicas": 3}}`}:                                                            3,
		{http.StatusOK, `{"spec": {"replicas": 0}}`}:                                                            0,
		{http.StatusOK, `{"metadata": {"deletionTimestamp": "2026-12-20T12:00:00Z"}, "spec": {"replicas": 3}}`}: 0,
		{http.StatusNotFound, ""}:                                                                               0,
		{http.StatusUnauthorized, ""}:                                                                           0,
		{http.StatusServiceUnavailable, ""}:                                                                     math.MaxInt,
	} {
		current = r
		if got := wantedPods(t.Context(), account, "cleat-2"); got != want {
			t.Errorf("%v: %d, want %d", r, got, want)
		}
	}
}

func TestHoldUnlessSurplus_LeavesWhateverTheFirstResponsesAre(t *testing.T) {
	for name, replicas := range map[string][]int{ // zero is an error; the last repeats
		"scaled down while still needed": {4, 4, 3},
		"the API server is busy":         {0, 3, 0, 3},
	} {
		t.Run(name, func(t *testing.T) {
			var calls atomic.Int64
			account := ctltest.EnterPod(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if n := replicas[min(int(calls.Add(1)), len(replicas))-1]; n > 0 {
					_, _ = fmt.Fprintf(w, `{"spec": {"replicas": %d}}`, n)
					return
				}
				w.WriteHeader(http.StatusTooManyRequests)
			}))
			member := &scriptedStatus{states: slices.Concat(slices.Repeat([]string{"uduu"}, 5), []string{"", "", ""})}
			if surplus, err := holdUnlessSurplus(t.Context(), member, account, "cleat-3", 0); !surplus {
				t.Errorf("the member stops as a voter: %v", err)
			}
		})
	}
}
