// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
)

// clusterOf has one word for each of the members a, b, c and so on. The status is that of a.
func clusterOf(words string) (s *admin.StatusResponse, inRepair []state.Member) {
	s = &admin.StatusResponse{MemberId: 1, Raft: new(admin.Raft)}
	lags := new(admin.LagReport)
	for i, word := range strings.Fields(words) {
		id, name := uint64(i+1), string(rune('a'+i))
		if word == "repairing" {
			inRepair = append(inRepair, state.Member{ID: id, Name: name})
			continue
		}
		m := &admin.MemberStatus{
			Id: id, Name: name, Announced: word == "announced", LearnerForGood: word == "learner", Leaving: word == "leaving",
			Learner: word == "learner" || word == "joining" || word == "standby",
			Status: &admin.StatusResponse{
				MemberId: id, Corrupt: word == "corrupt", Space: &admin.Space{Stalled: word == "stalled"},
				Raft: &admin.Raft{LagReport: lags, CatchingUp: word == "joining" || word == "learner"},
			},
		}
		switch word {
		case "down", "announced":
			m.Status = nil
		case "lagging":
			lags.Members = append(lags.Members, &admin.Lag{Member: id})
		}
		s.Members = append(s.Members, m)
	}
	s.Raft.Learner = s.Members[0].Learner
	return s, inRepair
}

func TestSpare_NeedsAQuorumOfTheOtherVoters(t *testing.T) {
	for members, want := range map[string]string{
		"up up up":              "",
		"lagging up up":         "",
		"corrupt up up":         "",
		"up up down":            "c does not respond",
		"up up down standby":    "c does not respond",
		"up up lagging":         "c is catching up",
		"up up stalled":         "c has a full disk",
		"up up corrupt":         "c is corrupt",
		"up up leaving":         "c is being removed",
		"up up up down":         "d does not respond",
		"up up up up down":      "",
		"up up up corrupt down": "d is corrupt and e does not respond",
		"learner up up down":    "",

		"up":                   "",
		"up up":                "",
		"up joining":           "",
		"up up learner":        "",
		"up up announced":      "c was added and has not joined",
		"up up standby":        "c is about to become a voter",
		"up up joining":        "c has joined and has not caught up",
		"up up repairing":      "c is being repaired",
		"up joining repairing": "b has joined and has not caught up and c is being repaired",
	} {
		if want != "" {
			want = "the quorum needs this member while " + want
		}
		s, inRepair := clusterOf(members)
		if got := whyNeeded(s, s.IntendedVoters(0, len(inRepair)), inRepair); got != want {
			t.Errorf("%s: got %q, want %q", members, got, want)
		}
	}
}

func TestSpare_WaitsInTheMiddleOfAReplacement(t *testing.T) {
	for _, c := range []struct {
		members     string
		seats, seen int
		want        string
	}{
		{"up up standby", 2, 3, ""},
		{"up up standby", 3, 0, "c is about to become a voter"},
		{"up up", 3, 0, "only 2 of its 3 voters; add a machine, or lower the setting voters"},
		{"up up", 0, 3, "only 2 of its 3 voters; add a machine, or run this command again"},
		{"up up down", 1, 0, "c does not respond"},
	} {
		s, _ := clusterOf(c.members)
		s.Voters = int64(c.seats)
		if got := whyNeeded(s, s.IntendedVoters(c.seen, 0), nil); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
