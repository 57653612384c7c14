// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// An empty data directory is no reason for a cluster. Every start of a member is checked for that,
// and machines that have lost their disks boot before the operator has given them a token.
const (
	ruleOnRequest = "a cluster arises only from init, a restore, a recovery, or a bootstrap of all machines"
	ruleWaits     = "a machine without a cluster serves nothing and has no identity"

	stateWaits = "a machine that has lost its disk waits for the operator"
)

// noteCommand is called before cleatctl or cleatd runs a command on the machine.
func (m *machine) noteCommand(verb string) {
	if verb == "restore" || verb == "recover" {
		m.mayCreate = true
	}
}

// requestInit asks for a cluster, and returns before its member runs.
func (m *machine) requestInit(r *admin.InitRequest) error {
	m.mayCreate = true
	return m.sendInit(r)
}

// sendInit is requestInit for a machine that must refuse.
func (m *machine) sendInit(r *admin.InitRequest) error {
	err := m.callSocket(time.Minute, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := admin.NewAdminClient(conn).Init(ctx, r)
		return err
	})
	m.logf("init {%v}: %v", r, err)
	return err
}

// found runs init, and waits for the member. A crash may undo an accepted request, so callers repeat it.
func (m *machine) found(r *admin.InitRequest) error {
	if err := m.requestInit(r); err != nil {
		return err
	}
	if !m.awaitAny(time.Second, func() bool { return m.running() != nil && m.ready }) {
		return fmt.Errorf("%s has no member", m)
	}
	return nil
}

// checkOrigin is called before a member opens its log. The first member of a cluster needs a reason.
func (m *machine) checkOrigin() {
	c, id := m.cluster, m.clusterID()
	if c.origins[id] {
		return
	}
	if !m.mayCreate && !m.mayBootstrap() {
		c.failf(ruleOnRequest, "%s starts the cluster %x", m, id)
	}
	c.origins[id] = true
}

// mayBootstrap reports whether all other machines can have agreed that this one founds the first cluster.
func (m *machine) mayBootstrap() bool {
	c := m.cluster
	if len(c.origins) > 0 || !c.plan.bootstraps() || m != c.machines[0] {
		return false
	}
	return !slices.ContainsFunc(c.machines[:c.plan.voters], func(o *machine) bool { return o.process == nil })
}

// waitsFor returns what the status says that the machine waits for. It is nil if the machine has
// another role, or does not respond.
func (m *machine) waitsFor() (notice *admin.Notice) {
	_ = m.callSocket(200*time.Millisecond, func(ctx context.Context, conn *grpc.ClientConn) error { // it may be down
		s, err := admin.NewAdminClient(conn).Status(ctx, new(admin.StatusRequest))
		notice = s.GetWaiting()
		return err
	})
	return notice
}

// isRefusal reports whether a machine waits for the operator, because a member has refused it.
func isRefusal(n *admin.Notice) bool { return strings.HasPrefix(n.GetAdvice(), "correct that") }

// checkHasNothing is for a machine that no cluster can have admitted.
func (m *machine) checkHasNothing() {
	for _, path := range []string{"data/member.json", "data/pki", "data/state", "data/raft"} {
		if m.has(path) {
			m.cluster.failf(ruleWaits, "%s has %s", m, path)
		}
	}
	if m.putOften(healthKey, nil, 1) == nil {
		m.cluster.failf(ruleWaits, "%s acknowledges a write", m)
	}
}

// bootEmpty runs a held machine with an empty disk and no token for a moment, with or without the
// setting join. With an outside certificate, its clients would accept a cluster that it founded.
func (j *job) bootEmpty() {
	j.logf("it boots without a token")
	delete(j.settings, "token-file")
	if j.oneIn(2) {
		delete(j.settings, "join")
	}
	if file, isSet := j.settings["cluster-token-file"]; isSet {
		delete(j.settings, "cluster-token-file")
		defer func() { j.settings["cluster-token-file"] = file }()
	}
	j.startOnce()
	time.Sleep(j.duration(10*time.Millisecond, 2*j.cluster.plan.timeout))
	if j.waitsFor() != nil {
		j.cluster.reach(stateWaits)
	}
	j.checkHasNothing()
	j.kill()
}
