// SPDX-License-Identifier: Apache-2.0

package main

import "github.com/cleatd/cleat/raft"

// served is the newest state that the member of a machine has had, in any of its starts.
type served struct {
	cluster, member uint64
	revision        int64
	beforeStart     int64 // the revision before its last start
}

// continueServed begins a new record if the member or its cluster is another one.
func (m *member) continueServed() {
	s := &m.machine.served
	if cluster := m.machine.clusterID(); s.cluster != cluster || s.member != m.id {
		*s = served{cluster: cluster, member: m.id}
	}
	s.beforeStart = s.revision
}

// noteApplied records the revision after entries.
func (m *member) noteApplied(entries []raft.Entry) {
	s := &m.machine.served
	s.revision = max(s.revision, m.state.Store().Revision())
	if w := m.machine.cluster.witness; w != nil && len(entries) > 0 {
		h, last := w.history(s.cluster), entries[len(entries)-1]
		if n := len(h.applied); n == 0 || h.applied[n-1].Index < last.Index {
			h.applied = append(h.applied, appliedEntry{raft.LogEnd{Term: last.Term, Index: last.Index}, m.state.Store().Revision()})
		}
	}
}
