// SPDX-License-Identifier: Apache-2.0

// Package chain is the format of a continuous backup: it writes, lists, prunes and replays one.
//
// A chain is a directory with bases, which are checkpoints of the state, and pieces, which have
// the committed log entries between two positions. Both are compressed, and may be encrypted.
//
//	base ─ piece ─ piece ─ base ─ piece      base ─ piece
//	└───────────── range ─────────────┘ gap  └─ range ──┘
//
// The names alone link the objects, and tell their recipients, so a listing needs no identity.
// They also have a hash of the stored bytes or a random number, so two members may write at once,
// and no object is ever overwritten. A piece that lost such a race leads nowhere, and is ignored.
//
// link.go says how the objects form ranges.
//
// The invariant: what [Chain.Replay] builds has the digest that the cluster had there, and
// pruning deletes nothing that it needs for a moment of the window. [Chain.Prune] lists the exceptions.
//
// Neighbours: daemon/backups decides when to write; internal/backup/objects stores.
package chain
