// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"net/http"
	"testing"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// scriptedStatus reports one state of the cluster for each call. A state has a letter for
// each member, this one first: u is up, d down, r replaying, l a learner.
type scriptedStatus struct {
	admin.AdminClient
	states []string
}

func (s *scriptedStatus) Status(context.Context, *admin.StatusRequest, ...grpc.CallOption) (*admin.StatusResponse, error) {
	if len(s.states) == 0 {
		return nil, context.DeadlineExceeded
	}
	own := new(admin.StatusResponse)
	for id, letter := range s.states[0] {
		m := &admin.MemberStatus{Id: uint64(id), Learner: letter == 'l'}
		if letter != 'd' {
			m.Status = &admin.StatusResponse{Raft: &admin.Raft{Replaying: letter == 'r'}}
		}
		own.Members = append(own.Members, m)
	}
	s.states = s.states[1:]
	return own, nil
}

func TestWaitWhileNeeded_UntilTheQuorumCanSpareTheMember(t *testing.T) {
	for name, c := range map[string]struct {
		states   []string // it returns after the last
		stopping bool
	}{
		"all are up":                {states: []string{"uuu"}},
		"one of three returns":      {states: []string{"udu", "udu", "uru", "uuu"}},
		"two of five are down":      {states: []string{"udduu", "uduuu"}},
		"learners do not count":     {states: []string{"udul", "uuul"}},
		"this one is a learner":     {states: []string{"luud"}},
		"the quorum is lost anyway": {states: []string{"udd"}},
		"waiting cannot help two":   {states: []string{"uu"}},
		"or one":                    {states: []string{"u"}},
		"all pods stop":             {states: []string{"udu"}, stopping: true},
	} {
		member := &scriptedStatus{states: c.states}
		if err := waitWhileNeeded(t.Context(), member, func(context.Context) bool { return c.stopping }, 0); err != nil || len(member.states) > 0 {
			t.Errorf("%s: %v before %v", name, err, member.states)
		}
	}
}

func TestSetIsStopping_OnlyIfTheAPIServerSaysSo(t *testing.T) {
	type response struct {
		code int
		body string
	}
	var current response
	account := enterPod(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(current.code)
		_, _ = w.Write([]byte(current.body))
	}))
	for r, want := range map[response]bool{
		{http.StatusOK, `{"spec": {"replicas": 3}}`}:                                                            false,
		{http.StatusOK, `{"spec": {"replicas": 0}}`}:                                                            true,
		{http.StatusOK, `{"metadata": {"deletionTimestamp": "2026-12-20T12:00:00Z"}, "spec": {"replicas": 3}}`}: true,
		{http.StatusNotFound, ""}:                                                                               true,
		{http.StatusUnauthorized, ""}:                                                                           true,
		{http.StatusServiceUnavailable, ""}:                                                                     false,
	} {
		current = r
		if got := setIsStopping(t.Context(), account, "cleat-2"); got != want {
			t.Errorf("%v: %t, want %t", r, got, want)
		}
	}
}
