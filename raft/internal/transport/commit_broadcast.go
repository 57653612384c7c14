// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"fmt"
	"net"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// How followers learn the commit index.
//
// hraft sends it with the next entries, or when its CommitTimeout has passed;
// with a short timeout it would send all the time. A caller at a follower waits
// for it, because the follower applies an entry only then. So the leader
// broadcasts a commit notice here: an AppendEntries without entries, whose previous
// entry is the committed entry itself. A follower accepts it only if its log has
// that index and term, and with it all earlier entries. So a notice is true
// whenever it arrives. The records of followers below decide only when one is sent.
//
// The message costs every member about as much as an entry. So it is delayed
// while the next entries will probably carry the index as soon: while proposals
// are queued, and for commitDelay if the previous commit was less than
// commitDelay ago.
//
// Followers with waiting callers get it at once, also before they have confirmed
// the entry: it is in their main loop by then, and they apply it as soon as they have
// written it. If it has not arrived yet, they reject the message, and get the next one
// after their confirmation.
const commitDelay = 2 * time.Millisecond

// follower is what the leader knows of a follower that is up to date, or
// nearly.
type follower struct {
	address    hraft.ServerAddress
	header     hraft.AppendEntriesRequest // of the last message: term and leader
	matchIndex uint64                     // of the last entry that is the same in both logs
	sentIndex  uint64                     // of the last entry that was sent, and perhaps not confirmed; 0: none
	sentCommit uint64                     // the commit index that it was sent
	commit     storage.Position           // the committed entry that it should know of
	sending    bool                       // sendCommits runs for it

	accepted     time.Time   // when it last accepted an AppendEntries other than a heartbeat
	heartbeatDue *time.Timer // of the last heartbeat; nil: there was none
}

// NoteCommitted records an entry that is committed and that this member has fsynced.
func (t *Transport) NoteCommitted(committed storage.Position) {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	t.committed = committed
}

// BroadcastCommit sends the commit index to all followers. It does not wait.
func (t *Transport) BroadcastCommit(now time.Time) {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	t.delaying = now.Sub(t.lastCommit) < commitDelay
	if t.delaying && !t.flushPending {
		t.flushPending = true
		t.flushTimer = time.AfterFunc(commitDelay, t.flushCommits)
	}
	t.lastCommit = now
	for id, f := range t.followers {
		f.commit = t.committed
		t.sendCommitLocked(id, f, t.waitingCalls[id] > 0)
	}
}

// flushCommits sends the delayed commit index once nothing was committed for
// commitDelay.
func (t *Transport) flushCommits() {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	if left := commitDelay - time.Since(t.lastCommit); left > 0 {
		t.flushTimer.Reset(left)
		return
	}
	t.delaying, t.flushPending = false, false
	for id, f := range t.followers {
		t.sendCommitLocked(id, f, true)
	}
}

// SendCommitTo sends the commit index to one follower without delay.
func (t *Transport) SendCommitTo(id hraft.ServerID) {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	if f := t.followers[id]; f != nil {
		f.commit = t.committed
		t.sendCommitLocked(id, f, true)
	}
}

// FollowerWaits records that callers at a follower wait for proposals, until done
// is called.
func (t *Transport) FollowerWaits(id hraft.ServerID) (done func()) {
	add := func(n int) {
		t.followersMu.Lock()
		defer t.followersMu.Unlock()
		t.waitingCalls[id] += n
	}
	add(1)
	return func() { add(-1) }
}

// noteReplicated records what a follower has after its response to a message.
func (t *Transport) noteReplicated(
	id hraft.ServerID, at hraft.ServerAddress, args *hraft.AppendEntriesRequest, accepted bool,
) {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	f := t.followers[id]
	if f != nil && f.header.Term > args.Term { // a late response to an earlier leadership
		return
	}
	if !accepted {
		if f != nil && f.heartbeatDue != nil {
			f.heartbeatDue.Reset(0)
		}
		delete(t.followers, id)
		return
	}
	if f == nil || f.header.Term != args.Term {
		f = &follower{commit: t.committed}
		t.followers[id] = f
	}
	f.accepted = time.Now()
	if f.heartbeatDue != nil {
		f.heartbeatDue.Reset(t.silence)
	}
	f.address, f.header = at, *args
	f.header.Entries = nil
	f.matchIndex, _ = lastEntry(args)
	f.sentIndex = 0
	f.sentCommit = max(f.sentCommit, args.LeaderCommitIndex)
	t.sendCommitLocked(id, f, t.waitingCalls[id] > 0)
	if t.replicated != nil {
		close(t.replicated)
		t.replicated = nil
	}
}

func (t *Transport) noteSent(id hraft.ServerID, args *hraft.AppendEntriesRequest) {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	if f := t.followers[id]; f != nil && f.header.Term == args.Term && len(args.Entries) > 0 {
		f.sentIndex, _ = lastEntry(args)
		f.sentCommit = max(f.sentCommit, args.LeaderCommitIndex)
		t.sendCommitLocked(id, f, t.waitingCalls[id] > 0)
	}
}

// lastEntry returns index and term of the last entry that a follower has once it has
// accepted a message.
func lastEntry(args *hraft.AppendEntriesRequest) (index, term uint64) {
	if n := len(args.Entries); n > 0 {
		return args.Entries[n-1].Index, args.Entries[n-1].Term
	}
	return args.PrevLogEntry, args.PrevLogTerm
}

// needsNotice reports whether a follower does not know of the committed entry, and
// will probably accept a notice.
func (f *follower) needsNotice(callersWait bool) bool {
	has := f.matchIndex
	if callersWait {
		has = max(has, f.sentIndex)
	}
	return f.sentCommit < f.commit.Index && f.commit.Index <= has
}

// MatchIndex returns the last entry that a follower has confirmed in a term, or zero.
func (t *Transport) MatchIndex(id hraft.ServerID, term uint64) uint64 {
	t.followersMu.Lock()
	defer t.followersMu.Unlock()
	if f := t.followers[id]; f != nil && f.header.Term == term {
		return f.matchIndex
	}
	return 0
}

// AwaitReplicated returns when count of the followers have confirmed, in this
// leader's term, that they have the entry at index.
func (t *Transport) AwaitReplicated(
	ctx context.Context, term, index uint64, count int, followers ...hraft.ServerID,
) error {
	for {
		t.followersMu.Lock()
		missing := count
		for _, id := range followers {
			if f := t.followers[id]; f != nil && f.header.Term == term && f.matchIndex >= index {
				missing--
			}
		}
		if missing <= 0 {
			t.followersMu.Unlock()
			return nil
		}
		if t.replicated == nil {
			t.replicated = make(chan struct{})
		}
		replicated := t.replicated
		t.followersMu.Unlock()
		select {
		case <-replicated:
		case <-t.closed:
			return net.ErrClosed
		case <-ctx.Done():
			return fmt.Errorf("it lacks entry %d: %w", index, ctx.Err())
		}
	}
}

// sendCommitLocked starts sending if the follower lacks a commit index that it
// can use, unless that is delayed.
func (t *Transport) sendCommitLocked(id hraft.ServerID, f *follower, now bool) {
	if f.sending || !f.needsNotice(t.waitingCalls[id] > 0) || t.delaying && !now {
		return
	}
	f.sending = true
	go t.sendCommits(id, f)
}

// sendCommits returns when the follower has the newest commit index, or refuses
// the message: hraft finds out why, and sends what it lacks.
func (t *Transport) sendCommits(id hraft.ServerID, f *follower) {
	for {
		t.followersMu.Lock()
		if !f.needsNotice(t.waitingCalls[id] > 0) || t.followers[id] != f {
			f.sending = false
			t.followersMu.Unlock()
			return
		}
		address, message, commit := f.address, f.header, f.commit
		early := commit.Index > f.matchIndex
		message.PrevLogEntry, message.PrevLogTerm, message.LeaderCommitIndex = commit.Index, commit.Term, commit.Index
		t.followersMu.Unlock()

		var response hraft.AppendEntriesResponse
		t.awaitUnmuted()
		err := t.exchange(t.target(id, address), &message, &response, "")

		t.followersMu.Lock()
		switch {
		case err == nil && response.Success:
			f.sentCommit = max(f.sentCommit, commit.Index)
		case err == nil && early:
			f.sentIndex = 0
		case t.followers[id] == f:
			delete(t.followers, id)
		}
		t.followersMu.Unlock()
	}
}
