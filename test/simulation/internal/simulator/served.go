// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/raft"
)

const (
	ruleReplays    = "a member serves nothing older than before its restart"
	stateReplaying = "a member without a quorum refuses reads after a crash"
)

// served is the newest state that the member of a machine has had, in any of its starts.
type served struct {
	cluster, member uint64
	revision        int64
	beforeStart     int64 // the revision before its last start
}

// continueServed begins a new record if the member or its cluster is another one.
func (m *member) continueServed() {
	s := &m.machine.served
	if cluster := m.machine.clusterID(); s.cluster != cluster || s.member != m.id {
		*s = served{cluster: cluster, member: m.id}
	}
	s.beforeStart = s.revision
}

// noteApplied records the revision after entries.
func (m *member) noteApplied(entries []raft.Entry) {
	s := &m.machine.served
	s.revision = max(s.revision, m.state.Store().Revision())
	if w := m.machine.cluster.witness; w != nil && len(entries) > 0 {
		h, last := w.history(s.cluster), entries[len(entries)-1]
		if n := len(h.applied); n == 0 || h.applied[n-1].Index < last.Index {
			h.applied = append(h.applied, appliedEntry{raft.LogEnd{Term: last.Term, Index: last.Index}, m.state.Store().Revision()})
		}
	}
}

// checkServed makes requests that need no quorum. Each may fail, but none may return less
// than the member has had. A patient client waits for the member's own timeouts.
func (m *machine) checkServed(conn *grpc.ClientConn, patient bool) {
	had, timeout := m.served, 20*time.Millisecond
	if patient {
		timeout = 1200 * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	read := &pb.RangeRequest{Key: []byte(healthKey), Serializable: true}
	check := func(request string, h *pb.ResponseHeader, err error) {
		switch {
		case says(err, "has not replayed"):
			m.cluster.reach(stateReplaying)
		case err == nil && h.MemberId == had.member && h.ClusterId == had.cluster && h.Revision < had.revision:
			m.cluster.failf(ruleReplays, "%s responds to %s with revision %d, and had %d", m, request, h.Revision, had.revision)
		}
	}
	go func() {
		r, err := pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: read}}}})
		check("a transaction", r.GetHeader(), err)
	}()
	go func() {
		if stream, err := pb.NewWatchClient(conn).Watch(ctx); err == nil {
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: read.Key}}}) // Recv returns the error
			r, err := stream.Recv()
			check("a watch", r.GetHeader(), err)
			if r.GetCreated() && !r.Canceled {
				m.checkVouched("a watch", r.Header)
			}
		}
	}()
	r, err := pb.NewKVClient(conn).Range(ctx, read)
	check("a range", r.GetHeader(), err)
	time.Sleep(time.Millisecond) // for the other responses
}

// checkSnapshot is checkServed for a snapshot.
func (m *machine) checkSnapshot() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if s, err := m.saveSnapshot(ctx, withoutQuorum); err == nil {
		_ = os.Remove(s.path) // it only takes memory
	}
}
