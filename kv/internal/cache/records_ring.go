// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// ring holds records in one buffer without pointers, which costs the garbage collector
// nothing. The buffer grows up to a limit; then new records overwrite the oldest.
//
// For a larger record the ring holds the head, which is the record without its value: a put needs
// only the head of the record that it replaces. The ring also holds the value if the key was read
// since its last put, or if there is room.
//
// An entry is aligned to units of 8 bytes. It consists of its size in units, the length of the
// record, and the record. The highest bit of the length marks a head:
//
//	size uint16 | length uint16 | record | padding
//
// The ring contains the entries of two rounds. The current round has written
// up to next; what remains of the previous one lies from oldest to end.
type ring struct {
	limit             int // the maximum size of memory
	memory            []byte
	next, oldest, end int
	hash              func(key []byte) uint32
	positions         map[uint32]uint32 // from a key's hash to the position of its entry, in units
}

const (
	ringUnit       = 8
	ringHeader     = 4
	minRingEntry   = 64  // three times the memory of an entry in positions
	smallRecord    = 128 // records up to this size are stored whole, because no head is much smaller
	headMark       = 1 << 15
	maxRingEntry   = ringHeader + MaxRecord + ringUnit
	maxRingBytes   = ringUnit << 32
	minRingEntries = 4 // the smallest ring holds this many entries of the maximum size
)

func newRing(size int64) *ring {
	size = min(max(size, minRingEntries*maxRingEntry), maxRingBytes)
	seed := maphash.MakeSeed()
	hash := func(key []byte) uint32 { return uint32(maphash.Bytes(seed, key)) }
	return &ring{limit: int(size), hash: hash, positions: make(map[uint32]uint32)}
}

// at returns the record at an offset, in the ring's memory, whether it is only a
// head, and the size of its entry.
func (r *ring) at(offset int) (record codec.Stored, head bool, size int) {
	entry := r.memory[offset:]
	length := int(binary.LittleEndian.Uint16(entry[2:]))
	head, length = length&headMark != 0, length&^headMark
	return codec.Stored(entry[ringHeader : ringHeader+length]), head, int(binary.LittleEndian.Uint16(entry)) * ringUnit
}

// find returns the offset and the size of a key's entry; the size is zero if there
// is none. Of two keys with the same hash, the ring has the newer one only.
func (r *ring) find(key []byte) (offset, size int) {
	position, found := r.positions[r.hash(key)]
	if !found {
		return 0, 0
	}
	offset = int(position) * ringUnit
	record, _, size := r.at(offset)
	if !bytes.Equal(record.Head().Key(), key) {
		return 0, 0
	}
	return offset, size
}

// get returns a copy of a key's record, nil if it is missing. With headOnly it
// may lack the value.
func (r *ring) get(key []byte, headOnly bool) codec.Stored {
	offset, size := r.find(key)
	if size == 0 {
		return nil
	}
	record, head, _ := r.at(offset)
	if head && !headOnly {
		return nil
	}
	return bytes.Clone(record)
}

// replace records what a commit has made of a key; nil is a deletion. It ignores a new key.
func (r *ring) replace(key []byte, record codec.Stored) {
	offset, room := r.find(key)
	switch {
	case record == nil, room == 0 && record.Head().Version() == 1:
	case len(record) <= max(smallRecord, min(room-ringHeader, MaxRecord)):
		r.write(key, record, false, offset, room)
		return
	default:
		if head := record.CloneWithoutValue(); len(head) <= MaxRecord {
			r.write(key, head, true, offset, room)
			return
		}
	}
	if room > 0 {
		delete(r.positions, r.hash(key))
	}
}

// set keeps the newest record of a key with its value, of at most MaxRecord
// bytes.
func (r *ring) set(key []byte, record codec.Stored) {
	offset, room := r.find(key)
	r.write(key, record, false, offset, room)
}

// write writes a record over the key's entry, if there is room, or into a new one.
func (r *ring) write(key []byte, record codec.Stored, head bool, offset, room int) {
	size := max(room, minRingEntry, (ringHeader+len(record)+ringUnit-1)/ringUnit*ringUnit)
	if size > room {
		offset = r.reserve(size)
		r.positions[r.hash(key)] = uint32(offset / ringUnit)
	}
	length := len(record)
	if head {
		length |= headMark
	}
	entry := r.memory[offset:]
	binary.LittleEndian.PutUint16(entry, uint16(size/ringUnit))
	binary.LittleEndian.PutUint16(entry[2:], uint16(length))
	copy(entry[ringHeader:], record)
}

// reserve returns the offset of the next entry.
func (r *ring) reserve(size int) int {
	if r.next+size > len(r.memory) && len(r.memory) < r.limit {
		larger := make([]byte, min(2*(r.next+size), r.limit))
		copy(larger, r.memory)
		r.memory = larger
	}
	if r.next+size > len(r.memory) {
		r.forget(len(r.memory))
		r.next, r.oldest, r.end = 0, 0, r.next
	}
	r.forget(r.next + size)
	r.next += size
	return r.next - size
}

// forget removes the previous round's entries that begin before an offset.
func (r *ring) forget(before int) {
	for r.oldest < min(before, r.end) {
		record, _, size := r.at(r.oldest)
		if hash := r.hash(record.Head().Key()); r.positions[hash] == uint32(r.oldest/ringUnit) {
			delete(r.positions, hash)
		}
		r.oldest += size
	}
}
