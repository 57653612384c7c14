// SPDX-License-Identifier: Apache-2.0

// Package lifecycle says which states a member has. [Table] lists them, and
// docs/reference/member-states.md is generated from it.
//
//	data directory ──► Facts ──► State ──► what runs, the exit code, the status line
//
// A state follows from the files alone, and holds for one run of a member or an agent. To
// change it, a part writes a file and then restarts or stops the run. Roles in raft, alarms
// and a full disk are no states: they change while a member runs.
//
// Package datadir reads the [Facts], and package diagnosis words the refusals. A new state
// needs a fact, a row in [Table] at the place of its precedence, and its [Transitions].
package lifecycle

import (
	"fmt"
	"slices"

	"github.com/cleatd/cleat/daemon/settings"
)

// State is the state of a data directory. If several apply, the first one counts.
type State int

// The states, which [Table] describes.
const (
	Foreign State = iota
	LoggedOut
	Agent
	Joining
	Restoring
	Orphaned
	TooNew
	RemovedRecovering
	Repairing
	Removed
	Outdated
	LogMissing
	Corrupt
	Recovering
	SupersededAlone
	Yielded
	SupersededSalvaging
	Salvaging
	Superseded
	Wiped
	New
	Active
)

// Facts are what the files in a data directory show.
type Facts struct {
	Agent     bool   // agent/ exists
	LoggedOut bool   // the agent has no identity
	Joining   bool   // a join or a login is durable, but its files are not in place
	Restoring bool   // a restore was interrupted
	Orphan    string // a directory with data, if member.json is missing
	Blank     bool   // nothing has run here or joined a cluster, so the machine may join one

	Removed          bool
	Exchanged        bool     // the removal was for the member's silence, so it joins again
	RemovalSuspended bool     // the recovery of the removed member has begun
	RepairToken      bool     // the removed member has a token for its successor
	Peers            []string // the addresses of the other members at the removal
	Outdated         bool
	WhyOutdated      string
	LogMissing       bool
	Superseded       string // names the cluster that has taken this one's place; empty: there is none
	Yielded          bool   // that cluster is another restore of the same one, and no recovery
	Wiped            string // names the cluster that expects its member here; empty: there is none

	// Salvage is known once the store is open. Package kv alone decides whether its
	// marker file still applies.
	Salvage bool
}

// State returns the first state in [Table] whose condition holds. It never returns one
// without a condition, such as Corrupt: the start finds those when it opens the files.
func (f Facts) State() State {
	return State(slices.IndexFunc(Table[:], func(r Row) bool { return r.holds != nil && r.holds(f) }))
}

func (s State) String() string { return Table[s].Name }

// IsAgent reports whether an agent runs in place of a member.
func (s State) IsAgent() bool { return Table[s].mode == forward }

// Replicates reports whether the member takes part in its cluster. Otherwise it connects
// to no other member, and runs no task that changes data or saves backups.
func (s State) Replicates() bool { return Table[s].mode == replicate }

// Salvages reports whether the member applies its whole log once, and is read-only then.
// Its data may contain entries that were never committed.
func (s State) Salvages() bool { return Table[s].mode == salvage }

// Withholds reports whether the member's cluster may not be the one that its clients mean, so
// that no data may leave it, not even as a backup.
func (s State) Withholds() bool { return s == Wiped }

// Refuses reports whether cleatd does not start, and exits with code 2.
func (s State) Refuses() bool { return Table[s].mode == refuse }

// Status returns the words in the status line that name the state, or "" if the member's
// role in raft stands there.
func (s State) Status() string { return Table[s].status }

// Errorf returns the error with which cleatd exits in this state. If the next start would
// refuse too, it wraps settings.ErrConfig, after which systemd does not restart cleatd.
func (s State) Errorf(format string, args ...any) error {
	if s.Refuses() {
		return settings.Refusef(format, args...)
	}
	return fmt.Errorf(format, args...)
}
