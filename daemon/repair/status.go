// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/hexid"
)

// CompleteStatus adds this member's corruption and kept data, and whether it still lacks its data,
// as a successor does at first. The leader also reports the repairs of the cluster.
func (s *Service) CompleteStatus(own *admin.StatusResponse) {
	own.Raft.Incomplete, _ = s.Members.Incomplete() // a recovery checks again
	own.Corrupt = s.IsCorrupt()
	own.Notices = append(own.Notices, s.ownNotices()...)
	for _, kept := range own.Kept {
		member, token := s.Dir.KeptRepair(kept.Name)
		if token == "" {
			continue // no repair has left it
		}
		// A successor that has not applied the removal yet cannot tell, and expects the usual case.
		catchingUp := !s.Machine.Removed(member)
		kept.Temporary = catchingUp || s.clusterHasHistory(s.releaseRequest(kept.Name))
	}
	if own.GetRaft().GetLeader() == s.Self {
		own.Notices = append(own.Notices, s.clusterNotices()...)
	}
}

// ownNotices describes this member's corruption, its scrub, and kept data that fills its disk.
func (s *Service) ownNotices() (notices []*admin.Notice) {
	if cause := s.cause(); cause != "" {
		notices = append(notices, corruptionNotice(cause, s.waiting.Load()))
	}
	if err := s.Scrubber.Failure(); err != nil {
		notices = append(notices, health.ScrubFails.Finding(err))
	}
	if why := s.unreleased.Load(); why != nil && s.LacksSpace() {
		notices = append(notices, health.RepairLacksSpace.Finding(why.Reason, why.Advice))
	}
	return notices
}

// corruptionNotice describes a corrupt member. waiting is nil if nothing has delayed its repair.
func corruptionNotice(cause string, waiting *Response) *admin.Notice {
	if waiting == nil {
		return health.Corrupt.Finding(cause)
	}
	return health.RepairWaits.Finding(cause, waiting.Reason, waiting.Advice)
}

// clusterNotices describes the unfinished and the recent repairs of all members.
func (s *Service) clusterNotices() (notices []*admin.Notice) {
	for _, rec := range s.records() {
		unfinished := s.isUnfinished(rec)
		switch {
		case unfinished && s.KnowsMember(rec.Successor):
			notices = append(notices, health.RepairCatchesUp.Finding(rec.Name, rec.Time, rec.Cause))
		case unfinished:
			id := hexid.Padded(rec.Member)
			notices = append(notices, health.RepairNotJoined.Finding(rec.Name, rec.Time, rec.Cause, id))
		case s.isRecent(rec) && !rec.Closed:
			notices = append(notices, health.Repaired.Finding(rec.Name, rec.Time, rec.Cause))
		}
	}
	return notices
}

// RegisterCorrupt adds the metric that a member also has while it cannot run.
func RegisterCorrupt(r prometheus.Registerer, corrupt func() bool) {
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_member_corrupt",
		Help: "1 if this member has a corrupt file and is not repaired yet; cleatctl status says what it waits for.",
	}, func() float64 {
		if corrupt() {
			return 1
		}
		return 0
	})
}

func (s *Service) registerMetrics(r prometheus.Registerer) {
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_repairs_recent",
		Help: "Repairs of corrupt members that began in the last 24 hours of the cluster's uptime.",
	}, func() float64 { return s.countRecords(s.isRecent) })
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_repairs_unfinished",
		Help: "Corrupt members that were removed for their repair, and whose successors have not caught up.",
	}, func() float64 { return s.countRecords(s.isUnfinished) })
	RegisterCorrupt(r, s.IsCorrupt)
}

func (s *Service) countRecords(matches func(record) bool) (n float64) {
	for _, rec := range s.records() {
		if matches(rec) {
			n++
		}
	}
	return n
}
