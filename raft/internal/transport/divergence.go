// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"fmt"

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
// A checkpoint beyond the last committed entry, and of its term or a later one, cannot be
// told from a legitimate one.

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
				t.config.Fail(fmt.Errorf("%w: the leader has entry %d in term %d, and this member has committed another history, with entry %d in term %d",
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
// A read fails if a snapshot has just truncated the entry, or it stops the member.
func (t *Transport) unapplied(index, applied uint64) storage.Position {
	if index <= applied {
		return storage.Position{}
	}
	var entry hraft.Log
	if t.config.Store.Log.GetLog(index, &entry) != nil {
		return storage.Position{}
	}
	return storage.Position{Index: entry.Index, Term: entry.Term}
}

// showHistory names the last entry of a checkpoint that was not taken or not delivered, as
// when the member has applied more and refuses it unread. It gets no other entries to check, and
// would follow this leader until a later checkpoint passes its state and replaces it.
func (t *Transport) showHistory(target hraft.ServerAddress, c *hraft.InstallSnapshotRequest) {
	probe := &hraft.AppendEntriesRequest{RPCHeader: c.RPCHeader, Term: c.Term, PrevLogEntry: c.LastLogIndex, PrevLogTerm: c.LastLogTerm}
	t.awaitUnmuted()
	_ = t.exchange(target, probe, new(hraft.AppendEntriesResponse), nil) // the next attempt repeats it
}
