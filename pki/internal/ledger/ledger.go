// SPDX-License-Identifier: Apache-2.0

// Package ledger defines the replicated storage of the CA. Package daemon implements
// it, and package pki exports its types.
//
// The invariant: each bucket begins with [Prefix], and a record that several members
// update is replaced by compare-and-swap ([Swap]).
package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const (
	// Prefix begins the name of every bucket.
	Prefix = "pki/"

	// CABucket has the CA's sealed keys, and its record under CAKey.
	CABucket = Prefix + "ca"
	CAKey    = "current"

	// MaxAttempts bounds the retries of a compare-and-swap.
	MaxAttempts = 10
)

var (
	// ErrConflict means that a compare-and-swap did not succeed.
	ErrConflict = errors.New("pki: the ledger changed during an update: try again")
	// ErrFormat means that a record is corrupt, or that a newer version wrote it.
	ErrFormat = errors.New("pki: unknown format")
)

// Ledger is the replicated storage of the CA. Nobody else writes to its buckets.
// An item can outlive its expiry by any time, so no validity or limit may rely on that.
type Ledger interface {
	// Get returns the current value, or nil if there is none. It is linearizable.
	Get(ctx context.Context, bucket string, key []byte) ([]byte, error)
	// List returns the items of a bucket whose keys have the prefix.
	List(ctx context.Context, bucket string, prefix []byte) ([]Item, error)
	// Commit applies all ops and returns true, or none and false if a condition does
	// not hold. After an error it may have applied them.
	Commit(ctx context.Context, ops []Op) (bool, error)
}

// Replica is this member's copy of the ledger. It responds at once, also without a
// quorum, but may be behind. Readers call Changed before they read.
type Replica interface {
	// Get returns the value, or nil if there is none.
	Get(bucket string, key []byte) ([]byte, error)
	// List returns the items of a bucket whose keys have the prefix.
	List(bucket string, prefix []byte) ([]Item, error)
	// Changed returns a channel that is closed when the bucket may have changed.
	Changed(bucket string) <-chan struct{}
}

// Item is a key with its value.
type Item struct {
	Key, Value []byte
}

// Op is one operation of a commit.
type Op struct {
	Bucket  string
	Key     []byte
	Value   []byte    // nil deletes
	Expires time.Time // zero: never; afterwards the item may be deleted
	If      Condition
	Old     []byte // for Equals
	Check   bool   // only the condition is tested; the item stays as it is
}

// Condition must hold for a commit to be applied.
type Condition int

// The conditions of an [Op].
const (
	Always Condition = iota
	Absent           // the key has no value
	Equals           // the key's value is Op.Old
)

// Swap returns the operation that replaces old by value. A nil old requires that the
// key has no value.
func Swap(bucket string, key, old, value []byte) Op {
	if old == nil {
		return Op{Bucket: bucket, Key: key, Value: value, If: Absent}
	}
	return Op{Bucket: bucket, Key: key, Value: value, If: Equals, Old: old}
}

// RequireAbsent returns the operation that changes nothing, and requires that the key has no value.
func RequireAbsent(bucket string, key []byte) Op {
	return Op{Bucket: bucket, Key: key, If: Absent, Check: true}
}

// Encode returns a record in JSON, which must be able to encode all of its fields.
func Encode(record any) []byte {
	raw, err := json.Marshal(record)
	if err != nil {
		panic(fmt.Sprintf("pki: encode %T: %v", record, err))
	}
	return raw
}

// Decode parses JSON into record, whose format field is at format. The error is
// ErrFormat if that is not want; what names the record in errors.
func Decode(what string, raw []byte, record any, format *int, want int) error {
	if err := json.Unmarshal(raw, record); err != nil {
		return fmt.Errorf("decode %s: %w", what, err)
	}
	if *format != want {
		return fmt.Errorf("%w: %s has format %d, this version reads %d", ErrFormat, what, *format, want)
	}
	return nil
}

// Changed is r.Changed, or a channel that is never closed if r is nil.
func Changed(r Replica, bucket string) <-chan struct{} {
	if r == nil {
		return nil
	}
	return r.Changed(bucket)
}

// Discard is an empty ledger that discards writes.
type Discard struct{}

// Get returns no value.
func (Discard) Get(context.Context, string, []byte) ([]byte, error) { return nil, nil }

// List returns no items.
func (Discard) List(context.Context, string, []byte) ([]Item, error) { return nil, nil }

// Commit succeeds without an effect.
func (Discard) Commit(context.Context, []Op) (bool, error) { return true, nil }
