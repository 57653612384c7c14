// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"net"

	hraft "github.com/hashicorp/raft"
)

// How a follower bounds the entries that wait to be applied.
//
// hraft reads every entry into memory as soon as it learns of its commit, and limits only
// their number. So a message waits while more than Config.UnappliedBytes are committed and
// not applied, and hraft gets its commit index in steps of that size. The leader sends
// nothing more until it has the response, so the log does not run ahead either, and a
// member that becomes the leader has little to apply.

// appendEntries passes a message other than a heartbeat to hraft. The caller holds logSlot.
func (t *Transport) appendEntries(
	request *hraft.AppendEntriesRequest, responses chan hraft.RPCResponse,
) (*hraft.AppendEntriesResponse, error) {
	commit := request.LeaderCommitIndex
	index, term := lastEntry(request)
	for {
		limit, err := t.awaitApplier()
		if err != nil {
			return nil, err
		}
		t.skipSnapshotted(request)
		if err := t.config.Store.Guarded.CheckRoom(request); err != nil {
			return &hraft.AppendEntriesResponse{RPCHeader: t.Header()}, err
		}
		request.LeaderCommitIndex = min(commit, limit)
		response, err := askWith[hraft.AppendEntriesResponse](t, hraft.RPC{Command: request}, responses)
		if err != nil || !response.Success || limit >= min(commit, index) {
			return response, err
		}
		request = &hraft.AppendEntriesRequest{
			RPCHeader:    request.RPCHeader,
			Term:         request.Term,
			PrevLogEntry: index,
			PrevLogTerm:  term,
		}
	}
}

// awaitApplier waits until there is room for more committed entries, and returns the
// highest commit index that fits.
func (t *Transport) awaitApplier() (limit uint64, _ error) {
	log, commit := t.config.Store.Log, t.config.Store.Snapshots.Newest().Index
	if r := t.config.Raft(); r != nil {
		commit = max(commit, r.CommitIndex()) // it starts at zero
	}
	for {
		applied := t.config.LastApplied().Index
		if log.IndexAfter(applied, t.config.UnappliedBytes) >= commit {
			return log.IndexAfter(commit, t.config.UnappliedBytes), nil
		}
		select {
		case <-t.config.AwaitApplied(applied + 1):
		case <-t.closed:
			return 0, net.ErrClosed
		}
	}
}
