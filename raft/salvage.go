// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"

	hraft "github.com/hashicorp/raft"
)

// ErrSalvaging is the ErrStopped of a node with Config.Salvage. The text of an error
// that wraps it says whether the machine has the whole log.
var ErrSalvaging error = salvagingError{}

type salvagingError struct{}

func (salvagingError) Error() string { return "raft: this member is being salvaged" }
func (salvagingError) Unwrap() error { return ErrStopped }

// openForSalvage applies the log, committed or not, up to the first entry that the
// machine fails on. It leaves the node stopped, so the log does not change.
func (n *Node) openForSalvage(stable *voteStore) error {
	var r Recovery
	servers, err := n.inspectLog(&r)
	if err != nil {
		return damaged(err)
	}
	applied := n.machine.AppliedIndex()
	if len(servers) > 1 && applied < r.Last { // as in Recover, the member must not return to its cluster
		next := newSnapshotMeta(r.Last+1, r.LastTerm, hraft.Configuration{Servers: servers}, r.Last+1)
		if err := n.config.Disk.WriteFile(recoveringPath(&n.config), encodeSnapshot(next)); err != nil {
			return fmt.Errorf("raft: write %s: %w", recoveringPath(&n.config), err)
		}
	}
	if err := n.applyLog(applied+1, r.Last); err != nil {
		applied = n.machine.AppliedIndex()
		n.config.Logger.Error("raft: the salvaged state is behind the log: later writes are missing", "applied", applied, "last", r.Last, "err", err)
		n.fail(fmt.Errorf("%w, and its state is behind its log: it ends with entry %d of %d", ErrSalvaging, applied, r.Last))
	} else {
		n.config.Logger.Info("raft: the salvaged state has the whole log", "last", r.Last)
		n.fail(fmt.Errorf("%w, and its state has the whole log", ErrSalvaging))
	}
	if err := n.openRaft(stable); err != nil {
		return err
	}
	return n.raft.Shutdown().Error() // it still answers Status and Members
}
