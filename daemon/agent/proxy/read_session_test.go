// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// recordsOf returns one record of about a size.
func recordsOf(bytes int) records { return records{{key: "k", encoded: make([]byte, bytes)}} }

func TestReadSession_BoundsItsMemory(t *testing.T) {
	s := newReadSession(New(nil, Options{}))
	s.header = new(pb.ResponseHeader)
	fill := func(name string, size int) *rangeCopy {
		key := rangeKey{key: name}
		s.add(key)
		if err := s.filled(<-s.fills, recordsOf(size), s.header, nil); err != nil {
			t.Fatal(err)
		}
		return s.copies[key]
	}
	if c := fill("large", maxRangeBytes); !c.closed || c.records != nil {
		t.Error("a range beyond the limit has a copy")
	}
	const size = maxRangeBytes - 1000
	first := fill("0", size)
	for i := range 3 * maxSessionBytes / size {
		fill(fmt.Sprint(i+1), size)
		s.mu.Lock()
		s.recent.MoveToFront(first.place) // as a read does
		s.mu.Unlock()
	}
	if s.bytes > maxSessionBytes || s.bytes < maxSessionBytes-maxRangeBytes || len(s.copies) != maxSessionBytes/size {
		t.Errorf("%d copies have %d bytes", len(s.copies), s.bytes)
	}
	if first.closed {
		t.Error("the range that was read last has no copy")
	}
	for _, c := range s.copies {
		s.remove(c)
	}
	if s.bytes != 0 || s.recent.Len() != 0 {
		t.Errorf("%d bytes are left of no copy", s.bytes)
	}
}

func TestReadSession_EndsCopiesThatChangeMoreThanTheyAreRead(t *testing.T) {
	s := newReadSession(New(nil, Options{}))
	s.add(rangeKey{key: "k"})
	c := <-s.fills
	for range maxUnreadChanges {
		if err := s.apply(c, new(watchResponse)); err != nil {
			t.Fatal(err)
		}
	}
	if c.closed {
		t.Error("it has ended too early")
	}
	if err := s.apply(c, new(watchResponse)); err != nil || !c.closed {
		t.Errorf("got %v, closed: %v", err, c.closed)
	}
}
