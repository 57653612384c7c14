// SPDX-License-Identifier: Apache-2.0

package raft

import "github.com/cleatd/cleat/internal/filesystem"

// LiveFiles returns the files of the log, the vote and the snapshot, for the daemon's scrub.
// It does not keep them from being deleted.
func (n *Node) LiveFiles() []filesystem.DiskFile { return n.store.LiveFiles() }

// FailedReads counts the unreadable entries that have not stopped this member, because only a
// background reader asked for them.
func (n *Node) FailedReads() uint64 { return n.store.Log.FailedReads.Load() }
