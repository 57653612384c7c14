// SPDX-License-Identifier: Apache-2.0

// Package kv is a multi-version key-value store on Pebble.
//
// Every write transaction that changes something raises the store's revision by
// one. A record contains the revisions at which its key was created and last
// changed. Reads return the current revision or any older one back to the last
// compaction, and the events between two revisions can be read again.
//
// The store has no write-ahead log, because the raft log is one. A [Batch]
// contains the effects of whole log entries and their index in one Pebble
// batch, so a crash leaves a prefix of the log. A completed [Store.Flush] makes
// everything up to [Store.DurableIndex] durable; the log must keep all later
// entries.
//
// # Layout
//
// Keys are encoded like those of CockroachDB's storage (package cockroachkvs,
// which comes with Pebble): the key, a zero byte, and for versions eight bytes
// and their length. The versions of a key are stored together, newest first.
//
//	k<key> 00 <version>      -> format, sub-revision, record (see codec.Stored); or the head of a large one
//	l<key> 00 <version>      -> a large record (see largerecord.go)
//	r<main><sub> 00          -> the history in order (see historyEntry)
//	t<table><key> 00         -> side tables for state: leases, ledger, meta
//	m<name> 00               -> format, revision, applied index, compaction
//
// A version is the main revision shifted left by one; the lowest bit marks a
// tombstone, so that counting keys reads no values. Records of 256 bytes and
// more are stored in separate blob files, which compactions do not rewrite.
//
// One goroutine writes, with one Batch at a time; any number may read.
// Neighbours: state above writes and watch follows. Below are the internal packages:
//
//	engine  Pebble, its background work, its file system, and corrupt files
//	cache   recent records, events and counts
//	codec   the encoding of records
//	keyset  compact lists of keys, which spill to a file
package kv
