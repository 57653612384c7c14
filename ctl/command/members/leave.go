// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/kube"
	"github.com/cleatd/cleat/internal/backoff"
)

func memberLeaveCommand() *cli.Command {
	return &cli.Command{
		Name:  "leave",
		Usage: "Remove this machine's member from the cluster",
		Description: `As "cleatctl member remove" with the ID of the member whose Unix socket is used. It is
repeated for --command-timeout while the cluster has no leader.

` + lastOlderMemberHelp + `

With --scaled-down, a pod runs it before it stops. The member leaves only if the pod's
StatefulSet has been scaled down and does not want the pod any more, and stays if it has
been scaled to zero. The pod's service account must be allowed to get the StatefulSet.
If the pod is only replaced while another member is down or catching up, and the quorum
needs this one, the command waits for the other, at most for --command-timeout.

Examples:
  cleatctl member leave
  cleatctl member leave --scaled-down`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "scaled-down", Usage: "Leave only if this pod's StatefulSet has been scaled down"},
			kube.ServiceAccountFlag(),
			lastOlderMemberFlag(),
		},
		Action: memberLeave,
	}
}

func memberLeave(c *cli.Context) error {
	if c.NArg() > 0 {
		return cmdline.Errorf("member leave takes no argument; to remove another member, use member remove")
	}
	return connect.WithSocket(c, memberFormats, func(ctx context.Context, s *connect.Session) error {
		if c.Bool("scaled-down") {
			if hasNoCluster(ctx, s.Admin()) {
				return nil
			}
			pod, err := os.Hostname()
			if err != nil {
				return err
			}
			member := s.Admin()
			if surplus, err := holdUnlessSurplus(ctx, member, c.String("service-account"), pod, quorumCheckInterval); !surplus {
				return err
			}
		}
		return leave(ctx, s)
	})
}

// hasNoCluster reports whether the machine is known to be in no cluster. One that waits for its repair
// may still be listed as a voter.
func hasNoCluster(ctx context.Context, member admin.AdminClient) bool {
	ctx, cancel := context.WithTimeout(ctx, quorumCheckTimeout)
	defer cancel()
	own, _ := member.Status(ctx, new(admin.StatusRequest)) // the next call reports an error
	return own.GetWaiting().GetCheck() == "cluster"
}

// holdUnlessSurplus reports whether a stopping pod's member must leave. The StatefulSet
// may be scaled down while the pod is held.
func holdUnlessSurplus(ctx context.Context, member admin.AdminClient, account, pod string, pause time.Duration) (bool, error) {
	if surplus, _ := podIsSurplus(ctx, account, pod); surplus { // an error shows again below
		return true, nil
	}
	pods := func(ctx context.Context) int { return wantedPods(ctx, account, pod) }
	if err := waitWhileNeeded(ctx, member, pods, pause); err != nil {
		return false, err
	}
	for attempt := 1; ; attempt++ {
		surplus, err := podIsSurplus(ctx, account, pod)
		if err == nil || attempt == quorumCheckAttempts || kube.HasCode(err, http.StatusForbidden) {
			return surplus, err
		}
		_ = backoff.Sleep(ctx, pause/4)
	}
}

// leaveRetryInterval is the retry delay while the cluster has no leader, for example because
// several members leave at once.
const leaveRetryInterval = 500 * time.Millisecond

func leave(ctx context.Context, s *connect.Session) error {
	own, err := s.Admin().Status(ctx, &admin.StatusRequest{})
	if err != nil {
		return fmt.Errorf("get the status: %w", err)
	}
	if own.GetAgent() != nil { // etcd's status would be that of another machine's member
		return errors.New("this machine has no member, it is an agent; cleatctl logout --agent logs it out")
	}
	if w := own.GetWaiting(); w != nil {
		return fmt.Errorf("no member runs here that could leave: %s", w.GetWhat())
	}
	local, err := s.Status(ctx, s.Endpoints()[0])
	if err != nil {
		return fmt.Errorf("find the ID of this member: %w", err)
	}
	id := local.Header.GetMemberId()
	if err := confirmRemoval(ctx, s, id); err != nil {
		return err
	}
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI) // the question may have outlasted the first one
	defer cancel()
	for {
		err := requestRemoval(ctx, s, id)
		if cmdline.ErrorCode(err) != codes.Unavailable || backoff.Sleep(ctx, leaveRetryInterval) != nil {
			return err
		}
	}
}

// podIsSurplus reports whether a pod's StatefulSet has been scaled down to fewer pods.
func podIsSurplus(ctx context.Context, account, pod string) (bool, error) {
	set, ordinal, err := statefulSetOf(ctx, account, pod)
	if kube.HasCode(err, http.StatusNotFound) {
		return false, nil // the whole cluster is deleted
	}
	return err == nil && set.excludes(ordinal), err
}

// statefulSetOf returns the StatefulSet of a pod, and the pod's ordinal.
func statefulSetOf(ctx context.Context, account, pod string) (set statefulSet, ordinal int, err error) {
	dash := strings.LastIndex(pod, "-")
	ordinal, err = strconv.Atoi(pod[dash+1:])
	if dash < 0 || err != nil {
		return set, 0, fmt.Errorf("%q is not the name of a pod in a StatefulSet, such as cleat-0", pod)
	}
	api, err := kube.NewClient(account)
	if err != nil {
		return set, 0, err
	}
	defer api.HTTP.CloseIdleConnections()
	namespace, err := api.Namespace()
	if err != nil {
		return set, 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // the command's may be an hour
	defer cancel()
	name := pod[:dash]
	if err := api.Call(ctx, http.MethodGet, "/apis/apps/v1/namespaces/"+url.PathEscape(namespace)+"/statefulsets/"+url.PathEscape(name), nil, &set); err != nil {
		return set, 0, fmt.Errorf("StatefulSet %s/%s: %w", namespace, name, err)
	}
	return set, ordinal, nil
}

// statefulSet has the fields of a StatefulSet that matter here.
type statefulSet struct {
	Metadata struct{ DeletionTimestamp string }
	Spec     struct {
		Replicas int
		Ordinals struct{ Start int }
	}
}

// excludes reports whether a pod has to go while others stay.
func (s *statefulSet) excludes(ordinal int) bool {
	first := s.Spec.Ordinals.Start
	return s.Spec.Replicas > 0 && (ordinal < first || ordinal >= first+s.Spec.Replicas)
}

const (
	quorumCheckInterval = 2 * time.Second
	quorumCheckTimeout  = 6 * time.Second
	quorumCheckAttempts = 3 // consecutive failures after which the member counts as down

	quorumTurnChecks = 5 // enough for a released member to stop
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
		failures++
		if err == nil {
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
	// size is the last result of [admin.StatusResponse.IntendedVoters].
	size int
	// needed counts the statuses in which the quorum needed the member, and spare those since.
	needed, spare int
}

// needs reports whether the cluster has a quorum only with the member that reports the
// status. A member that was needed stays so when the quorum seems lost, because one missing
// status looks the same. Members that were held leave in the order of their IDs, so that
// the later one sees the earlier one stop.
func (q *quorumWatch) needs(own *admin.StatusResponse) bool {
	var rank, up int // up counts only other voters
	voting := false
	for _, m := range own.GetMembers() {
		if m.GetLearner() || m.GetAnnounced() {
			continue
		}
		if m.GetId() < own.GetMemberId() {
			rank++
		}
		switch s := m.GetStatus(); {
		case m.GetId() == own.GetMemberId():
			voting = true
		case s != nil && !s.GetSpace().GetStalled():
			up++
		}
	}
	quorum := own.Quorum()
	q.size = own.IntendedVoters(q.size, 0)
	canSpare := quorum.CanSpare(own.GetMemberId())
	if !canSpare && (up+1 >= quorum.Majority() || q.needed > 0) {
		q.needed, q.spare = q.needed+1, 0
		return voting
	}
	q.spare++
	if !canSpare {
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
		q.size = own.IntendedVoters(max(q.size, pods-learners), 0)
	}
	return min(q.size, pods) >= admin.FewestWithSpare
}

// wantedPods returns how many pods a pod's StatefulSet is to have, or math.MaxInt if that
// is unknown, and zero if the pod has to go for good. An uninstall may take the pod's
// permissions before it takes the StatefulSet.
func wantedPods(ctx context.Context, account, pod string) int {
	set, ordinal, err := statefulSetOf(ctx, account, pod)
	switch {
	case kube.HasCode(err, http.StatusNotFound), kube.HasCode(err, http.StatusUnauthorized), kube.HasCode(err, http.StatusForbidden):
		return 0
	case err != nil:
		return math.MaxInt
	case set.Metadata.DeletionTimestamp != "", set.excludes(ordinal):
		return 0
	}
	return set.Spec.Replicas
}
