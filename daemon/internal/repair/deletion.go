// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/internal/backoff"
)

func keptRepairs(dir *datadir.Dir) (names []string) {
	for _, name := range dir.KeptNames() {
		if _, token := dir.KeptRepair(name); token != "" {
			names = append(names, name)
		}
	}
	return names
}

// release lets a successor delete the kept data before it has a copy. Every voter must have
// verified all of its files since the removal.
func (s *Service) release(ctx context.Context, r Request) (Response, error) {
	for _, p := range []Probe{{}, {Pass: ^r.Member}} { // the cheap round first; the removal's pass does not count
		if unfit := s.survey(ctx, s.votersWithout(0), p, false); len(unfit) > 0 {
			return waitf("%s", strings.Join(unfit, ", ")), nil
		}
		if err := s.Node.AwaitReadIndex(ctx); err != nil {
			return Response{}, err
		}
		if !s.hasHistory(r.Member, r.Token) {
			return waitf("the cluster has no proof that it has all of that data"), nil
		}
	}
	return Response{Verdict: Done}, nil
}

// hasHistory reports whether the cluster has all data of a repaired member. The token is
// random, so a cluster that was put back to an earlier time has another one.
func (s *Service) hasHistory(member uint64, token string) bool {
	e := s.recordOf(member)
	return e.Proven && e.Token == token && s.Members.VouchesFor(member)
}

// DeleteKept deletes the data of the corrupt members that this one replaces, if the cluster has
// their history. It waits for a corruption check, because the checkpoint may have copied wrong
// data from the leader. Without room for both copies, it asks the leader instead.
func (s *Service) DeleteKept(ctx context.Context) error {
	names := keptRepairs(s.Dir)
	pause := backoff.Delay{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	defer s.crowded.Store(nil)
	for len(names) > 0 && pause.Wait(ctx) == nil {
		compared := s.Compared() || s.Settings.Config().HashInterval == 0
		settled := compared && s.Members.HasRole(s.Self) && s.Node.AwaitReadIndex(ctx) == nil
		names = slices.DeleteFunc(names, func(name string) (decided bool) {
			member, token := s.Dir.KeptRepair(name)
			switch {
			case token == "": // an administrator has deleted it
				return true
			case settled && !s.hasHistory(member, tokenID(token)):
				s.Logger.Warn("the data of a corrupt member is kept: the cluster has no proof that it has all of it", "path", s.Dir.KeptPath(name))
				return true
			case !settled && !s.LacksSpace():
				return false
			case !settled:
				if r := s.askLeader(ctx, Request{Member: member, Token: tokenID(token), Release: true}); r.Verdict != Done {
					r.Advice = "enlarge the disk; or, if cleatctl status on another member shows no other problem, run cleatctl kept delete " + name
					if before := s.crowded.Swap(&r); (before == nil || before.Reason != r.Reason) && ctx.Err() == nil {
						s.Logger.Warn("the disk is full, and the data of a corrupt member cannot be deleted yet", "path", s.Dir.KeptPath(name), "reason", r.Reason, "advice", r.Advice)
					}
					return false
				}
			}
			if err := s.Dir.DeleteKept(name); err != nil {
				s.Logger.Warn("cannot delete the data of a corrupt member", "path", s.Dir.KeptPath(name), "cause", err)
			} else {
				s.Logger.Info("the data of the corrupt member that this one replaces is deleted", "path", s.Dir.KeptPath(name))
			}
			return true
		})
	}
	return nil
}
