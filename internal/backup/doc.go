// SPDX-License-Identifier: Apache-2.0

// Package backup saves the state as an etcd snapshot and restores it from one,
// so that users can move from and to etcd at any time.
//
// A [Stream] has what etcd 3.7 would have in its file: all keys with their
// history since the compaction, leases, users and roles, members, alarms. What only
// cleat has, such as limits, is in buckets that etcd ignores. A Stream reads a
// view of the state at one moment and does not block writers. The store
// is sorted by key and the file by revision, so the records are sorted on the
// way: unless they are very few, in a temporary file, in which
// values stay compressed. The pages are built twice, and never stored: first without
// the values, because the file begins with its size and its root.
//
// [Restore] reads a file of etcd 3.4 to 3.7 or of cleat, and fills an empty
// state. The whole file is checked before anything is written.
//
// HashKV is the same before and after, in both directions. Neighbours:
// internal/backup/file below reads and writes the pages; daemon above handles the
// directory, the log and the disk.
package backup
