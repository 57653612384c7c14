// SPDX-License-Identifier: Apache-2.0

// Package ledgertest provides a ledger in memory for the tests of package pki and its
// internal packages.
package ledgertest

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledger"
)

// Err is the error of a call that a test makes fail.
var Err = errors.New("ledger: no leader")

// Memory is a ledger in memory. A test can make its n-th call fail, before or
// after it took effect.
type Memory struct {
	sync.Mutex                      // guards all fields
	Values     map[string][]byte    // bucket, a zero byte and key -> value
	Ends       map[string]time.Time // expiry, if there is one
	Calls      int
	board      map[string]chan struct{} // by bucket; closed when it changes

	err       error // of every call, while set
	FailAt    int   // the call that fails with Err; 0: none
	FailAfter bool  // it fails after it took effect
	EndsAt    int   // all calls after this one fail with Err; 0: none
}

// New returns an empty ledger.
func New() *Memory {
	return &Memory{Values: make(map[string][]byte), Ends: make(map[string]time.Time), board: make(map[string]chan struct{})}
}

// beginLocked counts a call and returns the error with which it must fail, before or
// after it takes effect.
func (l *Memory) beginLocked() (now, after error) {
	l.Calls++
	if l.err != nil {
		return l.err, nil
	}
	if l.EndsAt != 0 && l.Calls > l.EndsAt {
		return Err, nil
	}
	if l.Calls != l.FailAt && l.Calls != l.EndsAt {
		return nil, nil
	}
	if l.FailAfter {
		return nil, Err
	}
	return Err, nil
}

// Get implements ledger.Ledger.
func (l *Memory) Get(_ context.Context, bucket string, key []byte) ([]byte, error) {
	l.Lock()
	defer l.Unlock()
	if now, after := l.beginLocked(); now != nil || after != nil {
		return nil, errors.Join(now, after)
	}
	return bytes.Clone(l.Values[bucket+"\x00"+string(key)]), nil
}

// List implements ledger.Ledger.
func (l *Memory) List(_ context.Context, bucket string, prefix []byte) ([]ledger.Item, error) {
	l.Lock()
	defer l.Unlock()
	if now, after := l.beginLocked(); now != nil || after != nil {
		return nil, errors.Join(now, after)
	}
	return l.itemsLocked(bucket, prefix), nil
}

func (l *Memory) itemsLocked(bucket string, prefix []byte) []ledger.Item {
	var items []ledger.Item
	for _, at := range slices.Sorted(maps.Keys(l.Values)) {
		if key, found := strings.CutPrefix(at, bucket+"\x00"); found && strings.HasPrefix(key, string(prefix)) {
			items = append(items, ledger.Item{Key: []byte(key), Value: bytes.Clone(l.Values[at])})
		}
	}
	return items
}

// Commit implements ledger.Ledger.
func (l *Memory) Commit(_ context.Context, ops []ledger.Op) (bool, error) {
	l.Lock()
	defer l.Unlock()
	now, after := l.beginLocked()
	if now != nil {
		return false, now
	}
	for _, op := range ops {
		value, present := l.Values[op.Bucket+"\x00"+string(op.Key)]
		if op.If == ledger.Absent && present || op.If == ledger.Equals && (!present || !bytes.Equal(value, op.Old)) {
			return false, after
		}
	}
	for _, op := range ops {
		if op.Check {
			continue
		}
		at := op.Bucket + "\x00" + string(op.Key)
		if changed := l.board[op.Bucket]; changed != nil {
			close(changed)
			delete(l.board, op.Bucket)
		}
		delete(l.Values, at)
		delete(l.Ends, at)
		if op.Value == nil {
			continue
		}
		l.Values[at] = bytes.Clone(op.Value)
		if !op.Expires.IsZero() {
			l.Ends[at] = op.Expires
		}
	}
	return after == nil, after
}

// LocalReplica returns a replica that can be listed while the ledger fails.
func (l *Memory) LocalReplica() ledger.Replica { return localReplica{replica{l}} }

type localReplica struct{ replica }

func (l localReplica) List(bucket string, prefix []byte) ([]ledger.Item, error) {
	l.Lock()
	defer l.Unlock()
	return l.itemsLocked(bucket, prefix), nil
}

// Fail makes every call fail from now on; nil ends it.
func (l *Memory) Fail(err error) {
	l.Lock()
	defer l.Unlock()
	l.err = err
}

// Count returns how many items a bucket has.
func (l *Memory) Count(t testing.TB, bucket string) int {
	t.Helper()
	items, err := l.List(t.Context(), bucket, nil)
	if err != nil {
		t.Fatal(err)
	}
	return len(items)
}

// Replica returns a replica that is always up to date.
func (l *Memory) Replica() ledger.Replica { return replica{l} }

type replica struct{ *Memory }

func (r replica) Get(bucket string, key []byte) ([]byte, error) {
	return r.Memory.Get(context.Background(), bucket, key)
}

func (r replica) List(bucket string, prefix []byte) ([]ledger.Item, error) {
	return r.Memory.List(context.Background(), bucket, prefix)
}

func (r replica) Changed(bucket string) <-chan struct{} {
	r.Lock()
	defer r.Unlock()
	if r.board[bucket] == nil {
		r.board[bucket] = make(chan struct{})
	}
	return r.board[bucket]
}
