// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
)

const (
	quorumCheckInterval = 2 * time.Second
	quorumCheckTimeout  = 6 * time.Second
)

// waitWhileNeeded holds a pod back from stopping while its member's stop would cost the
// quorum. The controller of a StatefulSet with the policy Parallel deletes a pod for an
// update although another is down, and ignores the disruption budget. The policy
// OrderedReady is no way out: the first member is not ready before a second one runs.
//
// A member that does not respond is not held back, and neither is one whose StatefulSet
// stops as a whole.
func waitWhileNeeded(ctx context.Context, member admin.AdminClient, stopping func(context.Context) bool, pause time.Duration) error {
	for {
		check, cancel := context.WithTimeout(ctx, quorumCheckTimeout)
		own, err := member.Status(check, &admin.StatusRequest{Members: true})
		if err != nil {
			cancel()
			return fmt.Errorf("get the status: %w", err)
		}
		missing := quorumLacks(own)
		free := len(missing) == 0 || stopping(check)
		cancel()
		if free {
			return nil
		}
		if sleepUntil(ctx, time.Now().Add(pause)); ctx.Err() != nil {
			return fmt.Errorf("the quorum still needs this member, because it lacks %s", strings.Join(missing, ", "))
		}
	}
}

// quorumLacks returns the voters that are down, if the cluster has a quorum only with the
// member that reports the status.
func quorumLacks(own *admin.StatusResponse) (missing []string) {
	voters, voting := 0, false
	for _, m := range own.GetMembers() {
		if m.GetLearner() || m.GetAnnounced() {
			continue
		}
		voters++
		switch s := m.GetStatus(); {
		case m.GetId() == own.GetMemberId():
			voting = true
		case s == nil || s.GetSpace().GetStalled() || s.GetRaft().GetReplaying():
			missing = append(missing, m.GetName())
		}
	}
	if !voting || voters-len(missing) != voters/2+1 {
		return nil
	}
	return missing
}

// setIsStopping reports whether all pods of a pod's StatefulSet are to stop. An uninstall
// may take the pod's permissions before it takes the StatefulSet.
func setIsStopping(ctx context.Context, account, pod string) bool {
	set, _, err := statefulSetOf(ctx, account, pod)
	if err != nil {
		return hasCode(err, http.StatusNotFound) || hasCode(err, http.StatusUnauthorized) || hasCode(err, http.StatusForbidden)
	}
	return set.Spec.Replicas == 0 || set.Metadata.DeletionTimestamp != ""
}
