// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestCheckNewestLog_ComparesTermThenIndex(t *testing.T) {
	for name, c := range map[string]struct {
		other   *admin.Raft
		refused bool
	}{
		"unreachable":             {nil, false},
		"equal":                   {&admin.Raft{LastTerm: 3, LastIndex: 10}, false},
		"longer in an older term": {&admin.Raft{LastTerm: 2, LastIndex: 99}, false},
		"longer":                  {&admin.Raft{LastTerm: 3, LastIndex: 11}, true},
		"shorter in a newer term": {&admin.Raft{LastTerm: 4, LastIndex: 9}, true},
	} {
		own := &admin.StatusResponse{MemberId: 1, Raft: &admin.Raft{LastTerm: 3, LastIndex: 10}}
		err := checkNewestLog(own, []*admin.MemberStatus{{Status: &admin.StatusResponse{Raft: c.other}}})
		if (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCheckNewestLog_PrefersAnIntactMember(t *testing.T) {
	running := func(index uint64, corrupt bool) *admin.MemberStatus {
		own := &admin.StatusResponse{Corrupt: corrupt, Raft: &admin.Raft{LastTerm: 3, LastIndex: index}}
		return &admin.MemberStatus{Id: 2, Status: own}
	}
	waiting := &admin.MemberStatus{Id: 2, Corrupt: &admin.CorruptMember{LastTerm: 3, LastIndex: 11}}
	down := &admin.MemberStatus{Id: 3}
	for name, c := range map[string]struct {
		corrupt bool
		others  []*admin.MemberStatus
		refusal string
	}{
		"an intact one has the same log": {true, []*admin.MemberStatus{running(10, false), down}, "member 0000000000000002 is intact"},
		"an intact one has an older log": {true, []*admin.MemberStatus{running(9, false), down}, ""},
		"both are corrupt":               {true, []*admin.MemberStatus{running(10, true), down}, ""},
		"a corrupt one has a newer log":  {false, []*admin.MemberStatus{running(11, true), down}, "a salvage may lose keys"},
		"it is one of two voters":        {false, []*admin.MemberStatus{waiting}, ""},
		"both of two voters are corrupt": {true, []*admin.MemberStatus{waiting}, "cleatd salvage"},
		"it may have promoted a learner": {false, []*admin.MemberStatus{waiting, {Id: 3, Learner: true}}, "cleatd salvage"},
		"the learner is a permanent one": {false, []*admin.MemberStatus{waiting, {Id: 3, Learner: true, LearnerForGood: true}}, ""},
	} {
		own := running(10, c.corrupt).Status
		own.MemberId = 1
		members := append(c.others, &admin.MemberStatus{Id: 1})
		setOwnStatus(members, own)
		err := checkNewestLog(own, members)
		if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %v, want %q", name, err, c.refusal)
		}
	}
}

func TestCheckLogsAreKnown_RefusesAnUnreadableLog(t *testing.T) {
	for name, c := range map[string]struct {
		other   *admin.Raft
		refused bool
	}{
		"unreachable": {nil, false},
		"reported":    {&admin.Raft{Applied: 5, LastTerm: 3, LastIndex: 10}, false},
		"empty":       {&admin.Raft{Term: 9}, false},
		"unreadable":  {&admin.Raft{Term: 3, Applied: 5}, true},
	} {
		err := checkLogsAreKnown([]*admin.MemberStatus{{Status: &admin.StatusResponse{Raft: c.other}}})
		if (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
