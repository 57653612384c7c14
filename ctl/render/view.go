// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sort"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Pair is a key with its value.
type Pair struct{ Key, Value string }

// keyRange is a key, or the keys with a prefix, which go from key up to end.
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

// prefix returns the key, or the argument of withPrefix.
func (r keyRange) prefix() string {
	if r == withPrefix("") {
		return ""
	}
	return r.key
}

// within returns the part of a sorted list that belongs to the range.
func (r keyRange) within(pairs []Pair) []Pair {
	start := r.prefix()
	pairs = pairs[sort.Search(len(pairs), func(i int) bool { return pairs[i].Key >= start }):]
	return pairs[:sort.Search(len(pairs), func(i int) bool {
		return !strings.HasPrefix(pairs[i].Key, start) || r.end == "" && pairs[i].Key != start
	})]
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
	ranges   []keyRange    // in the order of their first read; none is within an earlier one
	pairs    map[keyRange][]Pair
	lengths  []int    // of the prefixes in pairs
	notes    []string // why lists were empty
	ahead    readAhead

	resolver resolver
	polled   bool // a template has read DNS or the file system, which cannot be watched
}

func newView(store clientv3.KV, timeout time.Duration) *view {
	return &view{store: store, timeout: timeout, pairs: map[keyRange][]Pair{}, resolver: net.DefaultResolver}
}

// read returns the pairs of a range, sorted by key.
func (v *view) read(ctx context.Context, r keyRange) ([]Pair, error) {
	if pairs, known := v.cached(r); known {
		return pairs, nil
	}
	if v.ahead.rehearsing {
		return v.rehearse(r)
	}
	pairs, err := v.fetch(ctx, r)
	if r.optional && errors.Is(err, rpctypes.ErrPermissionDenied) {
		v.pairs[r] = nil
		return nil, nil
	}
	v.ranges = append(v.ranges, r)
	if err != nil {
		return nil, storeError{fmt.Errorf("read %s: %w", quoteKey(r.key), err)}
	}
	v.pairs[r] = pairs
	if r.end != "" && !slices.Contains(v.lengths, len(r.prefix())) {
		v.lengths = append(v.lengths, len(r.prefix()))
	}
	return pairs, nil
}

// cached returns the pairs of a range that was read, or that is within a prefix that was read.
// The watch of that prefix covers the range too.
func (v *view) cached(r keyRange) ([]Pair, bool) {
	if pairs, known := v.pairs[r]; known {
		return pairs, true
	}
	start := r.prefix()
	for _, length := range v.lengths {
		if length > len(start) {
			continue
		}
		if pairs, known := v.pairs[withPrefix(start[:length])]; known {
			return r.within(pairs), true
		}
	}
	return nil, false
}

// fetch returns the pairs of a range from the store, unless they were read ahead.
func (v *view) fetch(ctx context.Context, r keyRange) ([]Pair, error) {
	if r.end == "" {
		if pairs, known := v.fetchAhead(ctx, r.key); known {
			return pairs, nil
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, v.timeout, fmt.Errorf("no response within %v (%w): check the cluster with cleatctl status", v.timeout, context.DeadlineExceeded))
	defer cancel()
	response, err := v.store.Get(ctx, r.key, r.options(clientv3.WithRev(v.revision))...)
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = context.Cause(ctx)
		}
		return nil, err
	}
	if v.revision == 0 {
		v.revision = response.Header.GetRevision()
	}
	return pairsOf(response.Kvs), nil
}

func pairsOf(records []*mvccpb.KeyValue) []Pair {
	pairs := make([]Pair, len(records))
	for i, record := range records {
		pairs[i] = Pair{string(record.GetKey()), string(record.GetValue())}
	}
	return pairs
}
