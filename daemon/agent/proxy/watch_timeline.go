// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

// timeline is one sequence of revisions. A restore or a recovery begins another one,
// in which the same numbers stand for other changes. Feeds, watchers and streams to
// the member belong to one timeline and never continue in the next: the watchers are
// canceled as by a compaction, so that their programs read the keys again.
//
// The hub's lock guards the fields.
type timeline struct {
	newest *watchResponse // the header with the highest revision; nil before the first response
	end    *watchResponse // cancels the watchers; nil while the timeline lasts
}

// reasonRestored is the reason for which the watchers of a timeline are canceled.
const reasonRestored = "cleat: the cluster was restored or recovered: read the keys again and watch from that revision"

// memberWatch is a watch stream to the member that yields responses of one timeline.
type memberWatch struct {
	grpc.ClientStream
	proxy    *Proxy
	hub      *hub
	timeline *timeline
	known    *watchResponse // the timeline's newest header before the stream was opened
	verified bool           // the member has reached that revision
}

// openMemberWatch opens a stream that continues a timeline.
func (p *Proxy) openMemberWatch(ctx context.Context, h *hub, t *timeline) (*memberWatch, error) {
	h.mu.Lock()
	known := t.newest
	h.mu.Unlock()
	up, err := p.openWatch(ctx, h.requiresLeader)
	if err != nil {
		return nil, err
	}
	return &memberWatch{ClientStream: up, proxy: p, hub: h, timeline: t, known: known}, nil
}

func (p *Proxy) openWatch(ctx context.Context, requiresLeader bool) (grpc.ClientStream, error) {
	if requiresLeader {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	}
	return p.conn.NewStream(p.budget.withRevisionLimit(ctx), anyStream, pb.Watch_Watch_FullMethodName, append(slices.Clip(callOptions), grpc.WaitForReady(true))...)
}

// receive returns the member's next response. If that is of another timeline, it ends
// the stream's timeline and fails with errHistory.
func (m *memberWatch) receive(ctx context.Context) (*watchResponse, error) {
	r, err := m.proxy.receiveWatch(m)
	if err != nil {
		return nil, err
	}
	continues, err := m.continues(ctx, r)
	if err != nil {
		return nil, err
	}
	if !continues {
		m.hub.endTimeline(m.timeline, r)
		return nil, errHistory
	}
	m.verified = true
	m.proxy.responded.noteFrom(r.cluster, r.revision)
	return r, nil
}

// continues reports whether a response is of the stream's timeline. The first one
// carries the member's revision. If that is lower than a known one, the member lags or
// the cluster has gone back, and only a linearizable read tells which.
func (m *memberWatch) continues(ctx context.Context, r *watchResponse) (bool, error) {
	switch {
	case m.known == nil:
		return true, nil
	case r.cluster != m.known.cluster:
		return false, nil
	case m.verified || r.revision >= m.known.revision:
		return true, nil
	}
	now, err := m.proxy.authStatus(ctx)
	if err != nil {
		return false, err
	}
	return now.Header.GetClusterId() == m.known.cluster && now.Header.GetRevision() >= m.known.revision, nil
}

func (h *hub) currentTimeline() *timeline {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.timeline
}

// isAhead reports whether a revision is later than all that a timeline is known to have.
// The timeline must have had a response.
func (h *hub) isAhead(t *timeline, revision int64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return revision > t.newest.revision
}

// observe notes the revision of a response. It fails with errHistory if the timeline
// has ended.
func (h *hub) observe(t *timeline, r *watchResponse) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return t.observe(r)
}

func (t *timeline) observe(r *watchResponse) error {
	if t.end != nil {
		return errHistory
	}
	if t.newest == nil || r.revision >= t.newest.revision {
		t.newest = r.headerOnly()
	}
	return nil
}

func (h *hub) refusal(err error) *watchResponse {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.timeline.refusal(err)
}

func (t *timeline) refusal(err error) *watchResponse {
	r := &watchResponse{header: []byte{watchHeader<<3 | byte(protowire.BytesType), 0}} // clients expect a header
	if t.newest != nil {
		r = t.newest.headerOnly()
	}
	r.created, r.canceled, r.cancelReason = true, true, status.Convert(err).Message()
	return r
}

// endTimeline removes all feeds, and begins the timeline of a response. Watchers
// without a feed start to read history, and find that their timeline has ended.
func (h *hub) endTimeline(t *timeline, first *watchResponse) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t.end != nil {
		return
	}
	t.end = &watchResponse{header: first.header, canceled: true, compactRevision: max(first.revision, 1), cancelReason: reasonRestored}
	h.timeline = &timeline{newest: first.headerOnly()}
	for _, f := range h.feeds {
		h.removeFeed(f)
	}
}

// endOf returns the response that cancels the watchers of a timeline, or nil while it
// lasts.
func (h *hub) endOf(t *timeline) *watchResponse {
	h.mu.Lock()
	defer h.mu.Unlock()
	return t.end
}
