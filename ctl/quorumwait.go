// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/quorum"
)

const (
	quorumCheckInterval = 2 * time.Second
	quorumCheckTimeout  = 6 * time.Second
	quorumCheckAttempts = 3 // consecutive failures after which the member counts as down

	quorumTurnChecks = 5 // enough for a released member to stop

	fewestWithSpare = 3 // a cluster with fewer voters needs them all
)

// waitWhileNeeded holds a pod back from stopping while its member's stop would cost the
// quorum. The controller of a StatefulSet with the policy Parallel deletes a pod for an
// update although another is down, and ignores the disruption budget. The policy
// OrderedReady does not help: the first member is not ready before a second one runs.
//
// A member that does not respond is not held back, and neither is one for which waiting
// cannot help: its cluster or its StatefulSet is too small, or stops as a whole.
func waitWhileNeeded(ctx context.Context, member admin.AdminClient, pods func(context.Context) int, pause time.Duration) error {
	var q quorumWatch
	for failures := 0; ; {
		check, cancel := context.WithTimeout(ctx, quorumCheckTimeout)
		own, err := member.Status(check, &admin.StatusRequest{Members: true})
		free := err == nil && (!q.needs(own) || !q.expectsSpare(own, pods(check)))
		cancel()
		if free {
			return nil
		}
		if failures++; err == nil {
			failures = 0
		}
		if failures < quorumCheckAttempts {
			_ = backoff.Sleep(ctx, pause)
		}
		if failures == quorumCheckAttempts || err != nil && ctx.Err() != nil {
			return fmt.Errorf("get the status: %w", err)
		}
		if ctx.Err() != nil {
			return errors.New("the quorum still needs this member: cleatctl status shows which other is down or catching up")
		}
	}
}

// quorumWatch compares successive statuses of one member.
type quorumWatch struct {
	// size is the highest number of voters, future voters and wanted pods so far. It does
	// not drop between the removal of a dead member and the arrival of its replacement.
	size int
	// needed counts the statuses in which the quorum needed the member, and spare those since.
	needed, spare int
}

// needs reports whether the cluster has a quorum only with the member that reports the
// status. A member that was needed stays so when the quorum seems lost, because one missing
// status looks the same. Members that were held leave in the order of their IDs, so that
// the later one sees the earlier one stop.
func (q *quorumWatch) needs(own *admin.StatusResponse) bool {
	lagging := quorum.ReportOrEstimate(own)
	var voters, joining, rank, up, current int // the last two count only other voters
	voting := false
	for _, m := range own.GetMembers() {
		if m.GetLearner() || m.GetAnnounced() {
			if !m.GetLearnerForGood() {
				joining++
			}
			continue
		}
		voters++
		if m.GetId() < own.GetMemberId() {
			rank++
		}
		switch s := m.GetStatus(); {
		case m.GetId() == own.GetMemberId():
			voting = true
		case s == nil || s.GetSpace().GetStalled():
		case !quorum.CanCommit(s, lagging):
			up++
		default:
			up++
			current++
		}
	}
	q.size = max(q.size, voters+joining)
	majority := voters/2 + 1
	if current < majority && (up+1 >= majority || q.needed > 0) {
		q.needed, q.spare = q.needed+1, 0
		return voting
	}
	if q.spare++; current < majority {
		return voting && q.spare == 1 // a second status must confirm that the quorum is lost
	}
	return voting && q.needed > 0 && q.spare <= rank*quorumTurnChecks
}

// expectsSpare reports whether the cluster is to have a quorum without one of its voters.
func (q *quorumWatch) expectsSpare(own *admin.StatusResponse, pods int) bool {
	if pods != math.MaxInt {
		learners := 0 // their pods will never vote
		for _, m := range own.GetMembers() {
			if m.GetLearnerForGood() {
				learners++
			}
		}
		q.size = max(q.size, pods-learners)
	}
	return min(q.size, pods) >= fewestWithSpare
}

// wantedPods returns how many pods a pod's StatefulSet is to have, or math.MaxInt if that
// is unknown, and zero if the pod has to go for good. An uninstall may take the pod's
// permissions before it takes the StatefulSet.
func wantedPods(ctx context.Context, account, pod string) int {
	set, ordinal, err := statefulSetOf(ctx, account, pod)
	switch {
	case hasCode(err, http.StatusNotFound), hasCode(err, http.StatusUnauthorized), hasCode(err, http.StatusForbidden):
		return 0
	case err != nil:
		return math.MaxInt
	case set.Metadata.DeletionTimestamp != "", set.excludes(ordinal):
		return 0
	}
	return set.Spec.Replicas
}
