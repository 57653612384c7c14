// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/raft"
)

// checkMajority requires that a majority of the voters that remain has verified its files. A
// corrupt one cannot send the successor a checkpoint, and stops when a request needs the block,
// which may take the quorum. The removal itself then checks that they can commit.
func (s *Service) checkMajority(ctx context.Context, r Request) *Response {
	voters := s.votersWithout(r.Member)
	if len(voters) < 2 {
		return &tooFewVoters
	}
	for _, p := range []Probe{{}, {Pass: r.Member}} { // the cheap round first
		if unfit := s.survey(ctx, voters, p, true); len(voters)-len(unfit) <= len(voters)/2 {
			return &Response{Reason: "the other voters are no healthy majority: " + strings.Join(unfit, ", "),
				Advice: "the repair continues once they run and have verified their files; if one is corrupt too, make a healthy one the leader with cleatctl move-leader, then add a member with cleatctl invite"}
		}
	}
	return nil
}

var (
	onlyVoter    = Response{Reason: "it is the only voter", Advice: "stop cleatd, save what is readable with cleatd salvage, then restore that file or a backup with cleatd restore"}
	tooFewVoters = Response{Reason: "a repair needs three voters, and this cluster has fewer",
		Advice: "make the other voter the leader with cleatctl move-leader, then add a member with cleatctl invite: the repair then continues"}
)

func (s *Service) votersWithout(id uint64) []raft.Member {
	return slices.DeleteFunc(s.Node.Members(), func(m raft.Member) bool { return m.Learner || m.ID == id })
}

// survey describes the members that are not healthy. One of an older version cannot tell.
func (s *Service) survey(ctx context.Context, members []raft.Member, p Probe, trustOlder bool) (unfit []string) {
	unfit = make([]string, len(members))
	var probes sync.WaitGroup
	for i, m := range members {
		probes.Go(func() {
			switch health, err := s.probe(ctx, m, p); {
			case health.Corrupt:
				unfit[i] = s.MemberName(m.ID) + " is corrupt"
			case err == nil, trustOlder && status.Code(err) == codes.Unimplemented:
			case p.Pass != 0:
				unfit[i] = s.MemberName(m.ID) + " has not verified its files yet"
			default:
				unfit[i] = s.MemberName(m.ID) + " does not respond"
			}
		})
	}
	probes.Wait()
	return slices.DeleteFunc(unfit, func(text string) bool { return text == "" })
}

func (s *Service) probe(ctx context.Context, m raft.Member, p Probe) (Health, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*cluster.StatusTimeout) // longer than a dial; a pass goes on after it
	defer cancel()
	if m.ID == s.Self {
		return s.Probe(ctx, p)
	}
	return invoke[Health](ctx, s.Peers, m, "Probe", p)
}
