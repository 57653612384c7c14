// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// ErrSalvaging is the ErrStopped of a node with Config.Salvage. The text of an error
// that wraps it reports whether the machine has the whole log.
var ErrSalvaging error = salvagingError{}

type salvagingError struct{}

func (salvagingError) Error() string { return "raft: this member is being salvaged" }
func (salvagingError) Unwrap() error { return ErrStopped }

// openForSalvage applies the log, committed or not, up to the first entry that the
// machine fails on. It leaves the node stopped, so the log does not change.
func (n *Node) openForSalvage() error {
	end, servers, err := n.store.Inspect()
	if err != nil {
		return storage.AsCorrupt(err)
	}
	applied := n.machine.AppliedIndex()
	if len(servers) > 1 && applied < end.Index { // as in Recover, the member must not return to its cluster
		next := storage.NewSnapshotMeta(end.Index+1, end.Term, hraft.Configuration{Servers: servers}, end.Index+1)
		if err := n.store.MarkRecovering(next); err != nil {
			return err
		}
	}
	if err := applyLog(n.store.Log, n.machine, applied+1, end.Index); err != nil {
		applied = n.machine.AppliedIndex()
		n.config.Logger.Error("raft: the salvaged state is behind the log: later writes are missing",
			"applied", applied, "last", end.Index, "err", err)
		n.fail(fmt.Errorf("%w, and its state is behind its log: it ends with entry %d of %d",
			ErrSalvaging, applied, end.Index))
	} else {
		n.config.Logger.Info("raft: this member is read-only, and has applied its whole log", "last", end.Index)
		n.fail(fmt.Errorf("%w, and its state has the whole log", ErrSalvaging))
	}
	if err := n.openRaft(); err != nil {
		return err
	}
	return n.raft.Shutdown().Error() // it still serves Status and Members
}
