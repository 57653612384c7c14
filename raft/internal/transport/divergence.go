// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"fmt"
	"sort"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// How a follower notices a leader that lacks what it has committed.
//
// The leader of the current term has every committed entry, and the terms in its log do
// not decrease. So each entry that it names fits on one log with the follower's snapshot, its
// last applied entry, and the committed entries after that. If one does not, a majority has
// lost entries, as after a start from old disk images, and the follower may have their last
// copy. It stops before the leader replaces its log, or sends a checkpoint.
//
// If the leader's log begins after the last committed entry, a checkpoint of that entry's
// term or a later one cannot be told from a legitimate one.

// checkHistory stops this member if a request contradicts what it has committed.
func (t *Transport) checkHistory(request *hraft.AppendEntriesRequest) error {
	// The network closes later, and the next request may be a checkpoint that looks legitimate.
	if err := t.config.Failed(); err != nil {
		return err
	}
	snapshot, applied := t.config.Store.Snapshots.Newest(), *t.config.LastApplied()
	commit := applied.Index
	if r := t.config.Raft(); r != nil && applied.Term < request.Term { // otherwise all later entries are this leader's
		commit = max(commit, r.CommitIndex())
	}
	// The term is read last, so that all were committed in it or before.
	if term := t.currentTerm(); term == 0 || request.Term < term {
		return nil
	}
	named := storage.Position{Index: request.PrevLogEntry, Term: request.PrevLogTerm}
	for i := 0; ; i++ {
		for _, own := range []storage.Position{snapshot, applied, t.unapplied(min(named.Index, commit), applied.Index)} {
			if named.Contradicts(own) {
				t.config.Fail(fmt.Errorf("%w: the leader has entry %d in term %d, "+
					"and this member has committed another history, with entry %d in term %d",
					storage.ErrDiverged, named.Index, named.Term, own.Index, own.Term))
			}
		}
		if err := t.config.Failed(); err != nil || i == len(request.Entries) || request.Entries[i].Index > commit {
			return err
		}
		named = storage.Position{Index: request.Entries[i].Index, Term: request.Entries[i].Term}
	}
}

// unapplied returns the log's entry at an index above applied, and otherwise the zero value.
func (t *Transport) unapplied(index, applied uint64) storage.Position {
	if index <= applied {
		return storage.Position{}
	}
	return storage.Position{Index: index, Term: t.termAt(index)}
}

// showHistory lets a member check the leader's history before a checkpoint replaces its own.
// hraft may have sent it no entry at all, even if their logs overlap. It names the checkpoint's
// last entry, and the first and last entry of each term within the overlap: an entry that
// differs from the leader's contradicts one of those. It returns the member's term.
func (t *Transport) showHistory(target hraft.ServerAddress, c *hraft.InstallSnapshotRequest) (uint64, error) {
	var response hraft.AppendEntriesResponse
	show := func(index, term uint64) error {
		t.awaitUnmuted()
		request := &hraft.AppendEntriesRequest{
			RPCHeader:    c.RPCHeader,
			Term:         c.Term,
			PrevLogEntry: index,
			PrevLogTerm:  term,
		}
		return t.exchange(target, request, &response, "")
	}
	err := show(c.LastLogIndex, c.LastLogTerm)
	index, end := t.config.Store.Log.CachedFirstIndex(), min(response.LastLog, c.LastLogIndex)
	for err == nil && 0 < index && index <= end {
		term := t.termAt(index)
		if term != 0 {
			err = show(index, term)
		}
		restOfTerm := sort.Search(int(end-index), func(i int) bool { return t.termAt(index+1+uint64(i)) != term })
		index += uint64(max(restOfTerm, 1))
	}
	return response.Term, err
}

// termAt returns 0 for an entry that cannot be read: the snapshot covers it, or the read
// has stopped the member.
func (t *Transport) termAt(index uint64) uint64 {
	var entry hraft.Log
	if t.config.Store.Log.GetLog(index, &entry) != nil {
		return 0
	}
	return entry.Term
}
