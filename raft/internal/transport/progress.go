// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
)

// How a transfer outlasts its timeout.
//
// A sender cannot tell a slow link from a broken one: its writes only fill buffers. So
// the receiver says in its responses to heartbeats whether it is busy with a transfer,
// and the timeout of a message or a checkpoint counts from the last such response. The
// flag is NoRetryBackoff, which hraft and older versions ignore in a heartbeat's response.
//
// A transfer also fills the queue of a slow link, and heartbeats wait behind it. A leader
// that needs the member would lose its lease, and with it the transfer, again and again. So
// while a heartbeat is late, hraft gets the last busy response once more. Nothing relies
// on the lease for safety: reads confirm the leadership by themselves.
//
// A message that breaks is sent again from its beginning, so messages are only as large
// as a member takes within an election timeout.

// minMessageBytes is the limit of the first message to a member, and the lowest.
const minMessageBytes = 1 << 20

// reception is a follower's side. The zero value is ready for use.
type reception struct {
	arrived  atomic.Bool  // a part of a transfer has arrived since the last heartbeat
	handling atomic.Int32 // complete messages that wait for their response
}

// busy is called once for each heartbeat.
func (r *reception) busy() bool { return r.arrived.Swap(false) || r.handling.Load() > 0 }

// NoteReceived records that a part of a checkpoint has arrived.
func (t *Transport) NoteReceived() { t.reception.arrived.Store(true) }

// links is the leader's side. The zero value is ready for use.
type links struct {
	mu       sync.Mutex
	byMember map[hraft.ServerID]*link
}

// link is what the leader knows of the transfers to one member in one term. links.mu
// protects it.
type link struct {
	term         uint64
	messageBytes int        // limits the next message
	onBusy       func()     // of the transfer in flight; nil: there is none
	busyAt       time.Time  // of its last response, if a transfer was in flight or due
	late         *heartbeat // in flight, although hraft has got a response; nil: none
	lag          lag
}

// with calls use under the lock. The link of an earlier term is a throwaway.
func (l *links) with(id hraft.ServerID, term uint64, use func(*link)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	known := l.byMember[id]
	if known != nil && known.term == term {
		use(known)
		return
	}
	fresh := &link{term: term, messageBytes: minMessageBytes}
	if l.byMember == nil {
		l.byMember = map[hraft.ServerID]*link{}
	}
	if known == nil || known.term < term {
		l.byMember[id] = fresh
	}
	use(fresh)
}

// OnBusy calls extend whenever a member says that it is busy with a transfer, until stop
// returns. extend must not wait. hraft sends one transfer at a time to a member.
func (t *Transport) OnBusy(id hraft.ServerID, term uint64, extend func()) (stop func()) {
	t.links.with(id, term, func(l *link) { l.onBusy = extend })
	return func() { t.links.with(id, term, func(l *link) { l.onBusy = nil }) }
}

// noteBusy extends a transfer only for a leader. hraft's heartbeats go on for as long as
// the transfer does, and would keep the member from voting.
func (t *Transport) noteBusy(id hraft.ServerID, term uint64) {
	r := t.config.Raft()
	t.links.with(id, term, func(l *link) {
		if l.onBusy != nil && r != nil && r.State() == hraft.Leader {
			l.busyAt = time.Now()
			l.onBusy()
		}
	})
}

// heartbeat is one that is sent on a goroutine of its own.
type heartbeat struct {
	done  chan struct{} // closed when the fields below are set
	reply hraft.AppendEntriesResponse
	err   error
}

// lateFraction: a heartbeat is late after this part, 1/4, of the election timeout.
const lateFraction = 4

// exchangeHeartbeat repeats the last response if the member is busy and the next one is late.
// The following call then waits for the same heartbeat.
func (t *Transport) exchangeHeartbeat(id hraft.ServerID, at hraft.ServerAddress, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	var h *heartbeat
	var busy bool
	t.links.with(id, args.Term, func(l *link) { h, l.late, busy = l.late, nil, time.Since(l.busyAt) < t.timeout })
	if h == nil && !busy {
		return t.exchangeOneHeartbeat(id, at, args, resp)
	}
	if h == nil {
		h = &heartbeat{done: make(chan struct{})}
		go func() { // it returns at its timeout, or when the streams are closed
			defer close(h.done)
			h.err = t.exchangeOneHeartbeat(id, at, args, &h.reply)
		}()
	}
	var late <-chan time.Time
	if busy {
		late = time.After(t.config.ElectionTimeout / lateFraction)
	}
	select {
	case <-h.done:
		*resp = h.reply
		return h.err
	case <-late:
		t.links.with(id, args.Term, func(l *link) { l.late = h })
		*resp = hraft.AppendEntriesResponse{Term: args.Term, Success: true}
		return t.checkTerm(args.Term)
	}
}

// sendEntries sends a message other than a heartbeat.
func (t *Transport) sendEntries(id hraft.ServerID, at hraft.ServerAddress, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	var limit int
	t.links.with(id, args.Term, func(l *link) { limit = l.messageBytes })
	bytes := trimRequest(args, limit, t.config.Store.Log.FirstUnsynced())
	t.awaitUnmuted()
	began := time.Now()
	err := t.exchange(t.target(id, at), args, resp, id)
	accepted, last := err == nil && resp.Success, t.lastIndex()
	t.links.with(id, args.Term, func(l *link) {
		switch {
		case err != nil || time.Since(began) > t.config.ElectionTimeout:
			l.messageBytes = max(limit/2, minMessageBytes)
		case accepted && bytes >= limit/2:
			l.messageBytes = min(limit*2, maxMessageBytes)
		}
		if accepted {
			l.lag.accept(args, bytes, last)
		}
		if l.busyAt = (time.Time{}); err == nil && l.lag.lags(last, LagTimeouts*t.config.ElectionTimeout) {
			l.busyAt = time.Now() // the next transfer follows at once
		}
	})
	return err
}

// lastIndex returns hraft's, or zero before it has started.
func (t *Transport) lastIndex() uint64 {
	if r := t.config.Raft(); r != nil {
		return r.LastIndex()
	}
	return 0
}

// trimRequest limits a message to limit bytes unless its first entry is larger, and its
// commit index to its last entry and to what this member has fsynced. It returns the bytes
// that are left. hraft continues after the last entry that it finds in args.
func trimRequest(args *hraft.AppendEntriesRequest, limit int, firstUnsynced uint64) (bytes int) {
	for i, entry := range args.Entries {
		if i > 0 && bytes+len(entry.Data) > limit {
			args.Entries = args.Entries[:i]
			break
		}
		bytes += len(entry.Data)
	}
	args.LeaderCommitIndex = min(args.LeaderCommitIndex, args.PrevLogEntry+uint64(len(args.Entries)), firstUnsynced-1)
	return bytes
}
