// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"encoding/binary"
	"iter"
	"sort"

	"google.golang.org/protobuf/encoding/protowire"
)

// keyList holds sorted keys without the prefix that each shares with the one before. Once
// all are added, it may be read concurrently.
//
//	block: for each key, the length of the shared prefix | the length of the rest | the rest
type keyList struct {
	blocks [][]byte // the first key of each shares nothing
	last   []byte
	count  int
	bytes  int // of the blocks
}

const keysPerBlock = 32

// add copies a key that sorts after the last one.
func (l *keyList) add(key []byte) {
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
func (l *keyList) beginBlock() {
	var buffer []byte
	if n := len(l.blocks); n > 0 {
		buffer, l.blocks[n-1] = l.blocks[n-1], bytes.Clone(l.blocks[n-1])
	}
	l.blocks, l.last = append(l.blocks, buffer[:0]), l.last[:0]
}

func (l *keyList) firstOf(block int) []byte {
	key, _, _ := cutField(l.blocks[block][1:])
	return key
}

// within yields the keys of r in order. Each is valid until the next.
func (l *keyList) within(r Range) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		after := sort.Search(len(l.blocks), func(i int) bool { return bytes.Compare(l.firstOf(i), r.Key) > 0 })
		for keys := (keyListReader{blocks: l.blocks[max(after-1, 0):]}); keys.next(); {
			if bytes.Compare(keys.key, r.Key) >= 0 && (!r.contains(keys.key) || !yield(keys.key)) {
				return
			}
		}
	}
}

// overlaps reports whether a list that is not empty has a key of r.
func (l *keyList) overlaps(r Range) bool {
	if first := l.firstOf(0); bytes.Compare(r.Key, first) <= 0 {
		return r.contains(first)
	}
	if bytes.Compare(r.Key, l.last) <= 0 {
		for range l.within(r) {
			return true
		}
	}
	return false
}

// keyListReader decodes blocks key by key.
type keyListReader struct {
	blocks    [][]byte
	rest, key []byte
}

func (r *keyListReader) next() bool {
	if len(r.rest) == 0 {
		if len(r.blocks) == 0 {
			return false
		}
		r.rest, r.blocks = r.blocks[0], r.blocks[1:]
	}
	shared, n := binary.Uvarint(r.rest)
	suffix, rest, _ := cutField(r.rest[n:])
	r.key, r.rest = append(r.key[:shared], suffix...), rest
	return true
}
