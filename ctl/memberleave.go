// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

func memberLeaveCommand() *cli.Command {
	return &cli.Command{
		Name:  "leave",
		Usage: "Remove this machine's member from the cluster",
		Description: `As "cleatctl member remove" with the ID of the member whose Unix socket is used. It is
repeated for --command-timeout while the cluster has no leader.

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
			serviceAccountFlag(),
		},
		Action: memberLeave,
	}
}

func memberLeave(c *cli.Context) error {
	if c.NArg() > 0 {
		return usageErrorf("member leave takes no argument; to remove another member, use member remove")
	}
	return withSocketSession(c, memberFormats, func(ctx context.Context, s *session) error {
		if c.Bool("scaled-down") {
			pod, err := os.Hostname()
			if err != nil {
				return err
			}
			member := s.admin()
			if surplus, err := holdUnlessSurplus(ctx, member, c.String("service-account"), pod, quorumCheckInterval); !surplus {
				return err
			}
		}
		return s.leave(ctx)
	})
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
		if err == nil || attempt == quorumCheckAttempts || hasCode(err, http.StatusForbidden) {
			return surplus, err
		}
		_ = backoff.Sleep(ctx, pause/4)
	}
}

// leaveRetryInterval is the retry delay while the cluster has no leader, for example because
// several members leave at once.
const leaveRetryInterval = 500 * time.Millisecond

func (s *session) leave(ctx context.Context) error {
	own, err := s.admin().Status(ctx, &admin.StatusRequest{})
	if err != nil {
		return fmt.Errorf("get the status: %w", err)
	}
	if own.GetAgent() != nil { // etcd's status would be that of another machine's member
		return errors.New("this machine has no member, it is an agent; cleatctl logout --agent logs it out")
	}
	local, err := s.Status(ctx, s.Endpoints()[0])
	if err != nil {
		return fmt.Errorf("find the ID of this member: %w", err)
	}
	for {
		err := memberRemove(ctx, s, local.Header.GetMemberId())
		if errorCode(err) != codes.Unavailable || backoff.Sleep(ctx, leaveRetryInterval) != nil {
			return err
		}
	}
}

// podIsSurplus reports whether a pod's StatefulSet has been scaled down to fewer pods.
func podIsSurplus(ctx context.Context, account, pod string) (bool, error) {
	set, ordinal, err := statefulSetOf(ctx, account, pod)
	if hasCode(err, http.StatusNotFound) {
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
	api, err := newKubernetesAPI(account)
	if err != nil {
		return set, 0, err
	}
	defer api.http.CloseIdleConnections()
	namespace, err := api.namespace()
	if err != nil {
		return set, 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // the command's may be an hour
	defer cancel()
	name := pod[:dash]
	if err := api.call(ctx, http.MethodGet, "/apis/apps/v1/namespaces/"+url.PathEscape(namespace)+"/statefulsets/"+url.PathEscape(name), nil, &set); err != nil {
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
