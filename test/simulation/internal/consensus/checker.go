// SPDX-License-Identifier: Apache-2.0

// Package consensus checks raft's rules while a simulated cluster runs. It sits on all
// sides of a member's raft node, and keeps its own copy of each cluster's history.
//
//	                 state machine (machine.go)
//	                       ▲
//	network.go ◄──────► raft node ──────► log and vote (stores.go) ─► synced bytes (disk.go)
//	messages.go            │
//	                       ▼
//	   Member: one start ─► history: terms, entries, votes, commits
//
// The invariant: the checker believes no claim of a member. An entry is committed when
// the checker has itself seen a majority acknowledge it, and an acknowledgement counts
// when the entry is in synced bytes. So most bugs break a rule here long before a client
// could notice them.
//
// The checker has no locks. It relies on package host, where a goroutine runs until it
// blocks.
package consensus

import (
	"slices"
	"time"
)

const (
	ruleApplies    = "all members apply the same entries"
	ruleCommits    = "only what a majority has synced is committed"
	ruleVotesOnce  = "a member votes once in a term"
	ruleVotesWell  = "a member votes only for a log as new as its own"
	rulePreVote    = "a candidate needs the pre-vote of a member without a leader"
	ruleOneLeader  = "a term has one leader, which a majority has elected"
	ruleComplete   = "a leader has all committed entries"
	ruleSynced     = "a member acknowledges only what it has synced"
	ruleOneLog     = "a message comes from its leader's log"
	ruleLog        = "a log has no gaps and no falling terms"
	ruleMatching   = "index and term identify an entry and all before it"
	ruleKeeps      = "a member keeps what it has acknowledged"
	ruleTerms      = "a member never returns to an earlier term"
	ruleCheckpoint = "a member needs no checkpoint for entries that it has"
	rulePromotes   = "a learner is promoted only when it has caught up"
	ruleTrailing   = "a snapshot keeps the trailing log"
	ruleHalts      = "a member acknowledges nothing after a fatal error"
	ruleReadIndex  = "a read index covers all that any member has applied"
)

const (
	stateLeadsAgain       = "the same member leads again"
	stateLeadsAgainAlive  = "a member leads again without a restart"
	stateSplitVote        = "two candidates get votes in one term"
	stateVoteRepeated     = "a vote is granted again"
	stateOverwritten      = "a log is overwritten"
	stateInherited        = "an entry is committed in a later term"
	stateStaleLeader      = "a deposed leader sends entries"
	stateRepeated         = "a member accepts entries that it has"
	stateInstalledTwice   = "a snapshot is installed twice"
	stateInstalledOver    = "a snapshot is installed over live state"
	stateInstallReplaces  = "a snapshot replaces uncommitted entries"
	stateInstallShortens  = "a snapshot replaces a longer log"
	stateEmptied          = "all entries after a snapshot are overwritten"
	stateInstallCrash     = "a member crashes during an installation"
	stateInstallDeclined  = "a member declines a snapshot that it has"
	stateUncommittedStart = "a member starts with uncommitted entries"
)

// States are the rare states that Config.Reach is told about.
var States = []string{
	stateLeadsAgain, stateLeadsAgainAlive, stateSplitVote, stateVoteRepeated, stateOverwritten, stateInherited, stateStaleLeader, stateRepeated,
	stateInstalledTwice, stateInstalledOver, stateInstallReplaces, stateInstallCrash, stateInstallDeclined, stateUncommittedStart,
	stateInstallShortens, stateEmptied,
}

// Event is a step of a member around which a fault is likely to find a bug.
type Event string

// Those of the stores and the machine come before the step, unless it is in the past tense.
const (
	Campaigns    Event = "vote request"
	Votes        Event = "vote"
	Appends      Event = "entries sent"
	Proposes     Event = "write of a leader's commands"
	Acknowledges Event = "entries acknowledged"
	Loses        Event = "election lost" // a candidate refuses entries of the winner
	Overwrites   Event = "log overwritten"
	Empties      Event = "log emptied" // other than by an installation
	Truncates    Event = "log truncation"
	Configures   Event = "configuration change"
	Persists     Event = "snapshot"
	Sends        Event = "checkpoint sent"
	Streams      Event = "middle of a checkpoint"
	Receives     Event = "checkpoint received"
	Installs     Event = "checkpoint installation"
	Installed    Event = "checkpoint installed"
	Shortens     Event = "checkpoint installed over a longer log"
)

// Config connects a [Checker] with the simulator.
type Config struct {
	Fail    func(rule, text string)
	Reach   func(state string)
	Outside func(func()) // host.Outside, through which all other functions are called

	Now func() time.Duration // the true clock
	// Loyalty is a true time that is shorter than the election timeout on every clock.
	Loyalty time.Duration
}

// Checker checks all clusters of a run.
type Checker struct {
	config    Config
	histories map[uint64]*history // by cluster ID
}

// New returns a checker that knows no cluster yet.
func New(c Config) *Checker { return &Checker{c, map[uint64]*history{}} }

// LosePast announces that a member may start from an older copy of its disk, or run
// twice. Raft cannot be safe with such a member, so the checks of its cluster end if it
// votes or returns to an earlier term. Until then they go on.
func (c *Checker) LosePast(cluster, member uint64) { c.history(cluster).past(member).unreliable = true }

// Abandon ends the checks of a cluster, whose ID no longer stands for one history.
func (c *Checker) Abandon(cluster uint64) { c.history(cluster).abandoned = true }

// Abandoned reports whether the checks of a cluster have ended.
func (c *Checker) Abandoned(cluster uint64) bool { return c.history(cluster).abandoned }

func (c *Checker) history(cluster uint64) *history {
	if c.histories[cluster] == nil {
		c.histories[cluster] = &history{
			terms: map[uint64]*term{}, entries: map[position]*entry{}, pasts: map[uint64]*past{}, applied: map[uint64]*application{},
		}
	}
	return c.histories[cluster]
}

// isMajority reports whether more than half of the voters have something.
func isMajority(voters []uint64, has func(member uint64) bool) bool {
	return 2*len(slices.DeleteFunc(slices.Clone(voters), has)) < len(voters)
}
