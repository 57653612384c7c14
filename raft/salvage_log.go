// SPDX-License-Identifier: Apache-2.0

package raft

import (
	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// SalvageLog reads the log in a directory that may be corrupt, and changes nothing. It calls
// fn in order for each intact entry that is after applied, or may not be committed. The caller
// knows that a machine has applied the entries up to committed. follows is false from the first
// entry on that does not continue the state at applied, such as one after a gap.
//
// whole is false if entries after applied may be missing. alone is true if the cluster
// certainly has no other member.
func SalvageLog(dir string, applied, committed uint64, fn func(e Entry, follows, committed bool)) (whole, alone bool) {
	decoded := true
	whole, alone = storage.Salvage(dir, applied, committed, func(l *hraft.Log, follows, committed bool) {
		e := Entry{Index: l.Index, Term: l.Term, Unawaited: func([]byte) bool { return true }}
		if l.Type == hraft.LogCommand {
			var err error
			e.Commands, err = appendGroup(nil, l.Data)
			decoded = decoded && err == nil
		}
		fn(e, follows && decoded, committed)
	})
	return whole && decoded, alone
}
