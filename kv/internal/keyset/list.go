// SPDX-License-Identifier: Apache-2.0

// Package keyset holds any number of keys in a limited amount of memory.
//
// A [List] is written once in key order, and compresses prefixes. A [Map] merges lists, and
// accepts keys in any order. Both take their blocks from an [Arena], which spills them to a
// file beyond its limit.
//
// Package kv keeps what a batch deletes in them, and the event cache shares the lists.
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

// List holds sorted keys, each with a number. Readers see the keys up to the last
// [List.Seal]. A list that is in memory and no longer changes may be read concurrently,
// also after its arena is closed.
//
//	block: for each key, the length of the prefix that it shares with the one before |
//	       the length of the rest | the rest | the difference of their numbers
type List struct {
	arena  *Arena
	blocks []block // the first key of each block is stored whole
	count  int
	bytes  int // the total size of the blocks
	last   []byte
	number int64 // the number of the key last

	open     block
	openKeys int
	openEnd  int // the length at which the open block is full
}

// A block ends at either limit. Its first key does not count towards blockBytes, so that prefix
// compression also works for long keys.
const (
	keysPerBlock = 256
	blockBytes   = 3 << 10
)

// NewList returns an empty list.
func (a *Arena) NewList() *List { return &List{arena: a} }

// Add copies a key that sorts after the last one.
func (l *List) Add(key []byte, number int64) {
	shared := 0
	for shared < min(len(key), len(l.last)) && key[shared] == l.last[shared] {
		shared++
	}
	if l.openKeys == 0 {
		if l.count > 0 {
			l.open.from = bytes.Clone(key[:shared+1])
		}
		shared, l.number, l.openEnd = 0, 0, len(key)+blockBytes
	}
	data := protowire.AppendBytes(binary.AppendUvarint(l.open.data, uint64(shared)), key[shared:])
	l.open.data = binary.AppendVarint(data, number-l.number)
	l.last, l.number = append(l.last[:0], key...), number
	l.count++
	l.openKeys++
	if l.openKeys == keysPerBlock || len(l.open.data) >= l.openEnd {
		l.endBlock()
	}
}

func (l *List) endBlock() {
	l.blocks = append(l.blocks, l.arena.store(l.open))
	l.bytes += len(l.open.data)
	l.open, l.openKeys = block{data: l.open.data[:0]}, 0
}

// Seal makes all keys readable. More may be added afterwards.
func (l *List) Seal() {
	if l.openKeys > 0 {
		l.endBlock()
	}
	l.open = block{}
}

// Release returns the space of a sealed list to its arena. The list is not used again.
func (l *List) Release() {
	for _, b := range l.blocks {
		l.arena.release(b)
	}
	l.blocks = nil
}

// Len returns the number of keys.
func (l *List) Len() int { return l.count }

// Bytes returns the size of the blocks.
func (l *List) Bytes() int { return l.bytes }

// Last returns the highest key.
func (l *List) Last() []byte { return l.last }

// InMemory reports whether no block is in the arena's file.
func (l *List) InMemory() bool {
	for _, b := range l.blocks {
		if b.data == nil {
			return false
		}
	}
	return true
}

// Within yields the keys of r in order. Each is valid until the next.
func (l *List) Within(r keyrange.Interval) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		keys := l.Reader()
		for ok := keys.SeekGE(r.From); ok && r.Contains(keys.Key) && yield(keys.Key); {
			ok = keys.Next()
		}
	}
}

// Reader decodes a list key by key. It ends early if [Arena.Err] is set.
type Reader struct {
	Key    []byte // valid until the next move
	Number int64

	list   *List
	next   int    // the block after the current one
	rest   []byte // the unread part of the current block
	buffer []byte // for blocks from the file

	sought  []byte // the argument of the last SeekGE
	atFound bool   // the last move was that SeekGE, and it found a key
}

// Reader returns a reader before the first key.
func (l *List) Reader() *Reader { return &Reader{list: l} }

// Next moves to the next key. It returns false at the end.
func (r *Reader) Next() bool {
	r.atFound = false
	if len(r.rest) == 0 {
		if r.next == len(r.list.blocks) {
			return false
		}
		r.rest = r.list.arena.load(r.list.blocks[r.next], &r.buffer)
		if r.rest == nil {
			return false
		}
		r.next, r.Number = r.next+1, 0
	}
	shared, n := binary.Uvarint(r.rest)
	suffix, rest, _ := codec.CutField(r.rest[n:])
	difference, n := binary.Varint(rest)
	r.Key, r.Number, r.rest = append(r.Key[:shared], suffix...), r.Number+difference, rest[n:]
	return true
}

// SeekGE moves to the first key at or after key, and returns false if there is none.
// Ascending seeks decode each block at most once.
func (r *Reader) SeekGE(key []byte) bool {
	if bytes.Compare(key, r.list.last) > 0 {
		return false
	}
	blocks, ok := r.list.blocks, true
	after := func(i int) bool { return i == len(blocks) || bytes.Compare(blocks[i].from, key) > 0 }
	if !r.atFound || bytes.Compare(key, r.sought) < 0 || !after(r.next) {
		r.next, r.rest = max(sort.Search(len(blocks), after)-1, 0), nil
		ok = r.Next()
	}
	for ok && bytes.Compare(r.Key, key) < 0 {
		ok = r.Next()
	}
	r.sought, r.atFound = append(r.sought[:0], key...), ok
	return ok
}
