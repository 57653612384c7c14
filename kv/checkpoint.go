// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// A checkpoint is a consistent copy of the store from which another member
// restores. It contains Pebble's keys and values in order, not its files, so
// that both members may run different versions of Pebble and no disk space is
// needed here.
//
//	magic, version
//	block…       length, CRC-32C of what follows, then pairs: key and value with their lengths
//	0, CRC-32C, number of pairs
//
// Numbers of fixed size are big-endian, lengths within a block are varints.
const (
	checkpointMagic   = "cleat state"
	checkpointVersion = 1

	// checkpointBlock is the size at which a block ends. A larger pair has a
	// block of its own.
	checkpointBlock = 256 << 10
	// maxCheckpointBlock is the largest block that a reader accepts. It is
	// larger than the largest value.
	maxCheckpointBlock = 64 << 20
)

// Checkpoint is a consistent view of the store. It keeps Pebble's files of that
// moment on the disk until Close.
type Checkpoint struct {
	it      diskIter
	store   *Store
	applied uint64
}

// Checkpoint returns a view of the store after the newest commit. Its reads are
// background reads: see ErrUnreadable.
func (s *Store) Checkpoint() (*Checkpoint, error) {
	it, err := s.backgroundSource().newIter(nil)
	if err != nil {
		return nil, err
	}
	applied, err := it.appliedIndex()
	if err != nil {
		return nil, cmp.Or(err, it.Close())
	}
	s.db.Space.CountCheckpoints(1)
	return &Checkpoint{it: it, store: s, applied: applied}, nil
}

// Index returns the log index of the newest commit in the checkpoint.
func (c *Checkpoint) Index() uint64 { return c.applied }

// Close releases the files.
func (c *Checkpoint) Close() error {
	defer c.store.db.Space.CountCheckpoints(-1)
	return c.it.Close()
}

// WriteTo writes the checkpoint and buffers one block at a time. One goroutine
// may call it, more than once.
func (c *Checkpoint) WriteTo(to io.Writer) (int64, error) {
	w := &blockWriter{out: bufio.NewWriterSize(to, 64<<10)}
	w.write(append([]byte(checkpointMagic), checkpointVersion))
	pairs := uint64(0)
	for ok := c.it.First(); ok && w.err == nil; ok = c.it.Next() {
		v, err := c.it.ValueAndErr()
		if err != nil {
			return w.written, c.it.db.ReadFailed(err)
		}
		w.add(c.it.Key(), v)
		pairs++
	}
	if err := c.it.Error(); err != nil {
		return w.written, c.it.db.ReadFailed(err)
	}
	w.flush()
	w.block = binary.BigEndian.AppendUint64(w.block, pairs)
	w.write(binary.BigEndian.AppendUint32(make([]byte, 4), crc32.Checksum(w.block, castagnoli)))
	w.write(w.block)
	if w.err == nil {
		w.err = w.out.Flush()
	}
	return w.written, w.err
}

// blockWriter keeps its first error.
type blockWriter struct {
	out     *bufio.Writer
	block   []byte
	written int64
	err     error
}

func (w *blockWriter) write(b []byte) {
	if w.err != nil {
		return
	}
	var n int
	n, w.err = w.out.Write(b)
	w.written += int64(n)
}

func (w *blockWriter) add(key, value []byte) {
	if len(w.block) > 0 && len(w.block)+len(key)+len(value) > checkpointBlock {
		w.flush()
	}
	w.block = protowire.AppendBytes(w.block, key)
	w.block = protowire.AppendBytes(w.block, value)
}

func (w *blockWriter) flush() {
	if len(w.block) == 0 {
		return
	}
	head := binary.BigEndian.AppendUint32(nil, uint32(len(w.block)))
	w.write(binary.BigEndian.AppendUint32(head, crc32.Checksum(w.block, castagnoli)))
	w.write(w.block)
	w.block = w.block[:0]
}

// ErrDamagedCheckpoint: a checkpoint is truncated or corrupt.
var ErrDamagedCheckpoint = errors.New("kv: corrupt checkpoint")

// readCheckpoint calls fn with each pair. The slices are valid only during the
// call. The error is ErrFormat for a newer version.
func readCheckpoint(from io.Reader, fn func(key, value []byte) error) error {
	r := bufio.NewReaderSize(from, 64<<10)
	head := make([]byte, len(checkpointMagic)+1)
	if _, err := io.ReadFull(r, head); err != nil {
		return fmt.Errorf("%w: truncated in the header: %w", ErrDamagedCheckpoint, err)
	}
	if string(head[:len(checkpointMagic)]) != checkpointMagic {
		return fmt.Errorf("%w: wrong magic number", ErrDamagedCheckpoint)
	}
	if v := head[len(checkpointMagic)]; v != checkpointVersion {
		return fmt.Errorf("%w %d of a checkpoint, this version reads up to %d", ErrFormat, v, checkpointVersion)
	}
	var block []byte
	pairs := uint64(0)
	for {
		var fixed [8]byte
		if _, err := io.ReadFull(r, fixed[:]); err != nil {
			return fmt.Errorf("%w: truncated after %d pairs: %w", ErrDamagedCheckpoint, pairs, err)
		}
		size, sum := binary.BigEndian.Uint32(fixed[:]), binary.BigEndian.Uint32(fixed[4:])
		last := size == 0
		if last {
			size = 8
		}
		if size > maxCheckpointBlock {
			return fmt.Errorf("%w: a block of %d bytes after %d pairs", ErrDamagedCheckpoint, size, pairs)
		}
		block = slices.Grow(block[:0], int(size))[:size]
		if _, err := io.ReadFull(r, block); err != nil {
			return fmt.Errorf("%w: truncated after %d pairs: %w", ErrDamagedCheckpoint, pairs, err)
		}
		if crc32.Checksum(block, castagnoli) != sum {
			return fmt.Errorf("%w: wrong checksum after %d pairs", ErrDamagedCheckpoint, pairs)
		}
		if last {
			if n := binary.BigEndian.Uint64(block); n != pairs {
				return fmt.Errorf("%w: %d pairs, %d expected", ErrDamagedCheckpoint, pairs, n)
			}
			return nil
		}
		for rest := block; len(rest) > 0; pairs++ {
			key, after, keyOK := codec.CutField(rest)
			value, after, valueOK := codec.CutField(after)
			if !keyOK || !valueOK {
				return fmt.Errorf("%w: malformed pair %d", ErrDamagedCheckpoint, pairs)
			}
			if err := fn(key, value); err != nil {
				return err
			}
			rest = after
		}
	}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ScanCheckpoint calls fn with each item of one side table in a checkpoint, and needs no store.
// The slices are valid only during the call.
func ScanCheckpoint(from io.Reader, table byte, fn func(key, value []byte) error) error {
	return readCheckpoint(from, func(key, value []byte) error {
		if len(key) <= 2 || key[0] != spaceTables || key[1] != table {
			return nil
		}
		return fn(key[2:len(key)-1], value)
	})
}
