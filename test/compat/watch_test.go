// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// A watcher that keeps up gets one response for each revision, with that revision in
// the header.
func TestWatchResponses(t *testing.T) { compareWithEtcd(t, tenantVariants, watchResponses) }

func watchResponses(s *server) {
	writeHistory(s)
	w := s.openWatch()
	w.perResponse = true
	ids := []int64{w.watch("a", "c", 0), w.watch("\x00", "\x00", 0), w.watch("a", "", 14)}
	s.send(put("z", "unseen by some"))
	w.awaitRevision(ids[1], 17)
	for i, r := range []proto.Message{
		put("a", "1"), txnThen(opPut("a", "2"), opDelete("b", "d"), opPut("x", "2"), opPut("a/2", "2")), del("a", "b"), txnThen(opPut("a", "3"), opDelete("x", "y")),
	} {
		s.send(r)
		for _, id := range ids {
			w.awaitRevision(id, int64(18+i))
		}
	}
	w.finish()
}

func TestWatchIDs(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), watchIDs) }

func watchIDs(s *server) {
	w := s.openWatch()
	w.watch("a", "", 0)
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: 1})
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: 7})
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: 7})
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: 2})
	w.watch("a", "", 0) // skips 1 and 2
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: -1})
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: -9})
	w.cancel(7)
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: 7})
	w.cancel(0)
	w.watch("a", "", 0)
	s.send(put("a", "1"))
	for _, id := range []int64{1, 2, 3, 4, 7, noWatcher, -9} {
		w.awaitRevision(id, 2)
	}
	w.finish()
}

func TestWatchStart(t *testing.T) { compareWithEtcd(t, tenantVariants, watchStarts) }

func watchStarts(s *server) {
	writeHistory(s)
	w := s.openWatch()
	past := w.watch("\x00", "\x00", 9)
	w.awaitRevision(past, 16)
	oldest := w.watch("a", "b", 8)
	w.awaitRevision(oldest, 13)
	for _, compacted := range []int64{1, 7} {
		w.awaitCanceled(w.watch("a", "", compacted))
	}
	current, next, future := w.watch("c", "", 16), w.watch("c", "", 17), w.watch("c", "", 19)
	w.awaitRevision(current, 16)
	w.watch("c", "", -1)
	now := w.watch("c", "", 0)
	s.send(put("c", "17"), put("c", "18"), put("c", "19"), put("c", "20"))
	for _, id := range []int64{past, current, next, future, now} {
		w.awaitRevision(id, 20)
	}
	w.finish()
}

func TestWatchRanges(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		w := s.openWatch()
		var ids []int64
		for _, window := range keyRanges {
			if id := w.watch(window.key, window.end, 0); id != noWatcher {
				ids = append(ids, id)
			}
		}
		for _, key := range []string{"\x00", "a", "a/1", "a0", "b", "c", "none", "\xff", "\xff\xff"} {
			s.send(put(key, "first"), put(key, "second"))
		}
		s.send(del("\x00", "\x00"))
		for _, id := range ids {
			w.awaitRevision(id, 35)
		}
		w.finish()
	})
}

func TestWatchFilters(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), filteredWatches) }

func filteredWatches(s *server) {
	const noPut, noDelete = pb.WatchCreateRequest_NOPUT, pb.WatchCreateRequest_NODELETE
	writeHistory(s)
	w := s.openWatch()
	filtered := func(from int64, filters ...pb.WatchCreateRequest_FilterType) int64 {
		return w.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("\x00"), StartRevision: from, Filters: filters})
	}
	puts, deletes, doubled := filtered(0, noDelete), filtered(0, noPut), filtered(0, noPut, noPut)
	none, unknown := filtered(0, noPut, noDelete), filtered(0, 9)
	oldPuts, oldDeletes := filtered(8, noDelete), filtered(8, noPut)
	w.awaitRevision(oldPuts, 16)
	w.awaitRevision(oldDeletes, 13)
	s.send(put("a", "1"), txnThen(opDelete("a", ""), opPut("x", "1"), opDelete("b", "")), put("a", "2"), del("a", ""), put("y", "")) // revisions 17 to 21
	for _, id := range []int64{puts, unknown, oldPuts} {
		w.awaitRevision(id, 21)
	}
	for _, id := range []int64{deletes, doubled, oldDeletes} {
		w.awaitRevision(id, 20)
	}
	w.cancel(none)
	w.finish()
}

func TestWatchPreviousValues(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), previousValues)
}

func previousValues(s *server) {
	writeHistory(s)
	w := s.openWatch()
	live := w.create(&pb.WatchCreateRequest{Key: []byte("\x00"), RangeEnd: []byte("\x00"), PrevKv: true})
	// Previous values from before revision 8 are compacted.
	old := w.create(&pb.WatchCreateRequest{Key: []byte("\x00"), RangeEnd: []byte("\x00"), PrevKv: true, StartRevision: 8})
	w.awaitRevision(old, 16)
	s.send(put("a", "1"), put("a", "2"), put("new", "1"),
		txnThen(opPut("a", "3"), opDelete("b", "d"), op(&pb.PutRequest{Key: []byte("new"), IgnoreValue: true, Lease: 7})),
		&pb.LeaseRevokeRequest{ID: 7}, put("new", "again"), // revisions 17 to 22
	)
	for _, id := range []int64{live, old} {
		w.awaitRevision(id, 22)
	}
	w.finish()
}

// A compaction ends only the watchers that start before it.
func TestWatchEndsWithACompaction(t *testing.T) { compareWithEtcd(t, tenantVariants, compactedWatches) }

func compactedWatches(s *server) {
	writeHistory(s)
	w := s.openWatch()
	live := w.watch("a", "", 0)
	ended := w.watch("a", "", 5)
	w.awaitCanceled(ended)
	// The ID stays in use until the watcher is canceled.
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: ended})
	s.send(&pb.CompactionRequest{Revision: 16}, put("a", "1"))
	w.awaitRevision(live, 17)
	w.finish()
}

func TestWatchIgnoresUnknownRequests(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), unknownWatchRequests)
}

func unknownWatchRequests(s *server) {
	w := s.openWatch()
	w.send(&pb.WatchRequest{})
	w.create(&pb.WatchCreateRequest{})
	w.cancelUnknown(5)
	w.cancelUnknown(noWatcher)
	id := w.watch("a", "", 0)
	w.cancelUnknown(id + 1)
	// A client may close its side of the stream and still receive.
	if err := w.stream.CloseSend(); err != nil {
		s.Fatal(err)
	}
	s.send(put("a", "1"))
	w.awaitRevision(id, 2)
	w.finish()
}

// watchStream is a stream of watches. Its responses are recorded at the end, sorted
// by watcher, because servers may serve watchers in any order. After each request a
// scenario waits for the expected response, so that only one response is possible
// next.
type watchStream struct {
	*server
	stream    pb.Watch_WatchClient
	received  map[int64][]string // by watch ID
	revisions map[int64]int64    // by watch ID: of the last event
	requests  []string
	// perResponse records whole responses. Otherwise events are recorded one by one,
	// because a watcher that lags for a moment gets several revisions in one
	// response.
	perResponse bool
}

// noWatcher is the watch ID in responses that belong to no watcher or to all.
const noWatcher = -1

func (s *server) openWatch() *watchStream {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	s.Cleanup(cancel)
	stream, err := pb.NewWatchClient(s.conn).Watch(ctx)
	if err != nil {
		s.Fatal(err)
	}
	return &watchStream{server: s, stream: stream, received: make(map[int64][]string), revisions: make(map[int64]int64)}
}

// receive reads responses until found returns true.
func (w *watchStream) receive(what string, found func(*pb.WatchResponse) bool) *pb.WatchResponse {
	w.Helper()
	for {
		m, err := w.stream.Recv()
		if err != nil {
			w.Fatalf("%s: waiting for %s after %s and %v: %v", w.name, what, strings.Join(w.requests, "; "), w.received, err)
		}
		w.add(m)
		if found(m) {
			return m
		}
	}
}

func (w *watchStream) add(m *pb.WatchResponse) {
	w.Helper()
	response := outcome(nil, m, nil)
	all := w.received[m.WatchId]
	switch {
	case !w.perResponse && len(m.Events) > 0:
		for _, e := range m.Events {
			all = append(all, format(e))
		}
	case isProgress(m) && len(all) > 0 && all[len(all)-1] == response:
		// The number of progress notifications depends on the time.
	default:
		all = append(all, response)
	}
	w.received[m.WatchId] = all
	if len(m.Events) == 0 {
		return
	}
	if last := m.Events[len(m.Events)-1].Kv.ModRevision; m.Header.Revision < last {
		w.Errorf("%s: watcher %d: event of revision %d in a response of revision %d", w.name, m.WatchId, last, m.Header.Revision)
	}
	if first := m.Events[0].Kv.ModRevision; first <= w.revisions[m.WatchId] {
		w.Errorf("%s: watcher %d: revision %d after revision %d", w.name, m.WatchId, first, w.revisions[m.WatchId])
	}
	if !m.Fragment {
		w.revisions[m.WatchId] = m.Events[len(m.Events)-1].Kv.ModRevision
	}
}

// isProgress reports whether a response is a progress notification.
func isProgress(m *pb.WatchResponse) bool { return len(m.Events) == 0 && !m.Created && !m.Canceled }

func (w *watchStream) send(r *pb.WatchRequest) {
	w.Helper()
	w.requests = append(w.requests, format(r))
	if err := w.stream.Send(r); err != nil {
		w.Fatal(err)
	}
}

// create returns the ID of the new watcher, or -1 after a refusal.
func (w *watchStream) create(r *pb.WatchCreateRequest) int64 {
	w.Helper()
	w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: w.shiftRevisions(r).(*pb.WatchCreateRequest)}})
	return w.receive("a created watcher", func(m *pb.WatchResponse) bool { return m.Created }).WatchId
}

// watch creates a watcher for a key range that starts at a revision.
func (w *watchStream) watch(key, end string, from int64) int64 {
	w.Helper()
	return w.create(&pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end), StartRevision: from})
}

func (w *watchStream) cancel(id int64) {
	w.Helper()
	w.cancelUnknown(id)
	w.awaitCanceled(id)
}

// cancelUnknown cancels without waiting: a server does not respond if there is no such
// watcher.
func (w *watchStream) cancelUnknown(id int64) {
	w.Helper()
	w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
}

func (w *watchStream) awaitCanceled(id int64) {
	w.Helper()
	w.receive("a canceled watcher", func(m *pb.WatchResponse) bool { return m.Canceled && m.WatchId == id })
}

func (w *watchStream) requestProgress() {
	w.Helper()
	w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
	w.awaitProgress(noWatcher)
}

func (w *watchStream) awaitProgress(id int64) {
	w.Helper()
	w.receive("progress", func(m *pb.WatchResponse) bool { return isProgress(m) && m.WatchId == id })
}

// awaitRevision waits until a watcher has received all events up to a revision that
// has one for it.
func (w *watchStream) awaitRevision(id, revision int64) {
	w.Helper()
	revision += w.baseRevision
	if w.revisions[id] < revision {
		w.receive(fmt.Sprintf("revision %d at %d", revision, id), func(*pb.WatchResponse) bool { return w.revisions[id] >= revision })
	}
}

// finish adds the responses to the transcript.
func (w *watchStream) finish() {
	w.Helper()
	if err := w.stream.CloseSend(); err != nil {
		w.Fatal(err)
	}
	asked := strings.Join(w.requests, "; ")
	for _, id := range sortedKeys(w.received) {
		w.record(fmt.Sprintf("watcher %d of %s", id, asked), strings.Join(slices.Clone(w.received[id]), "\n\t"))
	}
}

// putLarge puts n keys in one transaction of nearly the maximum size.
func putLarge(fill byte, n int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for i := range n {
		r.Success = append(r.Success, opPut(fmt.Sprintf("k%02d", i), string(bytes.Repeat([]byte{fill}, 1400<<10/n))))
	}
	return r
}

// With previous values, the events of a large transaction do not fit into one
// response. A watcher can ask for fragments.
func TestWatchFragments(t *testing.T) {
	compareWithEtcd(t, tenantVariants, func(s *server) {
		w := s.openWatch()
		w.perResponse = true
		var ids []int64
		for _, fragment := range []bool{true, false} {
			for _, previous := range []bool{true, false} {
				ids = append(ids, w.create(&pb.WatchCreateRequest{
					Key: []byte("k"), RangeEnd: []byte("l"), Fragment: fragment, PrevKv: previous,
				}))
			}
		}
		for i, r := range []proto.Message{putLarge('a', 100), putLarge('b', 100), putLarge('c', 7), putLarge('d', 1), putLarge('e', 1), put("k", "small")} {
			s.send(r)
			for _, id := range ids {
				w.awaitRevision(id, int64(i+2))
			}
		}
		w.finish()
	})
}

// Watchers get whole revisions, whatever the size of the history.
func TestWatchLongHistory(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket}, func(s *server) {
		for i := range 40 {
			s.send(put100(i % 30))
		}
		for i := range 8 {
			s.send(putLarge('a'+byte(i), 3))
		}
		w := s.openWatch()
		for _, from := range []int64{2, 20, 45} {
			for _, fragment := range []bool{true, false} {
				id := w.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: from, Fragment: fragment})
				w.awaitRevision(id, 49)
			}
		}
		s.send(put("k", "live"))
		for id := range int64(6) {
			w.awaitRevision(id, 50)
		}
		w.finish()
	})
}

func TestWatchProgress(t *testing.T) { compareWithEtcd(t, tenantVariants, progressNotices) }

func progressNotices(s *server) {
	w := s.openWatch()
	id := w.watch("a", "", 0)
	w.requestProgress()
	s.send(put("b", "1"), put("b", "2"))
	w.requestProgress()
	s.send(put("a", "1"))
	w.awaitRevision(id, 4)
	w.requestProgress()
	other := w.watch("b", "", 2)
	w.awaitRevision(other, 3)
	w.requestProgress()
	w.cancel(id)
	w.requestProgress()
	w.finish()
}

func TestWatchProgress_Periodic(t *testing.T) {
	t.Parallel()
	etcdFlags, ourFlags := "--watch-progress-notify-interval=100ms", "--watch-progress-interval=100ms"
	body := func(s *server) {
		w := s.openWatch()
		idle := w.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		w.watch("b", "", 0)
		w.awaitProgress(idle)
		s.send(put("a", "1"))
		w.awaitRevision(idle, 2)
		w.awaitProgress(idle)
		s.send(put("c", "1"))
		w.receive("progress at 3", func(m *pb.WatchResponse) bool { return isProgress(m) && m.Header.Revision == 3 })
		w.finish()
	}
	want, got := etcdPlaintext.open(t, etcdFlags), cleatSocket.open(t, ourFlags)
	body(want)
	body(got)
	compareTranscripts(t, got.transcript, want.transcript)
}
