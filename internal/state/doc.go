// SPDX-License-Identifier: Apache-2.0

// Package state is the replicated state machine: the only place where committed
// commands change data.
//
// A command consists of a version byte, a kind byte, the caller's identity, and
// a body. raft carries it as bytes. [Machine.Apply] decodes it, passes it to
// kv, lease and auth, and commits the effects of whole log entries together
// with their index in one batch, so that a crash leaves a prefix of the log.
//
// Apply cannot fail. An invalid request (a missing lease, a compacted revision)
// has an error as its result, the same on every member; a disk error stops the
// member. Apply uses no clock, no random number and no map order: times in a
// command come from its proposer.
//
// This package also checks permissions: for a write when it is applied, with
// the users and roles that the commands before it have left; for a read with
// those of the state that it reads (see permission.go).
//
// A result contains the response message in wire form without its header. The
// header differs from member to member, and the api package puts it in front.
//
// Neighbours: kv, lease and auth below, raft and api above.
package state
