// SPDX-License-Identifier: Apache-2.0

// Package lease manages leases: keys attached to a lease are deleted when it
// expires.
//
// It has two parts, because the replicated state must not read a clock. The
// [Table] is part of the state: every member changes it by the same commands in
// the same order. It knows the TTL of a lease, but not when it expires. The
// [Keeper] runs on the leader with a monotonic clock. It decides when a lease
// has expired and proposes a command that revokes it.
//
// A lease never expires early. It may expire late, by at most its TTL for each
// change of leader or restart, because nobody measures time in between.
// After a take-over, a [Grace] period delays the leases of the former cluster.
//
// The package knows neither the log nor the store. The state machine passes the
// current batch as [Writer]; the daemon gives the keeper functions that
// propose.
package lease

import (
	"cmp"
	"errors"
)

// MaxTTL is the longest TTL in seconds; it is etcd's limit.
const MaxTTL = 9_000_000_000

// Errors of lease requests.
var (
	ErrNotFound    = errors.New("lease: not found")
	ErrExists      = errors.New("lease: already exists")
	ErrTTLTooLarge = errors.New("lease: TTL too large")
	// ErrNotLeading: this member does not measure the time of leases. The
	// caller has to ask the leader.
	ErrNotLeading = errors.New("lease: this member does not lead")
	// ErrFormat: a newer version of the program has written the record.
	ErrFormat = errors.New("lease: record of a newer format")
)

// Lease is a lease in the replicated state. Times are in seconds.
type Lease struct {
	ID  int64
	TTL int64
	// Remaining is the remaining time that the next leader gives the lease: the value of the last
	// checkpoint, or the whole TTL.
	Remaining int64
	// Granted is the index of the log entry that granted the lease, never zero.
	Granted uint64
	// Owner is the user who was granted the lease. It is empty if the caller had no name, and
	// for a lease from before owners were stored.
	Owner string
}

// HasOwner reports whether the lease belongs to a user.
func (l Lease) HasOwner() bool { return l.Owner != "" }

// Ref identifies one grant of an ID, because an ID may be granted again after
// its revocation.
//
// The index of the log entry is enough, although one entry may grant, revoke
// and grant the same ID: a keeper refers to a lease at the earliest a second
// after its grant, when the whole entry is applied, so it means the entry's
// last grant. Any later grant has a higher index.
type Ref struct {
	ID      int64
	Granted uint64
}

// Ref returns the reference to this grant.
func (l Lease) Ref() Ref { return Ref{l.ID, l.Granted} }

// CompareRemaining orders leases as they would expire if another leader started
// their clocks now. That is all a member knows that does not lead.
func CompareRemaining(a, b Lease) int {
	return cmp.Or(cmp.Compare(a.Remaining, b.Remaining), compareGrants(a, b))
}

// compareGrants orders leases by their grants, and those of one log entry by ID.
func compareGrants(a, b Lease) int {
	return cmp.Or(cmp.Compare(a.Granted, b.Granted), cmp.Compare(a.ID, b.ID))
}

// Writer receives the changes of the current command. It copies its arguments,
// or the caller never changes them.
type Writer interface {
	Set(key, value []byte)
	Delete(key []byte)
}

// Reader calls fn for each record whose key has the prefix, in key order, until
// fn returns an error, and returns that error. The slices are valid only during
// the call.
type Reader interface {
	Scan(prefix []byte, fn func(key, value []byte) error) error
}

// Seeker returns the first record key in [from, to), or nil if there is none.
type Seeker interface {
	First(from, to []byte) ([]byte, error)
}

// ReadWriter also reads the changes that were written before.
type ReadWriter interface {
	Reader
	Writer
}
