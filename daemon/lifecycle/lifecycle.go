// SPDX-License-Identifier: Apache-2.0

// Package lifecycle says what cleatd runs as, and why.
//
//	data directory ──► Facts ──► Reason ──► State ──► the role, the exit code
//
// A state follows from the files, and holds for one run of a role. To change it, a part writes a
// file and then restarts or stops the run. Roles in raft, alarms and a full disk are no states: they
// change while a member runs.
//
// The invariant: no state creates a cluster. A directory without one is [Waiting] until something
// asks for it; see package waiting.
//
// Package datadir reads the [Facts], and package process words the refusals.
// docs/reference/member-states.md describes the states for operators.
package lifecycle

// State is what cleatd does with a data directory.
type State string

// The states.
const (
	Active     State = "active"     // it runs a member
	Waiting    State = "waiting"    // it serves no data, and says what it waits for
	Agent      State = "agent"      // it forwards requests to a member
	Superseded State = "superseded" // it runs a member without connections to the others
	Salvaging  State = "salvaging"  // likewise, and the member applies its whole log, committed or not
	Refused    State = "refused"    // it exits with code 2
)

// Replicates reports whether the member takes part in its cluster. Otherwise it connects
// to no other member, and runs no task that changes data or saves backups.
func (s State) Replicates() bool { return s == Active }

// Salvages reports whether the member applies its whole log once, and is read-only then.
// Its data may contain entries that were never committed.
func (s State) Salvages() bool { return s == Salvaging }

// Reason is the fact that decides the state.
//
// A start may also refuse for what it finds when it opens the store or the log, such as corruption
// or a newer format. Those refusals are only errors.
type Reason string

// The reasons. [Facts.Reason] has their conditions and their precedence.
const (
	LoggedOut         Reason = "logged out"
	LoggedIn          Reason = "logged in"
	Restoring         Reason = "restoring"
	Orphaned          Reason = "orphaned"
	RemovedRecovering Reason = "removed, recovering"
	Repairing         Reason = "repairing"
	Rejoining         Reason = "rejoining"
	Removed           Reason = "removed"
	Outdated          Reason = "outdated"
	LogMissing        Reason = "log missing"
	Yielded           Reason = "yielded"
	Salvage           Reason = "salvage"
	Recovered         Reason = "recovered elsewhere"
	Wiped             Reason = "wiped"
	NoCluster         Reason = "no cluster"
	Member            Reason = "member"
)

// State returns the state that follows from a reason.
func (r Reason) State() State {
	switch r {
	case Member:
		return Active
	case NoCluster, LoggedOut, Wiped, Rejoining, Repairing:
		return Waiting
	case LoggedIn:
		return Agent
	case Recovered:
		return Superseded
	case Salvage, Yielded:
		return Salvaging
	}
	return Refused
}

// Facts are what the files in a data directory show.
type Facts struct {
	Agent     bool   // agent/ exists
	LoggedOut bool   // the agent has no identity
	Joining   bool   // a join or a restore is durable, and the next start moves its files into place
	Restoring bool   // a restore was interrupted
	Orphan    string // a directory with data, if member.json is missing
	Blank     bool   // no cluster was founded or joined here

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
	Wiped            string // says which other cluster version 0.1.0 has found, after it had founded one by itself

	// Rejoins is known from the settings: the removed member joins again by itself.
	Rejoins bool

	// Salvage is known once the store is open. Package kv alone decides whether its
	// marker file still applies.
	Salvage bool
}

// Reason returns the first reason that holds.
func (f Facts) Reason() Reason {
	switch {
	case f.LoggedOut:
		return LoggedOut
	case f.Agent:
		return LoggedIn
	case f.Joining:
		return Member
	case f.Restoring:
		return Restoring
	case f.Orphan != "":
		return Orphaned
	case f.Removed && f.RemovalSuspended: // it may have the last copy, so it does not rejoin
		return RemovedRecovering
	case f.Removed && f.RepairToken:
		return Repairing
	case f.Removed && f.Rejoins:
		return Rejoining
	case f.Removed:
		return Removed
	case f.Outdated && !f.Blank:
		return Outdated
	case f.LogMissing:
		return LogMissing
	case f.Yielded:
		return Yielded
	case f.Salvage:
		return Salvage
	case f.Superseded != "":
		return Recovered
	case f.Wiped != "":
		return Wiped
	case f.Blank:
		return NoCluster
	}
	return Member
}

// State returns the state of the directory.
func (f Facts) State() State { return f.Reason().State() }

// Status returns the words in the status line of a member that does not replicate, or "".
func (f Facts) Status() string {
	switch {
	case f.Yielded:
		return "yielded to another restored member, see cleatctl status"
	case f.Superseded != "":
		return "superseded by a recovery, see cleatctl status"
	case f.Salvage:
		return "salvaging, only serializable reads and snapshots are served"
	}
	return ""
}
