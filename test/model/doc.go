// SPDX-License-Identifier: Apache-2.0

// Package model checks a Promela model of what package raft adds to hashicorp/raft
// (hraft). It needs spin and gcc. `make test-all` runs the small searches, and
// `make model` the large ones too. With -v the test prints each counterexample.
//
// The model is written from the code, and nothing checks that they agree. A change to
// one of the functions below needs the same change here. They are in raft,
// raft/internal/storage and raft/internal/transport.
//
// # What is modelled
//
// Three voters and a learner replicate a log. An entry is its index and term.
//
//	state.pml     parameters, state and invariants
//	cluster.pml   the steps: elections, proposals, fsyncs (log_unsynced.go), snapshots,
//	              crashes, responses, and hraft's choice of nextIndex
//	leader.pml    hraft's replicateTo, one read at a time; trimRequest and checkTerm
//	              (transport.go); commit notices (commit_broadcast.go); applier.checkpoint
//	follower.pml  hraft's appendEntries and installSnapshot, with lastLogIndex apart from
//	              the log; snapshot_match.go; Store.Install; GuardedLog.DeleteRange
//	storage.pml   GuardedLog.StoreLogs, log compaction, applier.ApplyBatch; at start,
//	              Store.Resume and checkConsistency
//
// A leader may send any part of its log to any member, and any response may be lost. Most
// messages are built and handled in one step. A slow one occupies a slot while other
// steps happen, so its goroutine can outlive its term. A crash loses unsynced entries and
// any part of the machine's state after the snapshot. It can also come between two writes
// of an installation or an overwrite.
//
// # Invariants
//
//	agreement     All members apply the same entry at an index.
//	durability    A majority has every applied entry on disk.
//	completeness  A new leader has every applied entry.
//	matching      Logs that share an entry share the one before it.
//	honesty       A member has on disk what it acknowledges.
//	survival      No member panics, stops itself or refuses to start.
//	progress      From every state, without further faults, a leader brings any follower
//	              without a later term up to date, and commits with that voter alone.
//
// # Switches
//
// Each is 1 in the code. The test sets it to 0 and requires a violation.
//
//	CheckTerm        Transport.checkTerm
//	NameCommitted    a commit notice names the committed entry; its bug needs CheckTerm=0, too
//	Locate           applier.locate
//	SkipSnapshotted  Transport.skipSnapshotted
//	DeclineInstall   Transport.HandleInstallSnapshot installs nothing that the log has
//	Rewind           Transport.rewindLastIndex
//	ExpectEmpty      GuardedLog.expectEmpty
//	KeepLast         GuardedLog.deleteSnapshotted
//	TrimToEntries    trimRequest limits the commit index to the message's last entry
//	TrimToSynced     trimRequest limits it to what the leader has synced
//	AwaitSynced      Log.AwaitSynced
//	SyncOnRead       Log.GetLog syncs at a former leader
//
// # Bounds
//
// A search covers every state within its bounds. model_test.go lists the searches.
//
//	Terms       elections that are won
//	Entries     the highest index
//	Candidates  voters that may lead
//	Commands    entries other than the first of a term
//	Deliveries  messages that arrive, apart from those that check progress
//	Crashes     crashes, of all members together
//	Snapshots   snapshots, of all members together
//	Slots       slow messages, late responses and old records that exist at once
//	Learner     1: there is a learner
//	Unsynced    1: a leader sends commands before it has synced them
//	Stalls      1: a replication goroutine may stall between any two reads
//	Delays      1: a slow message or a response may arrive late, the message repeatedly
//	Records     1: commit notices are built from a follower's record of any age
//
// The small searches have 3 entries, 2 to 4 terms, 3 or 4 deliveries, at most one crash
// and one snapshot, and one or two kinds of fault each. The large ones add a fourth
// entry, a second snapshot, a second slot or unlimited deliveries, and one combines all
// kinds of fault in two terms. No search has all of these at once.
//
// To show that a bound is not too tight, the model claims that situations such as
// messageOfTwoLogs never occur (NEVER), and each search must refute its share of claims.
//
// # What is not modelled
//
//   - Elections are one step, and votes are durable. There are no failed elections,
//     pre-votes, heartbeats, timeouts or leadership transfers.
//   - The configuration is fixed: nobody joins, is promoted or is removed.
//   - Reads, forwarding, digests, recovery, full disks and corrupt files are absent.
//   - A member applies an entry as soon as it may, hraft's no-op included. A snapshot or
//     a checkpoint may be taken at an earlier entry, which stands for a slow applier.
//   - A checkpoint arrives with its InstallSnapshot, and a compaction keeps one
//     trailing entry.
//   - No snapshot is taken while a member handles a message.
//   - A rewind and the check after it are one step. Transport.install keeps the member
//     from being elected in between.
//   - A member starts in the step in which it crashes, and does not crash while it starts.
package model
