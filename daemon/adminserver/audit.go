// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki/audit"
)

const (
	maxEventsPerMessage = 500
	// auditInterval is the shortest time between two updates for a client that follows
	// the audit log. Each update reads all events.
	auditInterval = 200 * time.Millisecond
)

// Audit streams the audit log of the CA.
func (s *Server) Audit(r *admin.AuditRequest, out grpc.ServerStreamingServer[admin.AuditResponse]) error {
	var since time.Time
	if r.Since != nil {
		since = r.Since.AsTime()
	}
	sent := lastSent{}
	for {
		changed := s.config.Authority.EventsChanged()
		events, err := s.config.Authority.Events(out.Context(), since)
		if err != nil {
			return statusError(s.log, "Audit", err)
		}
		if err := sendEvents(out, sent.unsent(events)); err != nil || !r.Follow {
			return err
		}
		if err := awaitEvents(out.Context(), changed); err != nil {
			return statusError(s.log, "Audit", err)
		}
	}
}

func awaitEvents(ctx context.Context, changed <-chan struct{}) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(auditInterval):
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-changed:
		return nil
	}
}

func sendEvents(out grpc.ServerStreamingServer[admin.AuditResponse], events []audit.Event) error {
	for batch := range slices.Chunk(events, maxEventsPerMessage) {
		response := new(admin.AuditResponse)
		for _, e := range batch {
			response.Events = append(response.Events, auditEvent(e))
		}
		if err := out.Send(response); err != nil {
			return err
		}
	}
	return nil
}

// lastSent holds the number of the last event sent from each sequence.
type lastSent map[eventSequence]uint64

type eventSequence struct {
	member uint64
	ring   string
}

// unsent returns the events that were not sent yet, and marks them as sent.
func (n lastSent) unsent(events []audit.Event) []audit.Event {
	var out []audit.Event
	for _, e := range events {
		at := eventSequence{e.Member, e.Kind.Ring()}
		if last, sent := n[at]; sent && e.Sequence <= last {
			continue
		}
		out = append(out, e)
	}
	for _, e := range out {
		at := eventSequence{e.Member, e.Kind.Ring()}
		n[at] = max(n[at], e.Sequence)
	}
	return out
}

func auditEvent(e audit.Event) *admin.AuditEvent {
	form := &admin.AuditEvent{
		Time: timestamppb.New(e.Time), Member: e.Member, Act: string(e.Kind), What: e.Message, By: e.By,
		Name: e.Name, Profile: e.Profile, Serial: e.Serial, Subject: e.Subject, Token: e.Token,
		Door: e.Listener, Remote: e.Remote, Reason: e.Reason, Detail: e.Detail, Count: int64(e.Count),
	}
	if !e.NotAfter.IsZero() {
		form.NotAfter = timestamppb.New(e.NotAfter)
	}
	return form
}
