// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Every connection of a client checks the header of each response of the KV service. A member
// that lacks its data catches up within milliseconds, so clients also visit each member at the
// moment at which it is ready.
const ruleVouched = "no client gets a response from an empty or foreign store"

// memberID names a member among those of all clusters.
type memberID struct{ cluster, member uint64 }

// settleHome is called when the cluster has formed. From then on clients belong to it, and it has
// a revision that no empty store has.
func (c *cluster) settleHome() {
	first := c.members()[0]
	c.requireSoon(ruleResponses, func() error { return first.putOften(healthKey, nil, 1) })
	c.checkRecovery()
	c.home = first.clusterID()
}

// isHome reports whether an ID is that of the first cluster, and stands for a single history.
func (c *cluster) isHome(cluster uint64) bool {
	return cluster == c.home && c.hasOneHistory()
}

// hasOneHistory reports whether no fault was allowed to fork the first cluster or lose its writes.
func (c *cluster) hasOneHistory() bool { return !c.consensus.Abandoned(c.home) }

// newestRevision returns the highest revision that a member of a cluster has applied.
func (c *cluster) newestRevision(cluster uint64) (revision int64) {
	for _, m := range c.members() {
		if m.served.cluster != cluster {
			continue
		}
		revision = max(revision, m.served.revision)
		if r := m.running(); r != nil && r.id == m.served.member { // it may be in the middle of Apply
			revision = max(revision, r.state.Store().Revision())
		}
	}
	return revision
}

// noteAdmission is called before a member opens its log. It records itself in the cluster only
// after its first start, so it has all earlier revisions once it has caught up with that.
func (m *member) noteAdmission() {
	c, id := m.machine.cluster, memberID{m.machine.served.cluster, m.id}
	if _, known := c.admissions[id]; !known {
		c.admissions[id] = c.newestRevision(id.cluster)
	}
}

// checkHeaders is the interceptor of all connections to the machine.
func (m *machine) checkHeaders(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, response, conn, options...)
	r, hasHeader := response.(interface{ GetHeader() *pb.ResponseHeader })
	if err == nil && hasHeader && strings.HasPrefix(method, "/etcdserverpb.KV/") {
		m.checkVouched(method, r.GetHeader())
	}
	return err
}

// checkVouched checks a response with data. Once the disasters begin, the witness decides which
// cluster may respond.
func (m *machine) checkVouched(request string, h *pb.ResponseHeader) {
	c := m.cluster
	if c.home == 0 || m.atSite || c.consensus.Abandoned(h.GetClusterId()) {
		return
	}
	least := c.admissions[memberID{h.GetClusterId(), h.GetMemberId()}]
	if m.role == agent { // its cache may be older than the member
		least = min(least, 2)
	}
	switch {
	case h.GetClusterId() != c.home && c.witness == nil:
		c.failf(ruleVouched, "%s responds to %s for cluster %x; want %x", m, request, h.GetClusterId(), c.home)
	case h.GetRevision() < least:
		c.failf(ruleVouched, "%s responds to %s with revision %d, and its cluster had %d before it joined", m, request, h.GetRevision(), least)
	}
}

// visit sends requests that need no quorum to a machine that has just become ready: at its
// socket or its port, and with a revoked certificate.
func (m *machine) visit() {
	c := m.cluster
	if c.home == 0 || m.role == agent || c.probes[m] == nil { // no client knows a stray
		return
	}
	go m.useNewestRevoked()
	var conn *grpc.ClientConn
	switch {
	case m.fleet.starts%2 == 0:
		conn = m.newClient(insecure.NewCredentials(), m.dialSocket)
	case c.outside != nil:
		conn = m.connectWith(c.outside.issue("root"))
	default:
		conn = m.connect("root")
	}
	defer conn.Close()
	m.checkServed(conn, true)
}
