// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// allWatchers is the ID of a response that concerns the whole stream.
const allWatchers = -1

// acceptLocked checks a response. If it finds a problem, it may be called again.
func (s *watchStream) acceptLocked(r *pb.WatchResponse) string {
	revision := r.GetHeader().GetRevision()
	i := slices.IndexFunc(s.watchers, func(v *watcher) bool { return v.id == r.WatchId })
	switch {
	case revision > s.w.revision():
		return fmt.Sprintf("gets revision %d, but the log ends at %d", revision, s.w.revision())
	case r.Created && (len(s.creating) == 0 || i >= 0):
		return fmt.Sprintf("gets an unexpected {%s}", text(r))
	case r.Created:
		v := s.creating[0]
		return about(v, s.createdLocked(v, r))
	case r.WatchId == allWatchers:
		for _, v := range s.watchers {
			if problem := s.w.progressLocked(v, revision); problem != "" {
				return about(v, problem)
			}
		}
		s.progress = r.Header
		return ""
	case i < 0: // a watcher may be compacted while its client cancels it
		return unless(r.Canceled && r.CompactRevision == 0, "gets {%s} for no watcher", text(r))
	case r.Canceled:
		if problem := s.w.canceledLocked(s.watchers[i], r); problem != "" {
			return about(s.watchers[i], problem)
		}
		if r.CompactRevision != 0 && !s.watchers[i].canceled {
			s.spent = append(s.spent, r.WatchId)
		}
		s.watchers = slices.Delete(s.watchers, i, i+1)
		return ""
	case len(r.Events) == 0 && !s.watchers[i].create.ProgressNotify:
		return about(s.watchers[i], "gets progress that it has not asked for")
	case len(r.Events) == 0:
		return about(s.watchers[i], s.w.progressLocked(s.watchers[i], revision))
	}
	s.seen = max(s.seen, r.Events[0].GetKv().GetModRevision())
	return about(s.watchers[i], s.w.eventsLocked(s.watchers[i], r))
}

func about(v *watcher, problem string) string {
	if problem == "" {
		return ""
	}
	return fmt.Sprintf("has a watcher (%v) before revision %d, which %s", v.call, v.next, problem)
}

func (v *watcher) span() span { return span{v.create.Key, v.create.RangeEnd} }

// permitted reports whether the watcher's permission was as given at a point from first on.
// A token that is sent while authentication is off may or may not name its user later.
func (w *Workload) permitted(v *watcher, first int, want bool) bool {
	return v.user == passwordUser || w.rulesSince(first, func(r *rules) bool { return (r.mayRead(r.as(v.user), v.span()) == nil) == want })
}

func (s *watchStream) createdLocked(v *watcher, r *pb.WatchResponse) string {
	w, empty := s.w, !v.span().contains(v.create.Key)
	because := func(err error) bool { return strings.HasSuffix(r.CancelReason, rpctypes.ErrorDesc(err)) }
	switch revision := r.GetHeader().GetRevision(); {
	case r.Canceled && because(rpctypes.ErrGRPCPermissionDenied):
		if !w.permitted(v, 0, false) {
			return "is denied"
		}
	case r.Canceled && strings.HasSuffix(r.CancelReason, "range is empty"):
		if !empty {
			return "is refused as empty"
		}
	case r.Canceled && because(rpctypes.ErrGRPCCompacted) && v.next < 0:
	case r.Canceled && strings.Contains(r.CancelReason, "duplicate watch ID"):
		if !slices.Contains(s.usedIDs, v.id) {
			return "is refused as a duplicate"
		}
	case r.Canceled && (because(rpctypes.ErrGRPCAuthOldRevision) || because(rpctypes.ErrGRPCUserEmpty)):
	case r.Canceled && s.token != "" && because(rpctypes.ErrGRPCInvalidAuthToken):
	case r.Canceled:
		w.failures = append(w.failures, failure{v.call, fmt.Errorf("refused: %s", r.CancelReason)})
	case empty || v.next < 0 || v.create.WatchId != 0 && r.WatchId != v.create.WatchId:
		return fmt.Sprintf("is created as {%s}", text(r))
	case v.next == 0 && revision < v.seen:
		return fmt.Sprintf("begins after revision %d, but its stream has had an event of %d before", revision, v.seen)
	// An agent repeats the newest header of its watches, which may be of its last member.
	case v.next == 0 && !s.target.Agent && r.GetHeader().GetMemberId() == v.floor.member && revision < v.floor.revision:
		return fmt.Sprintf("begins after revision %d, but its member has responded with %d before", revision, v.floor.revision)
	case !w.permitted(v, w.floorOf(v.call, r.Header), true):
		return "is created without permission"
	default:
		v.id = r.WatchId
		if v.next == 0 {
			v.next = revision + 1
		}
		s.watchers, s.usedIDs = append(s.watchers, v), append(s.usedIDs, v.id)
	}
	s.creating = s.creating[1:]
	return ""
}

// due returns the versions that a watcher still has to get, up to a revision.
func (w *Workload) due(v *watcher, last int64) (kvs []*mvccpb.KeyValue) {
	for revision := v.next; revision <= last; revision++ {
		for _, kv := range w.changes[revision].kvs {
			filter := pb.WatchCreateRequest_NOPUT
			if kv.Version == 0 {
				filter = pb.WatchCreateRequest_NODELETE
			}
			if v.span().contains(kv.Key) && !slices.Contains(v.create.Filters, filter) {
				kvs = append(kvs, kv)
			}
		}
	}
	return kvs
}

func (w *Workload) progressLocked(v *watcher, revision int64) string {
	if revision < v.next-1 {
		return fmt.Sprintf("is led back by progress at %d", revision)
	}
	if due := w.due(v, revision); len(due) > 0 {
		return fmt.Sprintf("gets progress at %d without {%s}", revision, text(due[0]))
	}
	v.next = revision + 1
	w.config.Reach(reachProgress)
	return ""
}

func (w *Workload) canceledLocked(v *watcher, r *pb.WatchResponse) string {
	switch {
	case r.CompactRevision != 0:
		if r.CompactRevision <= v.next || !w.since(0, func(at int) bool { return w.points[at].compacted == r.CompactRevision }) {
			return fmt.Sprintf("is canceled by a compaction at %d (%q) that it does not need or that never was", r.CompactRevision, r.CancelReason)
		}
		if w.followsFromMemory(v) {
			return fmt.Sprintf("is canceled by a compaction at %d, although its member has its events in memory", r.CompactRevision)
		}
		w.config.Reach(reachCompacted)
	case v.canceled:
	case strings.HasSuffix(r.CancelReason, rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied)) && w.permitted(v, 0, false):
		w.config.Reach(reachRevoked)
	default:
		return fmt.Sprintf("is canceled: %q", r.CancelReason)
	}
	return ""
}

// followsFromMemory reports whether a compaction must not cancel a watcher. Its start was
// not compacted when it was created, its member has applied all that it lacks, and that
// fits well into the event cache.
func (w *Workload) followsFromMemory(v *watcher) bool {
	if v.target.Agent || v.next == v.create.StartRevision || w.madeAt[v.next] <= v.target.Interrupted() {
		return false
	}
	bytes := 0
	for _, c := range w.changes[v.next:] {
		for _, kv := range c.kvs {
			bytes += proto.Size(kv) + 64
		}
	}
	return 2*bytes <= w.config.EventCache
}

func (w *Workload) eventsLocked(v *watcher, r *pb.WatchResponse) string {
	events := slices.Concat(v.fragments, r.Events)
	if r.Fragment {
		v.fragments = events
		w.config.Reach(reachFragment)
		return unless(v.create.Fragment, "gets a fragment that it has not asked for")
	}
	last := events[len(events)-1].GetKv().GetModRevision()
	if last > r.GetHeader().GetRevision() {
		return fmt.Sprintf("gets an event of revision %d with the header {%s}", last, text(r.Header))
	}
	due := w.due(v, last)
	for i, got := range events {
		if i == len(due) {
			return fmt.Sprintf("gets the surplus event {%s}", text(got))
		}
		if want := w.event(v, due[i], got.PrevKv != nil); !proto.Equal(got, want) {
			return "gets an event that " + mismatch(got, want)
		}
	}
	if len(due) > len(events) {
		return fmt.Sprintf("gets a revision without {%s}", text(due[len(events)]))
	}
	if !w.permitted(v, w.pointOf(last), true) {
		return fmt.Sprintf("gets revision %d without permission", last)
	}
	if floor := &v.target.floor; floor.member == r.Header.MemberId { // no later read is older than the event
		floor.revision = max(floor.revision, last)
	}
	v.next, v.fragments = last+1, nil
	w.events += len(events)
	return ""
}

// event returns a version as a watcher gets it. It may lack a compacted previous one.
func (w *Workload) event(v *watcher, kv *mvccpb.KeyValue, hasPrevious bool) *mvccpb.Event {
	e := &mvccpb.Event{Kv: kv}
	if kv.Version == 0 {
		e.Type = mvccpb.Event_DELETE
	}
	if v.create.PrevKv && kv.Version != 1 && (hasPrevious || kv.ModRevision > w.now().compacted) {
		e.PrevKv = w.get(kv.Key, kv.ModRevision-1)
	}
	return e
}
