// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"slices"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// pendingKeys are the keys that the open batch has written, in order, so that a
// range costs only as much as the keys in it. Most batches read no range, so
// keys are added only from the first range on.
type pendingKeys struct {
	active   bool
	unsorted []string   // added since the last range
	runs     [][]string // each sorted, and more than twice as long as the next
}

// add adds a key that is new in the batch.
func (p *pendingKeys) add(key []byte) {
	if p.active {
		p.unsorted = append(p.unsorted, string(key))
	}
}

// from returns the keys from a key on; all are the batch's versions.
func (p *pendingKeys) from(key []byte, all map[string]codec.Versions) keyCursor {
	if !p.active {
		p.active = true
		for key := range all {
			p.unsorted = append(p.unsorted, key)
		}
	}
	if run := p.unsorted; len(run) > 0 {
		slices.Sort(run)
		for n := len(p.runs); n > 0 && len(p.runs[n-1]) <= 2*len(run); n-- {
			run, p.runs = mergeRuns(p.runs[n-1], run), p.runs[:n-1]
		}
		p.runs, p.unsorted = append(p.runs, run), nil
	}
	var c keyCursor
	for _, run := range p.runs {
		if i, _ := slices.BinarySearch(run, string(key)); i < len(run) {
			c = append(c, run[i:])
		}
	}
	return c
}

func mergeRuns(a, b []string) []string {
	merged := make([]string, 0, len(a)+len(b))
	for len(a) > 0 && len(b) > 0 {
		if a[0] < b[0] {
			merged, a = append(merged, a[0]), a[1:]
		} else {
			merged, b = append(merged, b[0]), b[1:]
		}
	}
	return append(append(merged, a...), b...)
}

// keyCursor merges sorted runs of keys.
type keyCursor [][]string

// next removes and returns the smallest key. ok is false if there is none, or
// if it is not in r.
func (c keyCursor) next(r Range) (key string, ok bool) {
	least := -1
	for i, run := range c {
		if len(run) > 0 && (least < 0 || run[0] < c[least][0]) {
			least = i
		}
	}
	if least < 0 {
		return "", false
	}
	key, c[least] = c[least][0], c[least][1:]
	return key, r.interval().Contains([]byte(key))
}
