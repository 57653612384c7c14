// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"maps"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

const (
	// LagTimeouts is how many election timeouts a member may take to acknowledge an
	// entry.
	LagTimeouts = 2
	// gainTimeouts is the period, in election timeouts, in which a lagging member must
	// receive more than the leader writes. A slow link must empty its buffers in that time.
	gainTimeouts = 120
)

// lag tracks how far one member is behind its leader.
type lag struct {
	match    uint64    // the last entry that it has accepted; zero: none
	complete time.Time // it has every entry that the leader had then
	goal     uint64    // the leader's last entry at goalTime
	goalTime time.Time

	received   int64 // bytes of entries and of delivered checkpoints
	checkpoint int64 // bytes of the checkpoint in flight

	deficit     int64     // bytes written minus bytes received, at deficitTime
	deficitTime time.Time // zero while it does not lag
	losing      bool
	unreachable bool // in this period
}

// accept records an accepted message. The leader's log ends at last.
func (l *lag) accept(args *hraft.AppendEntriesRequest, bytes int, last uint64) {
	l.received += int64(bytes + len(args.Entries)*storage.EntryOverhead)
	l.match, _ = lastEntry(args)
	switch now := time.Now(); {
	case l.match >= last:
		l.complete, l.goal, l.goalTime, l.deficitTime = now, last, now, time.Time{}
	case l.match >= l.goal:
		l.complete, l.goal, l.goalTime = l.goalTime, last, now
	}
}

// lags reports whether the member lacks an entry that the leader has had for longer than
// timeout. The commit index would not do: it waits for a voter that the quorum needs.
func (l *lag) lags(last uint64, timeout time.Duration) bool {
	return l.match < last && time.Since(l.complete) > timeout
}

// measure updates losing once a period.
func (l *lag) measure(written int64, period time.Duration) {
	begins := l.deficitTime.IsZero()
	if deficit := written - l.received - l.checkpoint; begins || time.Since(l.deficitTime) >= period {
		l.losing = !begins && deficit >= l.deficit
		l.deficit, l.deficitTime = deficit, time.Now()
	}
}

// Lag is raft.Lag without the member.
type Lag struct {
	LogBytes, CheckpointBytes int64
	Losing                    bool
}

// Lagging returns those of the other members that lag behind this one, the leader of term.
// It forgets all but the given members.
func (t *Transport) Lagging(term uint64, members []hraft.ServerID) map[hraft.ServerID]Lag {
	lagging, log, last := map[hraft.ServerID]Lag{}, t.config.Store.Log, t.lastIndex()
	for _, id := range members {
		unreachable := t.IsUnreachable(hraft.Server{ID: id})
		t.links.with(id, term, func(link *link) {
			l := &link.lag
			if !unreachable && !l.lags(last, LagTimeouts*t.config.ElectionTimeout) {
				l.deficitTime = time.Time{}
				return
			}
			if unreachable != l.unreachable { // a member that is back begins a new period
				l.unreachable, l.deficitTime = unreachable, time.Time{}
			}
			l.measure(log.BytesWritten(), gainTimeouts*t.config.ElectionTimeout)
			report := Lag{CheckpointBytes: l.checkpoint, Losing: l.losing}
			if l.match > 0 && l.checkpoint == 0 {
				report.LogBytes = log.BytesAfter(l.match)
			}
			lagging[id] = report
		})
	}
	t.links.mu.Lock()
	defer t.links.mu.Unlock()
	maps.DeleteFunc(t.links.byMember, func(id hraft.ServerID, _ *link) bool { return !slices.Contains(members, id) })
	return lagging
}

// NoteCheckpointSent records that more bytes of a checkpoint were sent to a member.
func (t *Transport) NoteCheckpointSent(id hraft.ServerID, term uint64, bytes int) {
	t.links.with(id, term, func(l *link) { l.lag.checkpoint += int64(bytes) })
}

// endCheckpoint counts a checkpoint's bytes as received only if it was installed.
func (t *Transport) endCheckpoint(id hraft.ServerID, term uint64, installed bool) {
	t.links.with(id, term, func(l *link) {
		if installed {
			l.lag.received += l.lag.checkpoint
		}
		l.lag.checkpoint = 0
	})
}
