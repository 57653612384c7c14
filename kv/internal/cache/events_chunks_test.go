// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"fmt"
	"testing"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv/internal/codec"
)

func TestChunks_StayWithinTheirLimits(t *testing.T) {
	for _, valueBytes := range []int{1, 100 << 10} {
		var c Chunks
		for i := range int64(3 * maxChunks) {
			key := fmt.Append(nil, i/2) // pairs are joined
			record := codec.Stored(codec.NewRecord(key, make([]byte, valueBytes), 1, i+1, 1, 0))
			c.Add(keyrange.Of(key, nil), i+1, i+2, []Event{{Record: record}})
		}
		held, counted := 0, 0
		for _, k := range c.chunks {
			counted += k.bytes
			for _, e := range k.events {
				held += len(e.Record)
			}
		}
		if len(c.chunks) > maxChunks || held > counted || counted != c.bytes || counted > maxChunksBytes {
			t.Errorf("values of %d bytes: %d chunks hold %d bytes, count %d, and sum up to %d",
				valueBytes, len(c.chunks), held, counted, c.bytes)
		}
	}
}

// A reader takes a large revision only at the beginning of a result.
func TestChunks_KeepNoLargeRevision(t *testing.T) {
	var c Chunks
	keys := keyrange.Of([]byte{0}, []byte{0})
	events := make([]Event, LargeEvents+1)
	for i := range events {
		events[i] = NewEvent(fmt.Append(nil, i), 5, true, nil)
	}
	c.Add(keys, 1, 5, nil)
	c.Add(keys, 5, 6, events)
	if got, next, ok := c.Read(keys, 1, 9, 1<<20); !ok || len(got) > 0 || next != 5 {
		t.Errorf("got %d events before revision %d, %t; want none before 5", len(got), next, ok)
	}
}
