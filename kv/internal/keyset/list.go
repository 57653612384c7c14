// SPDX-License-Identifier: Apache-2.0

// Package keyset has a sorted [List] of keys that takes less memory than its keys have bytes.
//
// Package kv keeps the keys of a large delete in a List, which the event cache shares.
package keyset

import (
	"bytes"
	"encoding/binary"
	"iter"
	"sort"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// List holds sorted keys without the prefix that each shares with the one before. Once
// all are added, it may be read concurrently.
//
//	block: for each key, the length of the shared prefix | the length of the rest | the rest
type List struct {
	blocks [][]byte // the first key of each shares nothing
	last   []byte
	count  int
	bytes  int // of the blocks
}

const keysPerBlock = 32

// Add copies a key that sorts after the last one.
func (l *List) Add(key []byte) {
	if l.count%keysPerBlock == 0 {
		l.beginBlock()
	}
	shared := 0
	for shared < min(len(key), len(l.last)) && key[shared] == l.last[shared] {
		shared++
	}
	block := &l.blocks[len(l.blocks)-1]
	l.bytes -= len(*block)
	*block = protowire.AppendBytes(binary.AppendUvarint(*block, uint64(shared)), key[shared:])
	l.bytes += len(*block)
	l.last = append(l.last[:0], key...)
	l.count++
}

// beginBlock passes the full block's memory on, so that only one has spare capacity.
func (l *List) beginBlock() {
	var buffer []byte
	if n := len(l.blocks); n > 0 {
		buffer, l.blocks[n-1] = l.blocks[n-1], bytes.Clone(l.blocks[n-1])
	}
	l.blocks, l.last = append(l.blocks, buffer[:0]), l.last[:0]
}

// Len returns the number of keys.
func (l *List) Len() int { return l.count }

// Bytes returns the memory that the keys take.
func (l *List) Bytes() int { return l.bytes }

// Last returns the highest key.
func (l *List) Last() []byte { return l.last }

// Reader returns a reader before the first key.
func (l *List) Reader() Reader { return Reader{blocks: l.blocks} }

func (l *List) firstOf(block int) []byte {
	key, _, _ := codec.CutField(l.blocks[block][1:])
	return key
}

// Within yields the keys of r in order. Each is valid until the next.
func (l *List) Within(r keyrange.Interval) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		after := sort.Search(len(l.blocks), func(i int) bool { return bytes.Compare(l.firstOf(i), r.From) > 0 })
		for keys := (Reader{blocks: l.blocks[max(after-1, 0):]}); keys.Next(); {
			if bytes.Compare(keys.Key, r.From) >= 0 && (!r.Contains(keys.Key) || !yield(keys.Key)) {
				return
			}
		}
	}
}

// Overlaps reports whether a list that is not empty has a key of r.
func (l *List) Overlaps(r keyrange.Interval) bool {
	if first := l.firstOf(0); bytes.Compare(r.From, first) <= 0 {
		return r.Contains(first)
	}
	if bytes.Compare(r.From, l.last) <= 0 {
		for range l.Within(r) {
			return true
		}
	}
	return false
}

// Reader decodes blocks key by key.
type Reader struct {
	Key []byte // set by Next, and valid until the next call

	blocks [][]byte
	rest   []byte
}

// Next moves to the next key. It returns false at the end.
func (r *Reader) Next() bool {
	if len(r.rest) == 0 {
		if len(r.blocks) == 0 {
			return false
		}
		r.rest, r.blocks = r.blocks[0], r.blocks[1:]
	}
	shared, n := binary.Uvarint(r.rest)
	suffix, rest, _ := codec.CutField(r.rest[n:])
	r.Key, r.rest = append(r.Key[:shared], suffix...), rest
	return true
}
