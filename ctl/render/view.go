// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Pair is a key with its value.
type Pair struct{ Key, Value string }

// keyRange is a key, or the range of keys from key up to end.
type keyRange struct {
	key, end string
	optional bool // it counts as empty if the user may not read it
}

func withPrefix(prefix string) keyRange {
	if prefix == "" {
		return keyRange{key: "\x00", end: "\x00"} // all keys
	}
	return keyRange{key: prefix, end: clientv3.GetPrefixRangeEnd(prefix)}
}

func (r keyRange) options(more ...clientv3.OpOption) []clientv3.OpOption {
	if r.end == "" {
		return more
	}
	return append(more, clientv3.WithRange(r.end))
}

// storeError is a failed read. It concerns all files alike.
type storeError struct{ err error }

func (e storeError) Error() string { return e.err.Error() }
func (e storeError) Unwrap() error { return e.err }

// view reads the keys at one revision, which the first read determines. It remembers
// what was read, also if that failed: these ranges are watched.
type view struct {
	store    clientv3.KV
	timeout  time.Duration // of a read
	revision int64         // 0 before the first read
	ranges   []keyRange    // in the order of their first read
	pairs    map[keyRange][]Pair
	notes    []string // why lists were empty

	resolver resolver
	polled   bool // a template has read DNS or the file system, which cannot be watched
}

func newView(store clientv3.KV, timeout time.Duration) *view {
	return &view{store: store, timeout: timeout, pairs: map[keyRange][]Pair{}, resolver: net.DefaultResolver}
}

// read returns the pairs of a range, sorted by key.
func (v *view) read(ctx context.Context, r keyRange) ([]Pair, error) {
	if pairs, known := v.pairs[r]; known {
		return pairs, nil
	}
	v.ranges = append(v.ranges, r)
	ctx, cancel := context.WithTimeoutCause(ctx, v.timeout, fmt.Errorf("no response within %v (%w): check the cluster with cleatctl status", v.timeout, context.DeadlineExceeded))
	defer cancel()
	response, err := v.store.Get(ctx, r.key, r.options(clientv3.WithRev(v.revision))...)
	if r.optional && errors.Is(err, rpctypes.ErrPermissionDenied) {
		v.ranges, v.pairs[r] = v.ranges[:len(v.ranges)-1], nil
		return nil, nil
	}
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = context.Cause(ctx)
		}
		return nil, storeError{fmt.Errorf("read %s: %w", quoteKey(r.key), err)}
	}
	if v.revision == 0 {
		v.revision = response.Header.GetRevision()
	}
	pairs := make([]Pair, len(response.Kvs))
	for i, record := range response.Kvs {
		pairs[i] = Pair{string(record.GetKey()), string(record.GetValue())}
	}
	v.pairs[r] = pairs
	return pairs, nil
}
