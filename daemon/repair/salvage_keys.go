// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv"
)

// maxRanges limits each list of keys in a report.
const maxRanges = 20

// SalvagedKeys covers keys with at most maxRanges ranges. To stay within that limit it may cover other
// keys too, but it never drops one: the user would trust a key that the report does not list.
type SalvagedKeys struct {
	keyrange.Set
	widened bool // the ranges contain other keys, too
}

func (k *SalvagedKeys) add(r kv.Range) {
	added := keyrange.Of(bytes.Clone(r.Key), bytes.Clone(r.End))
	if !added.Empty() && !k.Covers(added) {
		k.Set = keyrange.Union(k.Set, keyrange.Set{added})
	}
	if len(k.Set) > maxRanges {
		k.joinClosestRanges()
	}
}

// joinClosestRanges joins the two neighbours whose first keys have the longest common prefix.
func (k *SalvagedKeys) joinClosestRanges() {
	var closest, longest int
	for i := range maxRanges {
		length := commonPrefixLength(k.Set[i].From, k.Set[i+1].From)
		if length > longest {
			closest = i
			longest = length
		}
	}
	joined := k.Set[closest].Hull(k.Set[closest+1])
	k.Set = slices.Replace(k.Set, closest, closest+2, joined)
	k.widened = true
}

func commonPrefixLength(a, b []byte) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// String continues a line of the report.
func (k SalvagedKeys) String() string {
	text := ":"
	if k.widened {
		text = " (too many to list; the ranges also contain other keys):"
	}
	for _, r := range k.Set {
		text += "\n    " + describeRange(r.From, r.To)
	}
	return text
}

// describeRange describes the keys from one up to, but without, another. A key with a zero byte at
// its end is the next one after the key without it, which is easier to read.
func describeRange(from, to []byte) string {
	start := describeStart(from)
	last, endsAfterLast := bytes.CutSuffix(to, []byte{0})
	switch {
	case to == nil:
		return start + " to the last key"
	case endsAfterLast && bytes.Equal(last, from):
		return fmt.Sprintf("%.200q", last)
	case endsAfterLast:
		return fmt.Sprintf("%s to %.200q", start, last)
	}
	return fmt.Sprintf("%s and before %.200q", start, to)
}

func describeStart(from []byte) string {
	if len(from) == 0 {
		return "from the first key"
	}
	if previous, ok := bytes.CutSuffix(from, []byte{0}); ok {
		return fmt.Sprintf("after %.200q", previous)
	}
	return fmt.Sprintf("from %.200q", from)
}
