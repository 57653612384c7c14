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
// not decrease. So each entry that it names fits on one log with the follower's snapshot and
// last committed entry. If one does not, a majority has lost entries, as after a start from
// old disk images, and the follower may have their last copy. It stops before the leader
// replaces its log, or sends a checkpoint.
//
// A checkpoint beyond the last committed entry, and of its term or a later one, cannot be
// told from a legitimate one.

// checkHistory stops this member if a request contradicts what it has committed.
func (t *Transport) checkHistory(request *hraft.AppendEntriesRequest) error {
	// The network closes later, and the next request may be a checkpoint that looks legitimate.
	if err := t.config.Failed(); err != nil {
		return err
	}
	snapshot, committed := t.config.Store.Snapshots.Newest(), t.lastCommitted(request.Term)
	// The term is read last, so that both were committed in it or before.
	if term := t.currentTerm(); term == 0 || request.Term < term {
		return nil
	}
	named := storage.Position{Index: request.PrevLogEntry, Term: request.PrevLogTerm}
	for i := 0; !named.Contradicts(snapshot) && !named.Contradicts(committed); i++ {
		if i == len(request.Entries) || request.Entries[i].Index > committed.Index {
			return nil
		}
		named = storage.Position{Index: request.Entries[i].Index, Term: request.Entries[i].Term}
	}
	err := fmt.Errorf("%w: the leader has entry %d in term %d, and this member has applied another history up to entry %d in term %d",
		storage.ErrDiverged, named.Index, named.Term, committed.Index, committed.Term)
	t.config.Fail(err)
	return err
}

// lastCommitted returns the entry with which to compare the leader of a term. The machine
// may lag behind the commit index. The log is read only until the machine has reached that
// term, because all later entries come from the same leader.
func (t *Transport) lastCommitted(term uint64) storage.Position {
	applied, r := *t.config.LastApplied(), t.config.Raft()
	if r == nil || applied.Term >= term {
		return applied
	}
	var entry hraft.Log
	if index := r.CommitIndex(); index > applied.Index && t.config.Store.Log.GetLog(index, &entry) == nil {
		return storage.Position{Index: entry.Index, Term: entry.Term}
	}
	return *t.config.LastApplied() // a truncated entry was applied meanwhile, and a read error stops the member
}

// showHistory names the last entry of a checkpoint that was not delivered. A member that
// has applied more refuses the checkpoint unread, and gets no other entries to check. It
// would follow this leader until a later checkpoint passes its state and replaces it.
func (t *Transport) showHistory(target hraft.ServerAddress, c *hraft.InstallSnapshotRequest) {
	probe := &hraft.AppendEntriesRequest{RPCHeader: c.RPCHeader, Term: c.Term, PrevLogEntry: c.LastLogIndex, PrevLogTerm: c.LastLogTerm}
	t.awaitUnmuted()
	_ = t.exchange(target, probe, new(hraft.AppendEntriesResponse), nil) // the next attempt repeats it
}
