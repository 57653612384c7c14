// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/raft"
)

// streaks counts for each member the consecutive rounds in which something held, such as that it was
// silent. A round lasts at least one election timeout. The counts belong to one leadership, and to
// one goroutine.
type streaks map[uint64]int

// after returns the counts after a round in which it held for these members.
func (c streaks) after(members []uint64) streaks {
	next := streaks{}
	for _, id := range members {
		next[id] = c[id] + 1
	}
	return next
}

// lasts reports whether it has held for a member for so many election timeouts. The first round
// only marks the beginning.
func (c streaks) lasts(id uint64, timeouts int) bool { return c[id] > timeouts }

// silentMembers returns the members that may be exchanged and are silent. since is when the previous
// round began.
func (s *Service) silentMembers(ctx context.Context, since time.Time) (silent []uint64) {
	var mu sync.Mutex
	var probes sync.WaitGroup
	for _, record := range s.Machine.Members() {
		if record.ID == s.Self || record.Learner || record.Unstarted {
			continue
		}
		probes.Go(func() {
			if s.isSilent(ctx, record.ID, since) {
				mu.Lock()
				defer mu.Unlock()
				silent = append(silent, record.ID)
			}
		})
	}
	probes.Wait()
	slices.Sort(silent)
	return silent
}

// isSilent reports whether a member gives none of three signs of life: a call or a response since
// the given time, the acknowledgment of entries, and a TLS handshake. The last one costs most, and is
// the only one that the stand-in of a corrupt member gives.
func (s *Service) isSilent(ctx context.Context, id uint64, since time.Time) bool {
	if s.Incarnations.HeardWithin(id, time.Since(since)) {
		return false
	}
	m, listed := cluster.FindMember(s.Node.Members(), id)
	if !listed { // its arrival was interrupted, and it would repeat that if it ran
		return true
	}
	if !s.lags(id) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, s.Settings.Config().ElectionTimeout)
	defer cancel()
	return !s.reachableAt(ctx, id, m.Address)
}

// lags reports whether this member leads, and knows that another one lags.
func (s *Service) lags(id uint64) bool {
	lagging, _ := s.Node.Lagging() // empty if unknown
	return slices.ContainsFunc(lagging, func(l raft.Lag) bool { return l.Member == id })
}
