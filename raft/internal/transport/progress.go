// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/pace"
)

// How a transfer outlasts its timeout.
//
// A sender cannot tell a slow link from a broken one: its writes only fill buffers. So
// the receiver says in its responses to heartbeats whether it is busy with a transfer,
// and the timeout of a message or a checkpoint counts from the last such response. The
// flag is NoRetryBackoff, which hraft and older versions ignore in a heartbeat's response.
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
	messageBytes int    // limits the next message
	onBusy       func() // of the transfer in flight; nil: there is none
	lag          lag
	window       *pace.Window // nil until it is used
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
			l.onBusy()
		}
	})
}

// sendEntries sends a message other than a heartbeat.
func (t *Transport) sendEntries(
	id hraft.ServerID,
	at hraft.ServerAddress,
	args *hraft.AppendEntriesRequest,
	resp *hraft.AppendEntriesResponse,
) error {
	var limit int
	t.links.with(id, args.Term, func(l *link) { limit = l.messageBytes })
	bytes, err := trimRequest(args, limit, t.config.Store.Log.FirstUnsynced(), t.config.Store.Guarded.Complete)
	if err != nil {
		return err
	}
	t.awaitUnmuted()
	began := time.Now()
	err = t.exchange(t.target(id, at), args, resp, id)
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
//
// hraft's entries may lack their data. An entry stays in the message only after complete
// has added it.
func trimRequest(
	args *hraft.AppendEntriesRequest, limit int, firstUnsynced uint64, complete func(*hraft.Log) error,
) (bytes int, _ error) {
	kept := 0
	for ; kept < len(args.Entries) && bytes < limit; kept++ {
		entry := args.Entries[kept]
		if err := complete(entry); err != nil {
			return 0, err
		}
		if kept > 0 && bytes+len(entry.Data) > limit {
			break
		}
		bytes += len(entry.Data)
	}
	args.Entries = args.Entries[:kept]
	args.LeaderCommitIndex = min(args.LeaderCommitIndex, args.PrevLogEntry+uint64(len(args.Entries)), firstUnsynced-1)
	return bytes, nil
}
