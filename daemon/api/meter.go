// SPDX-License-Identifier: Apache-2.0

package api

import (
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// finishedCall is what the activity counters and the access log learn about a call.
type finishedCall struct {
	name     string
	request  any  // nil if it could not be decoded
	waits    bool // see waitsByDesign
	took     time.Duration
	received int
	sent     int64
	err      error
}

func (f *finishedCall) traffic() activity.Traffic {
	return activity.Traffic{Requests: 1, Received: int64(f.received), Sent: f.sent}
}

// reportUnary counts the traffic of a unary call, and reports the call.
func (d *dispatcher) reportUnary(c call, f *finishedCall, response any) {
	if c.authorizer == nil {
		return
	}
	now := c.start.Add(f.took)
	if f.err == nil {
		f.sent = int64(wire.Size(response))
		if txn, ok := f.request.(*pb.TxnRequest); ok {
			d.tracker.CountTxn(txn, wire.Succeeded(response), now, f.sent)
		}
	}
	d.tracker.Count(c.client(), now, f.traffic())
	d.report(c, f)
}

// report passes a call with one request to the access log, counts its keys, and
// remembers it if it was slow.
func (d *dispatcher) report(c call, f *finishedCall) {
	d.recorder.recordAccess(c, f.name, f.request, f.err)
	if f.err == nil {
		d.tracker.CountKeys(f.request, c.start.Add(f.took), f.traffic())
	}
	if f.took < activity.SlowAfter || f.waits {
		return
	}
	var key []byte
	if a, _ := describeAccess(f.request); len(a.Keys) > 0 {
		key = a.Keys[0].Key
	}
	d.tracker.RecordSlow(c.client(), c.start, f.took, f.name, key, resultCode(f.err).String(), f.sent)
}

// waitsByDesign reports whether a call's duration says nothing about this member, because
// it waits for other clients, or for members that may be down.
func waitsByDesign(service, name string) bool {
	return name == "Lock" || name == "Campaign" || name == "Observe" || service == activityService || service == admin.Admin_ServiceDesc.ServiceName
}

// streamMeter counts the traffic of a stream. It counts a request with the next response,
// which halves the updates of shared counters. One goroutine may receive while another sends.
type streamMeter struct {
	tracker *activity.Tracker
	caller  *caller

	requests, received atomic.Int64 // not counted yet
	sent               atomic.Int64 // the total bytes sent
}

// receive counts the earlier requests that have got no response, and notes a new one.
func (m *streamMeter) receive(bytes int) {
	if m.requests.Load() >= maxUncounted {
		m.count(0)
	}
	m.received.Add(int64(bytes))
	m.requests.Add(1)
}

// maxUncounted is more than the requests that a stream reads ahead of its handler.
const maxUncounted = 4

// count counts a response, and the requests before it.
func (m *streamMeter) count(sent int) {
	t := activity.Traffic{Sent: int64(sent)}
	if m.requests.Load() > 0 {
		t.Requests, t.Received = m.requests.Swap(0), m.received.Swap(0)
	}
	if t != (activity.Traffic{}) {
		m.sent.Add(t.Sent)
		m.tracker.Count(m.caller.client(), time.Now(), t)
	}
}
