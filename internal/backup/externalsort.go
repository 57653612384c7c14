// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"container/heap"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"
)

// externalSort sorts pairs by key. It keeps a limited amount in memory and
// writes the rest to its file in sorted runs, which it merges at the end.
//
//	run: pairs, key and value with their lengths before them as varints
type externalSort struct {
	file   *os.File
	memory int
	pause  func() error // called after every pauseEvery pairs that it writes

	buffer  []byte // encoded as in a run
	index   []pairRef
	runs    []fileRange
	size    int64  // the size of the file
	sum     uint64 // the sum of the pairs' checksums
	longest int    // the length of the longest key or value
}

// pairRef refers to a pair in buffer. It contains the first 12 bytes of the key to
// speed up comparisons.
type pairRef struct {
	first uint64
	next  uint32
	at    uint32 // the offset in buffer, which is below maxSortMemory
}

type fileRange struct{ from, to int64 } // in the file

const (
	// minSortMemory is the size of a run in memory, unless that would result in
	// more than maxRuns runs. It is small because sorting cannot pause.
	minSortMemory = 8 << 20
	maxSortMemory = 64 << 20
	maxRuns       = 4096

	// Up to smallSortMemory the buffer grows on demand. Then it gets its full size at
	// once, because each step leaves garbage.
	smallSortMemory = 512 << 10

	// Read buffers are smaller if there are more runs.
	minReadAhead = 4 << 10
	maxReadAhead = 256 << 10

	// pauseEvery is the number of pairs between two pauses.
	pauseEvery = 64
)

// newExternalSort returns an empty sort for about size bytes.
func newExternalSort(file *os.File, size int64, pause func() error) *externalSort {
	return &externalSort{file: file, memory: int(min(max(size/maxRuns, minSortMemory), maxSortMemory)), pause: pause}
}

// add adds a pair. It does not keep key and value.
func (s *externalSort) add(key, value []byte) error {
	need := len(key) + len(value) + 2*binary.MaxVarintLen32
	if len(s.buffer)+need > s.memory && len(s.buffer) > 0 {
		if err := s.spill(); err != nil {
			return err
		}
	}
	if size := len(s.buffer) + need; size > smallSortMemory && cap(s.buffer) < s.memory {
		s.buffer = append(make([]byte, 0, s.memory), s.buffer...)
	}
	s.longest = max(s.longest, len(key), len(value))
	s.sum += pairSum(key, value)
	next := uint32(firstBytes(key[min(8, len(key)):]) >> 32)
	s.index = append(s.index, pairRef{firstBytes(key), next, uint32(len(s.buffer))})
	s.buffer = appendPair(s.buffer, key, value)
	return nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func pairSum(key, value []byte) uint64 {
	return uint64(crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value))
}

var errCorruptRun = errors.New("sort: a temporary file has other data than was written; check the disk")

func firstBytes(key []byte) uint64 {
	var b [8]byte
	copy(b[:], key)
	return binary.BigEndian.Uint64(b[:])
}

func appendPair(b, key, value []byte) []byte {
	b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
	return append(binary.AppendUvarint(b, uint64(len(value))), value...)
}

// pairAt decodes the first pair in b.
func pairAt(b []byte) (key, value []byte, size int) {
	part := func() []byte {
		n, l := binary.Uvarint(b[size:])
		size += l + int(n)
		return b[size-int(n) : size]
	}
	key = part()
	value = part()
	return key, value, size
}

func (s *externalSort) sort() {
	slices.SortFunc(s.index, func(a, b pairRef) int {
		if c := cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(a.next, b.next)); c != 0 {
			return c
		}
		one, _, _ := pairAt(s.buffer[a.at:])
		other, _, _ := pairAt(s.buffer[b.at:])
		return bytes.Compare(one, other)
	})
}

// spill writes the buffer to the file as a sorted run.
func (s *externalSort) spill() error {
	s.sort()
	w := bufio.NewWriterSize(io.NewOffsetWriter(s.file, s.size), maxReadAhead)
	from := s.size
	for i, p := range s.index {
		if i%pauseEvery == 0 {
			if err := s.pause(); err != nil {
				return err
			}
		}
		_, _, size := pairAt(s.buffer[p.at:])
		s.size += int64(size)
		if _, err := w.Write(s.buffer[p.at:][:size]); err != nil {
			return fmt.Errorf("sort: %w", err)
		}
	}
	if err := w.Flush(); err != nil {
		return fmt.Errorf("sort: %w", err)
	}
	s.runs = append(s.runs, fileRange{from, s.size})
	s.buffer, s.index = s.buffer[:0], s.index[:0]
	return nil
}

// finish is called after the last pair. It keeps only a small buffer, because a client may
// read slowly.
func (s *externalSort) finish() error {
	if len(s.runs) == 0 && len(s.buffer) <= smallSortMemory/2 {
		s.sort()
		return nil
	}
	err := s.spill()
	s.buffer, s.index = nil, nil
	return err
}

// each calls fn for all pairs of a finished sort in order. The slices are valid only during
// the call. An error from fn stops it. A corrupt file may be noticed only at the end.
func (s *externalSort) each(fn func(key, value []byte) error) error {
	if len(s.runs) == 0 {
		for _, p := range s.index {
			key, value, _ := pairAt(s.buffer[p.at:])
			if err := fn(key, value); err != nil {
				return err
			}
		}
		return nil
	}
	ahead := min(max(s.memory/len(s.runs), minReadAhead), maxReadAhead)
	var runs runHeap
	for _, r := range s.runs {
		run := io.NewSectionReader(s.file, r.from, r.to-r.from)
		h := &runReader{from: bufio.NewReaderSize(run, ahead), longest: s.longest}
		if err := h.next(); err != nil {
			return err
		}
		runs = append(runs, h)
	}
	heap.Init(&runs)
	var value []byte
	var sum uint64
	for len(runs) > 0 {
		h := runs[0]
		var err error
		value, err = h.readField(value)
		if err != nil {
			return fmt.Errorf("sort: read: %w", unexpectedEOF(err))
		}
		sum += pairSum(h.key, value)
		if err := fn(h.key, value); err != nil {
			return err
		}
		err = h.next()
		switch {
		case errors.Is(err, io.EOF):
			heap.Pop(&runs)
		case err != nil:
			return err
		default:
			heap.Fix(&runs, 0)
		}
	}
	if sum != s.sum {
		return errCorruptRun
	}
	return nil
}

func paused(pause func() error, fn func(key, value []byte) error) func(key, value []byte) error {
	n := 0
	return func(key, value []byte) error {
		n++
		if n%pauseEvery == 0 {
			if err := pause(); err != nil {
				return err
			}
		}
		return fn(key, value)
	}
}

// runReader reads a run key by key. The value stays in the file until it is
// needed, because there may be thousands of runs and values of several
// megabytes.
type runReader struct {
	from    *bufio.Reader
	longest int
	first   uint64
	key     []byte
}

// next reads the next key. It returns io.EOF after the last one.
func (h *runReader) next() error {
	var err error
	h.key, err = h.readField(h.key)
	if err != nil {
		if errors.Is(err, io.EOF) {
			return io.EOF
		}
		return fmt.Errorf("sort: read: %w", err)
	}
	h.first = firstBytes(h.key)
	return nil
}

func (h *runReader) readField(into []byte) ([]byte, error) {
	n, err := binary.ReadUvarint(h.from)
	if err != nil {
		return nil, err
	}
	if n > uint64(h.longest) {
		return nil, errCorruptRun
	}
	into = slices.Grow(into[:0], int(n))[:n]
	_, err = io.ReadFull(h.from, into)
	return into, unexpectedEOF(err)
}

func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// runHeap is a heap of runs, sorted by their next keys.
type runHeap []*runReader

func (m runHeap) Len() int { return len(m) }
func (m runHeap) Less(i, j int) bool {
	if m[i].first != m[j].first {
		return m[i].first < m[j].first
	}
	return bytes.Compare(m[i].key, m[j].key) < 0
}
func (m runHeap) Swap(i, j int) { m[i], m[j] = m[j], m[i] }
func (m *runHeap) Push(any)     {} // runs are only removed
func (m *runHeap) Pop() any {
	last := len(*m) - 1
	*m = (*m)[:last]
	return nil
}
