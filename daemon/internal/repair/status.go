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
		notices = append(notices, warningNotice(
			fmt.Sprintf("its scrub cannot verify all files: %v", err),
			"remove the cause: until then corruption may go unnoticed, and the repair of another member may wait"))
	}
	if why := s.unreleased.Load(); why != nil && s.LacksSpace() {
		notices = append(notices, faultNotice(
			"its disk has no room for the data of both the corrupt member and the new one, "+
				"and the old data stays: "+why.Reason,
			why.Advice))
	}
	return notices
}

// corruptionNotice describes a corrupt member. waiting is nil if nothing has delayed its repair.
func corruptionNotice(cause string, waiting *Response) *admin.Notice {
	what := fmt.Sprintf("it has a corrupt file (%s)", cause)
	if waiting == nil {
		return faultNotice(what, nothingToDo)
	}
	return faultNotice(what+", and is not repaired yet: "+waiting.Reason, waiting.Advice)
}

// clusterNotices describes the unfinished and the recent repairs of all members.
func (s *Service) clusterNotices() (notices []*admin.Notice) {
	for _, rec := range s.records() {
		at := fmt.Sprintf("%s (%s)", rec.Time.Format(time.RFC3339), rec.Cause)
		unfinished := s.isUnfinished(rec)
		switch {
		case unfinished && s.KnowsMember(rec.Successor):
			notices = append(notices, faultNotice(
				fmt.Sprintf("the repair of %s began at %s, and the new member is catching up", rec.Name, at),
				"the repair continues by itself, unless cleatctl status on its machine reports a full disk"))
		case unfinished:
			notices = append(notices, faultNotice(
				fmt.Sprintf("%s was removed for its repair at %s, and has not joined again", rec.Name, at),
				"start cleatd on its machine; if it cannot join, as after a rotation of the root, "+
					"run cleatctl invite, and the printed command there with --discard; "+
					"if it is lost for good, run cleatctl member remove "+hexid.Padded(rec.Member)))
		case s.isRecent(rec) && !rec.Closed:
			notices = append(notices, warningNotice(
				fmt.Sprintf("%s was repaired at %s", rec.Name, at),
				"nothing is to be done; if it happens again, replace that disk"))
		}
	}
	return notices
}

func faultNotice(what, advice string) *admin.Notice {
	return &admin.Notice{Check: "repair", Fault: true, What: what, Advice: advice}
}

func warningNotice(what, advice string) *admin.Notice {
	return &admin.Notice{Check: "repair", What: what, Advice: advice}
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
