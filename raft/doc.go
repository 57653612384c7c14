// SPDX-License-Identifier: Apache-2.0

// Package raft replicates commands: the members of a cluster agree on their
// order and apply them. It knows bytes, not keys. [Node.Propose] writes a
// command to the logs of a majority, applies it to the [Machine] and returns
// its result.
//
// The invariant: a command whose result was returned stays in the log or the
// machine of a majority forever, and no command is applied twice.
//
//	Propose → proposal queue → hraft → log (fsync) → commit → Machine.Apply → caller
//	                                    │
//	                                    └ every SnapshotBytes: Machine.Persist → snapshot → truncate the log
//
// A member that does not lead forwards its waiting proposals to the leader in
// one call, and completes them once it has applied them itself (forward.go).
// Reads are linearizable at every member: the leader confirms that it still
// leads, and the reader waits until its own machine has reached the read index
// (read_index.go).
//
//	Propose → forwarder → Network.Call → the leader's HandleCall → proposal queue → …
//
// Members join as learners and are promoted, moved and removed through the
// leader (membership.go). A member announces its address when it has changed
// (announce.go), and searches for members that have moved (search.go).
// A leader transfers leadership before it stops, without losing a proposal
// (transfer.go), and when its disk is slow (slow_disk.go). After the loss of a
// quorum, recover.go makes one member the only voter.
//
// Assertions stop a member whose log would get a gap (internal/storage), or that
// has applied other commands than the majority (digest.go).
//
// The machine keeps its state on disk, so a snapshot contains no data: it is an
// index, a term and the configuration, and it is written once the machine is
// durable up to that index (snapshot.go). Members that lack more than the log
// still has get a checkpoint of the machine (checkpoint_send.go).
//
// The raft algorithm itself is hashicorp/raft, imported as hraft; no exported
// signature shows one of its types. This package adds what hraft leaves open: many
// commands share an entry (propose.go); entries are checksummed, a failed write
// stops the member, and an inconsistent directory is refused at start
// (internal/storage); and messages and votes are corrected where hraft's would lose
// time or data (internal/transport).
//
// A [Node] consists of parts that each own their state, such as reader, forwarder,
// membership and snapshotter. All of these embed core: the configuration, the stores,
// hraft and the view of the cluster. Some also use each other, as newNode shows.
//
// Its neighbours: package state is the Machine, package peer the Network, and
// package daemon connects them.
package raft
