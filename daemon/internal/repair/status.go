// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
)

const nothingToDo = "nothing is to be done: the repair continues by itself"

// CompleteStatus adds this member's corruption and kept data, and whether it still lacks its
// data, as a successor does at first. The leader also reports the repairs of the cluster.
func (s *Service) CompleteStatus(own *admin.StatusResponse) {
	notify := func(fault bool, advice, format string, args ...any) {
		own.Notices = append(own.Notices, &admin.Notice{Check: "repair", Fault: fault, Advice: advice, What: fmt.Sprintf(format, args...)})
	}
	own.Raft.Incomplete, _ = s.Members.Incomplete() // a recovery checks again
	own.Corrupt = s.IsCorrupt()
	if cause, waiting := s.cause(), s.waiting.Load(); cause != "" && waiting != nil {
		notify(true, waiting.Advice, "it has a corrupt file (%s), and is not repaired yet: %s", cause, waiting.Reason)
	} else if cause != "" {
		notify(true, nothingToDo, "it has a corrupt file (%s)", cause)
	}
	if err := s.Scrubber.Failure(); err != nil {
		notify(false, "remove the cause: until then corruption may go unnoticed, and the repair of another member may wait",
			"its scrub cannot verify all files: %v", err)
	}
	if why := s.crowded.Load(); why != nil && s.LacksSpace() {
		notify(true, why.Advice, "its disk has no room for the data of both the corrupt member and the new one, and the old data stays: %s", why.Reason)
	}
	for _, kept := range own.Kept {
		if member, token := s.Dir.KeptRepair(kept.Name); token != "" {
			kept.Temporary = !s.Machine.Removed(member) || s.hasHistory(member, tokenID(token))
		}
	}
	if own.GetRaft().GetLeader() != s.Self {
		return
	}
	for _, e := range s.records() {
		switch at := e.Time.Format(time.RFC3339); {
		case s.isUnfinished(e) && s.KnowsMember(e.Successor):
			notify(true, "the repair continues by itself, unless cleatctl status on its machine reports a full disk",
				"the repair of %s began at %s (%s), and the new member is catching up", e.Name, at, e.Cause)
		case s.isUnfinished(e):
			notify(true, "start cleatd on its machine; if it cannot join, as after a rotation of the root, "+
				"run cleatctl invite, and the printed command there with --discard; "+
				"if it is lost for good, run cleatctl member remove "+hexid.Padded(e.Member),
				"%s was removed for its repair at %s (%s), and has not joined again", e.Name, at, e.Cause)
		case s.isRecent(e) && !e.Closed:
			notify(false, "nothing is to be done; if it happens again, replace that disk", "%s was repaired at %s (%s)", e.Name, at, e.Cause)
		}
	}
}

// RegisterCorrupt adds the metric that a member also has while it cannot run.
func RegisterCorrupt(r prometheus.Registerer, corrupt func() bool) {
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_member_corrupt", Help: "1 if this member has a corrupt file and is not repaired yet; cleatctl status says what it waits for.",
	}, func() float64 {
		if corrupt() {
			return 1
		}
		return 0
	})
}

func (s *Service) registerMetrics(r prometheus.Registerer) {
	count := func(name, help string, counts func(record) bool) {
		promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() (n float64) {
			for _, e := range s.records() {
				if counts(e) {
					n++
				}
			}
			return n
		})
	}
	count("cleat_repairs_recent", "Repairs of corrupt members that began in the last 24 hours of the cluster's uptime.", s.isRecent)
	count("cleat_repairs_unfinished", "Corrupt members that were removed for their repair, and whose successors have not caught up.", s.isUnfinished)
	RegisterCorrupt(r, s.IsCorrupt)
}
