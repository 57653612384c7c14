// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"encoding/binary"
	"iter"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/kv"
)

// Field tags of WatchResponse and mvccpb.Event, as in response.go.
const (
	tagWatchID       = 2<<3 | byte(protowire.VarintType)
	tagWatchFragment = 7<<3 | byte(protowire.VarintType)
	tagWatchEvent    = 11<<3 | byte(protowire.BytesType)

	tagEventType   = 1<<3 | byte(protowire.VarintType)
	tagEventRecord = 2<<3 | byte(protowire.BytesType)
	tagEventPrev   = 3<<3 | byte(protowire.BytesType)

	eventDelete = 1
)

// Event is an event as one watcher receives it.
type Event struct {
	Event  kv.Event
	PrevKV kv.Record // nil if not requested or if there is none
}

// Size is the encoded size of the event field, with tag and length.
func (c Event) Size() int { return 1 + protowire.SizeBytes(c.bodySize()) }

func (c Event) bodySize() int {
	size := 1 + protowire.SizeBytes(len(c.Event.Record))
	if c.Event.Delete {
		size += 2
	}
	if c.PrevKV != nil {
		size += 1 + protowire.SizeBytes(len(c.PrevKV))
	}
	return size
}

func (c Event) append(b []byte) []byte {
	b = binary.AppendUvarint(append(b, tagWatchEvent), uint64(c.bodySize()))
	if c.Event.Delete {
		b = append(b, tagEventType, eventDelete)
	}
	b = binary.AppendUvarint(append(b, tagEventRecord), uint64(len(c.Event.Record)))
	b = append(b, c.Event.Record...)
	if c.PrevKV != nil {
		b = binary.AppendUvarint(append(b, tagEventPrev), uint64(len(c.PrevKV)))
		b = append(b, c.PrevKV...)
	}
	return b
}

// MaxWatchHeadBytes is the largest size of what precedes the events in a
// response: header, watch ID and fragment flag.
const MaxWatchHeadBytes = maxHeaderBytes + 1 + binary.MaxVarintLen64 + 2

// Watch encodes a watcher's events up to a revision. Without events it
// is a progress notification.
func (e Encoder) Watch(watch, revision int64, changes []Event, fragment bool) Buffers {
	size := MaxWatchHeadBytes
	for _, c := range changes {
		size += c.Size()
	}
	return Pooled(size, func(b []byte) []byte {
		b = appendVarintField(e.appendHeader(b, revision), tagWatchID, uint64(watch))
		if fragment {
			b = append(b, tagWatchFragment, 1)
		}
		for _, c := range changes {
			b = c.append(b)
		}
		return b
	})
}

// Fragments splits events into responses smaller than limit, but with at least
// one event each. It yields each piece, and whether more follow.
func Fragments(changes []Event, limit int) iter.Seq2[[]Event, bool] {
	return func(yield func([]Event, bool) bool) {
		start, size := 0, MaxWatchHeadBytes
		for i, c := range changes {
			size += c.Size()
			if i > start && size >= limit {
				if !yield(changes[start:i], true) {
					return
				}
				start, size = i, MaxWatchHeadBytes+c.Size()
			}
		}
		yield(changes[start:], false)
	}
}

// eventBlockBytes is the largest size of a block of [EventBlocks], unless one event is larger.
// Events of the same size fill their blocks.
const eventBlockBytes = 256 << 10

// EventBlocks encodes events one at a time, when they are too many to collect first. It
// splits them like [Fragments].
type EventBlocks struct {
	Limit int

	fragments [][][]byte // the blocks of each fragment
	size      int        // the size of the events in the last fragment
}

// Growth returns how much memory Add would allocate for an event.
func (b *EventBlocks) Growth(c Event) int {
	if !b.beginsFragment(c) {
		blocks := b.fragments[len(b.fragments)-1]
		if last := blocks[len(blocks)-1]; c.Size() <= cap(last)-len(last) {
			return 0
		}
	}
	return max(c.Size(), eventBlockBytes-eventBlockBytes%c.Size())
}

// Add copies an event.
func (b *EventBlocks) Add(c Event) {
	growth := b.Growth(c)
	if b.beginsFragment(c) {
		b.fragments, b.size = append(b.fragments, nil), 0
	}
	blocks := &b.fragments[len(b.fragments)-1]
	if growth > 0 {
		*blocks = append(*blocks, make([]byte, 0, growth))
	}
	last := &(*blocks)[len(*blocks)-1]
	*last, b.size = c.append(*last), b.size+c.Size()
}

// Empty reports whether no event was added.
func (b *EventBlocks) Empty() bool { return len(b.fragments) == 0 }

func (b *EventBlocks) beginsFragment(c Event) bool {
	return b.Empty() || MaxWatchHeadBytes+b.size+c.Size() >= b.Limit
}

// WatchBlocks is Watch for each fragment of the blocks. It copies no event.
func (e Encoder) WatchBlocks(watch, revision int64, b *EventBlocks) (responses []Buffers) {
	for i, blocks := range b.fragments {
		response := e.Watch(watch, revision, nil, i < len(b.fragments)-1)
		for _, block := range blocks {
			response = append(response, mem.SliceBuffer(block))
		}
		responses = append(responses, response)
	}
	return responses
}
