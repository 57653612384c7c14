// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"sync"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/raft"
)

// survey is one round in which a member, usually the leader, probes several members for their health.
type survey struct {
	// pass, unless it is zero, makes each member verify all its files first; see Probe.Pass.
	pass uint64
}

// passBeforeRemoval returns the ID of the pass in which the voters verify their files before a
// member is removed. It depends only on the member, so that repeated requests and later leaders
// find the same pass instead of beginning a new one.
func passBeforeRemoval(member uint64) uint64 { return member }

// passBeforeRelease returns the ID of the pass in which the voters verify their files before a
// removed member's data is released. It must differ from passBeforeRemoval, or they would respond
// with the result of that earlier pass. The bitwise complement of the member's ID never equals that
// ID. Since member IDs are random, it is in practice neither zero nor the ID of another member.
func passBeforeRelease(member uint64) uint64 { return ^member }

// CopiesAreIntact reports whether this member and every voter respond, and know of no corrupt file.
// It reads no files. A voter that does not respond may have exited because of corruption.
func (s *Service) CopiesAreIntact(ctx context.Context) bool {
	unhealthy := s.runSurvey(ctx, survey{}, votersOf(s.Node.Members()))
	return len(unhealthy) == 0 && !s.IsCorrupt() // this member may be a learner
}

// runSurvey probes the members concurrently. It returns one phrase, such as "two is corrupt", for
// each member that is not healthy.
func (s *Service) runSurvey(ctx context.Context, q survey, members []raft.Member) (unhealthy []string) {
	objections := make([]string, len(members))
	var probes sync.WaitGroup
	for i, m := range members {
		probes.Go(func() {
			health, err := s.probe(ctx, m, Probe{Pass: q.pass})
			objections[i] = q.objection(health, err)
		})
	}
	probes.Wait()
	for i, m := range members {
		if objections[i] != "" {
			unhealthy = append(unhealthy, s.MemberName(m.ID)+" "+objections[i])
		}
	}
	return unhealthy
}

// objection says why the result of a probe does not show a healthy member, or is "" if it does.
func (q survey) objection(health Health, err error) string {
	switch {
	case health.Corrupt:
		return "is corrupt"
	case err == nil:
		return ""
	case q.pass != 0:
		return "has not verified its files yet"
	}
	return "does not respond"
}

// probeTimeout is longer than a dial, so that a probe can tell that a member is unreachable. A
// pass of the scrub continues after it, and a later probe gets the result.
const probeTimeout = 2 * cluster.StatusTimeout

// probe asks a member for its health. It may be this member.
func (s *Service) probe(ctx context.Context, m raft.Member, p Probe) (Health, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if m.ID == s.Self {
		return s.Probe(ctx, p)
	}
	return invoke[Health](ctx, s.Peers, m, probeMethod, p)
}
