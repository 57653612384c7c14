// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/state"
)

// clusterOf has one word for each of the members a, b, c and so on. The status is that of a.
func clusterOf(words string) (s *admin.StatusResponse, registry, inRepair []state.Member) {
	s = &admin.StatusResponse{MemberId: 1, Raft: new(admin.Raft)}
	lags := new(admin.LagReport)
	for i, word := range strings.Fields(words) {
		id, name := uint64(i+1), string(rune('a'+i))
		if word == "repairing" {
			inRepair = append(inRepair, state.Member{ID: id, Name: name})
			continue
		}
		m := &admin.MemberStatus{
			Id: id, Name: name, Announced: word == "announced", LearnerForGood: word == "learner",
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
		registry = append(registry, state.Member{ID: id, Leaving: word == "leaving"})
	}
	s.Raft.Learner = s.Members[0].Learner
	return s, registry, inRepair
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
		"up up announced":      "",
		"up standby standby":   "",
		"up up joining":        "c has joined and has not caught up",
		"up up repairing":      "c is being repaired",
		"up joining repairing": "b has joined and has not caught up and c is being repaired",
	} {
		if want != "" {
			want = "the quorum needs this member while " + want
		}
		if got := whyNeeded(clusterOf(members)); got != want {
			t.Errorf("%s: got %q, want %q", members, got, want)
		}
	}
}

func TestSpare_WaitsForTheSecondStepOfAnExchange(t *testing.T) {
	for seats, want := range map[int64]string{2: "", 3: "the quorum needs this member while c is about to become a voter"} {
		s, registry, inRepair := clusterOf("up up standby")
		s.Voters = seats
		if got := whyNeeded(s, registry, inRepair); got != want {
			t.Errorf("with voters = %d: got %q, want %q", seats, got, want)
		}
	}
}
