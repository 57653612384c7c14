// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/api/internal/activity"
	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
)

// meter counts the traffic of one call for its client. The user of a token is known only
// once the handler has checked it, and a second check would cost a signature or a lock.
// So the call's context leads the authorizer to the meter, and requests are counted
// with their responses.
type meter struct {
	tracker    *activity.Tracker // nil: the caller was refused, and nothing is counted
	connection activity.Client
	tokenUser  atomic.Pointer[string] // overrides the connection's user
}

type meterKey struct{}

// start returns the context for the call's handler.
func (m *meter) start(ctx context.Context, t *activity.Tracker, from *admission.Peer, mayUseToken bool) context.Context {
	if from == nil {
		return ctx
	}
	m.tracker, m.connection = t, activity.Client{User: from.Identity.Name, Address: from.Host(ctx)}
	if !mayUseToken {
		return ctx
	}
	return context.WithValue(ctx, meterKey{}, m)
}

func (m *meter) client() activity.Client {
	if user := m.tokenUser.Load(); user != nil {
		return activity.Client{User: *user, Address: m.connection.Address}
	}
	return m.connection
}

// finish counts a call with one request and one response.
func (m *meter) finish(f *finishedCall, reply any) {
	if m.tracker == nil {
		return
	}
	now := f.start.Add(f.took)
	if f.err == nil {
		f.traffic.Sent = int64(wire.Size(reply))
		if txn, ok := f.request.(*pb.TxnRequest); ok {
			m.tracker.CountTxn(txn, wire.Succeeded(reply), now, f.traffic.Sent)
		}
	}
	m.tracker.Count(m.client(), now, f.traffic)
	m.countRequest(f, now)
}

type finishedCall struct {
	name    string
	request any
	waits   bool // see waitsByDesign
	start   time.Time
	took    time.Duration
	traffic activity.Traffic
	err     error
}

// countRequest counts the keys of a call, and records it if it was slow.
func (m *meter) countRequest(f *finishedCall, now time.Time) {
	if f.err == nil {
		m.tracker.CountKeys(f.request, now, f.traffic)
	}
	if f.took < activity.SlowAfter || f.waits {
		return
	}
	var key []byte
	if a, _ := describeAccess(f.request); len(a.Keys) > 0 {
		key = a.Keys[0].Key
	}
	m.tracker.RecordSlow(m.client(), f.start, f.took, f.name, key, resultCode(f.err).String(), f.traffic.Sent)
}

// waitsByDesign reports whether a call's duration says nothing about this member, because
// it waits for other clients, or for members that may be down.
func waitsByDesign(service, name string) bool {
	return name == "Lock" || name == "Campaign" || name == "Observe" || service == activityService || service == admin.Admin_ServiceDesc.ServiceName
}

// streamMeter is the meter of a stream. One goroutine may receive while another sends.
type streamMeter struct {
	meter
	requests, received atomic.Int64 // not counted yet
	sent               atomic.Int64 // in all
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
		m.tracker.Count(m.client(), time.Now(), t)
	}
}

// noteTokenUser tells the meter of a call whose token it has.
func noteTokenUser(ctx context.Context, name string) {
	if m, ok := ctx.Value(meterKey{}).(*meter); ok {
		m.tokenUser.Store(&name)
	}
}
