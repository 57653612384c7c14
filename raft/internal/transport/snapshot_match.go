// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bytes"
	"fmt"
	"io"
	"net"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// How a follower matches messages against its snapshot.
//
// hraft's follower breaks three rules of raft here, and the transport corrects them
// before and after it passes a message on:
//
//   - It finds a previous entry only in its log, so it refuses a repeated message that
//     follows the snapshot (skipSnapshotted).
//   - It installs a snapshot whose last entry it has, and so discards later entries
//     that it has acknowledged (HandleInstallSnapshot).
//   - It keeps its last index when an installation clears the log (rewindLastIndex).
//
// Each correction depends on the log as it is, so messages that change the log take
// turns (logSlot). hraft's main loop handles one at a time in any case.

// acquireLog returns false if the transport is closed.
func (t *Transport) acquireLog() bool {
	select {
	case t.logSlot <- struct{}{}:
		return true
	case <-t.closed:
		return false
	}
}

// releaseLog keeps the slot once the transport is closed, because hraft may still be
// handling the last message.
func (t *Transport) releaseLog() {
	select {
	case <-t.closed:
	default:
		<-t.logSlot
	}
}

// skipSnapshotted removes the part of a request that the snapshot covers. That part
// is committed, so every leader that hraft accepts has the same entries.
func (t *Transport) skipSnapshotted(request *hraft.AppendEntriesRequest) {
	snapshot := t.config.Store.Snapshots.Newest()
	if snapshot.Index == 0 || request.PrevLogEntry > snapshot.Index {
		return
	}
	index, term, entries := request.PrevLogEntry, request.PrevLogTerm, request.Entries
	for len(entries) > 0 && entries[0].Index <= snapshot.Index {
		index, term, entries = entries[0].Index, entries[0].Term, entries[1:]
	}
	if term > snapshot.Term || index == snapshot.Index && term != snapshot.Term {
		return // a deposed leader's: hraft refuses it
	}
	request.PrevLogEntry, request.PrevLogTerm, request.Entries = 0, 0, entries // hraft checks no entry 0
}

// HandleInstallSnapshot passes an InstallSnapshot on to hraft, unless this member has the
// checkpoint's last entry. Then the message says only that this entry is committed.
func (t *Transport) HandleInstallSnapshot(
	request *hraft.InstallSnapshotRequest, data io.Reader,
) (*hraft.InstallSnapshotResponse, error) {
	response := &hraft.InstallSnapshotResponse{RPCHeader: t.Header()}
	token, err := io.ReadAll(io.LimitReader(data, TokenSize)) // here, so that hraft waits for no network
	if err != nil {
		return response, err
	}
	if !t.acquireLog() {
		return response, net.ErrClosed
	}
	defer t.releaseLog()
	checkpoint := storage.Position{Index: request.LastLogIndex, Term: request.LastLogTerm}
	notice := &hraft.AppendEntriesRequest{
		RPCHeader: request.RPCHeader, Term: request.Term,
		PrevLogEntry: checkpoint.Index, PrevLogTerm: checkpoint.Term, LeaderCommitIndex: checkpoint.Index,
	}
	if err := t.checkHistory(notice); err != nil {
		return response, err
	}
	matched, err := t.appendEntries(notice, make(chan hraft.RPCResponse, 1))
	if err != nil {
		return response, err
	}
	response.Term, response.Success = matched.Term, matched.Success
	if matched.Success || matched.Term > request.Term || !t.lacks(checkpoint, matched.LastLog) {
		return response, t.config.Store.Installation.Decline(checkpoint.Index)
	}
	if err := t.checkReplaceable(checkpoint); err != nil {
		return response, err
	}
	installed, err := t.install(hraft.RPC{Command: request, Reader: bytes.NewReader(token)}, checkpoint, matched.LastLog)
	if err != nil {
		return response, err
	}
	return installed, nil
}

// lacks reports whether a log that ends at last certainly lacks an entry. hraft's refusal
// does not prove that: the entry may be unreadable, or a snapshot, which does not wait for
// logSlot, may have just truncated it.
func (t *Transport) lacks(entry storage.Position, last uint64) bool {
	if last < entry.Index {
		return true
	}
	var stored hraft.Log
	err := t.config.Store.Log.GetLog(entry.Index, &stored)
	if err != nil && entry.Index > t.config.Store.Snapshots.Newest().Index {
		t.config.Fail(storage.AsCorrupt(err)) // it would refuse this checkpoint forever
	}
	return err == nil && stored.Term != entry.Term
}

// install has hraft replace a log that ends at formerLast by a checkpoint.
//
// hraft's main loop runs between the steps, and a leader writes the log without logSlot.
// So this member asks for no votes meanwhile. An earlier request cannot elect it, because
// the former log lacks a committed entry. A sole voter needs no votes, but lacks no such entry.
func (t *Transport) install(
	rpc hraft.RPC, checkpoint storage.Position, formerLast uint64,
) (*hraft.InstallSnapshotResponse, error) {
	t.installing.Store(true)
	installed, err := ask[hraft.InstallSnapshotResponse](t, rpc)
	if err == nil && installed.Success {
		if err := t.checkInstalled(checkpoint, formerLast); err != nil {
			return nil, err // the member is stopping, and must not lead with this log
		}
	}
	t.installing.Store(false)
	return installed, err
}

// checkReplaceable stops a sole voter that lacks a checkpoint's last entry, for the reason
// that checkSameHistory in package raft gives.
func (t *Transport) checkReplaceable(checkpoint storage.Position) error {
	r := t.config.Raft()
	if r == nil || !storage.IsSoleVoter(r.GetConfiguration().Configuration().Servers, t.config.Self) {
		return nil
	}
	err := fmt.Errorf("%w: it is the only voter, but gets a checkpoint with an entry %d that it lacks",
		storage.ErrDiverged, checkpoint.Index)
	t.config.Fail(err)
	return err
}

// checkInstalled makes sure that the log ends with an installed checkpoint. Before
// the installation it ended at formerLast.
func (t *Transport) checkInstalled(checkpoint storage.Position, formerLast uint64) error {
	if formerLast >= checkpoint.Index {
		if err := t.rewindLastIndex(checkpoint); err != nil {
			return err
		}
	}
	stored, err := t.config.Store.Guarded.LastIndex()
	if err == nil && stored != 0 {
		err = fmt.Errorf("the log still ends at entry %d", stored)
	}
	if r := t.config.Raft(); r != nil && r.LastIndex() != checkpoint.Index {
		err = fmt.Errorf("raft claims entry %d", r.LastIndex())
	}
	if err != nil {
		cause := fmt.Errorf("after installing a checkpoint at entry %d: %w", checkpoint.Index, err)
		return t.config.Store.Guarded.FailWrite(cause)
	}
	return nil
}

// rewindLastIndex makes the checkpoint hraft's last entry. hraft lowers its last
// index only when an entry conflicts with its log. So it gets the checkpoint's last
// entry in a message from nobody, while the log reports a conflict and writes nothing.
func (t *Transport) rewindLastIndex(checkpoint storage.Position) error {
	t.config.Store.Guarded.SetRewinding(true)
	for {
		request := &hraft.AppendEntriesRequest{
			ProtocolVersion: hraft.ProtocolVersionMax, Term: max(t.currentTerm(), checkpoint.Term),
			Entries: []*hraft.Log{{Index: checkpoint.Index, Term: checkpoint.Term, Type: hraft.LogNoop}},
		}
		response, err := ask[hraft.AppendEntriesResponse](t, hraft.RPC{Command: request})
		if err != nil {
			return err // the member is stopping, and the entry must not be written later
		}
		if response.Term <= request.Term {
			t.config.Store.Guarded.SetRewinding(false)
			return nil
		}
	}
}

// ask passes a message to hraft and waits for the response, or until the transport is
// closed.
func ask[Response any](t *Transport, rpc hraft.RPC) (*Response, error) {
	return askWith[Response](t, rpc, make(chan hraft.RPCResponse, 1))
}

func askWith[Response any](t *Transport, rpc hraft.RPC, responses chan hraft.RPCResponse) (*Response, error) {
	rpc.RespChan = responses
	select {
	case t.inbox <- rpc:
		return awaitResponse[Response](t, responses)
	case <-t.closed:
		return nil, net.ErrClosed
	}
}

func awaitResponse[Response any](t *Transport, responses chan hraft.RPCResponse) (*Response, error) {
	select {
	case r := <-responses:
		response, _ := r.Response.(*Response) // nil with an error
		return response, r.Error
	case <-t.closed:
		return nil, net.ErrClosed
	}
}
