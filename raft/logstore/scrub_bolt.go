// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"syscall"

	"github.com/hashicorp/go-msgpack/v2/codec"
	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/filesystem"
)

// pageCheck reads a bolt file of a size.
type pageCheck = func(file io.ReaderAt, size int64, pageSize int) error

// LiveFiles returns the bolt file. verify checks an entry; it is nil for term and vote.
func (s *boltStore) LiveFiles(verify func(index uint64, l *hraft.Log) error) []filesystem.DiskFile {
	f := s.file
	if verify == nil {
		return []filesystem.DiskFile{{Path: f.path, Verify: f.scrubSmall}}
	}
	return []filesystem.DiskFile{{Path: f.path, Verify: func(t filesystem.Throttle) error {
		if err := f.scrub(t, f.compareChecksum, f.compareChecksum); err != nil {
			return err
		}
		return CatchPanic(func() (err error) {
			w := &logWalk{verify: verify}
			w.last, _ = s.LastIndex() // it fails once the log is closed
			for err == nil && w.next <= min(w.last, math.MaxInt64) {
				err = f.scrub(t, w.leaves(math.MaxInt), w.leaves(1))
			}
			return err
		})
	}}}
}

// scrubSmall checks a file whose checksum covers all its content.
func (f *boltFile) scrubSmall(t filesystem.Throttle) error {
	return cmp.Or(f.scrub(t, checkPages, checkPages), f.scrub(t, f.compareChecksum, f.compareChecksum))
}

// scrub runs check beside the commits. They reuse pages, so a mismatch proves nothing:
// confirm decides then, under the lock. It must read only a few pages.
func (f *boltFile) scrub(throttle filesystem.Throttle, check, confirm pageCheck) error {
	run := func(t filesystem.Throttle, use pageCheck) error {
		return f.read(func(file io.ReaderAt, size int64, pageSize int) error {
			return filesystem.ReadFromDisk(file, t, func(r io.ReaderAt) error { return use(r, size, pageSize) })
		})
	}
	if err := run(throttle, check); err == nil || errors.As(err, new(syscall.Errno)) {
		return err // a bad sector can take a minute to read
	}
	if err := throttle(0); err != nil { // the check was canceled
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return run(func(int) error { return nil }, confirm)
}

// compareChecksum is verify for a file that is in use.
func (f *boltFile) compareChecksum(file io.ReaderAt, size int64, pageSize int) error {
	current, err := sumPages(file, size, pageSize)
	data, _ := os.ReadFile(f.path + checksumSuffix) // an unreadable checksum lapses
	stored, intact := decodeChecksum(data)
	if err == nil && intact && stored.transaction == current.transaction && stored != current {
		return errors.New("its content does not match its checksum")
	}
	return err
}

// logWalk checks the entries of a bolt log in order, and can resume in a later transaction.
type logWalk struct {
	next, last uint64
	verify     func(index uint64, l *hraft.Log) error
	left       int // leaves that the current step may still read
}

// leaves returns a step of the walk that reads at most limit leaves.
func (w *logWalk) leaves(limit int) pageCheck {
	return func(file io.ReaderAt, size int64, pageSize int) error {
		p, meta, err := openPages(file, size, pageSize)
		if err != nil {
			return err
		}
		buckets, err := p.sumToLastLeaf(new(uint32), native.Uint64(meta[16:]), true)
		i := slices.IndexFunc(buckets, func(b element) bool {
			return string(b.key) == "logs" && len(b.value) == bucketHeaderBytes
		})
		w.left = limit
		if i >= 0 {
			return w.visit(p, native.Uint64(buckets[i].value), keyRange{}, 0)
		}
		if err == nil {
			w.next = math.MaxUint64 // the bucket is inline, and the file's checksum covers it
		}
		return err
	}
}

func (w *logWalk) visit(p *boltPages, id uint64, keys keyRange, depth int) error {
	page, err := p.read(id)
	if err != nil {
		return err
	}
	elements, ok := parsePage(page, keys, false)
	unused := len(page) - pageHeaderBytes
	for _, e := range elements {
		unused -= elementBytes + len(e.key) + len(e.value)
		ok = ok && len(e.key) == 8
	}
	if !ok || depth > maxDepth || unused > int(p.pageSize) {
		return fmt.Errorf("page %d is malformed", id)
	}
	if native.Uint16(page[8:]) == leafPage {
		return w.visitLeaf(elements, keys)
	}
	for i, e := range elements {
		below := keyRange{e.key, keys.to}
		if i+1 < len(elements) {
			below.to = elements[i+1].key
		}
		if w.left > 0 && w.next <= w.last && w.next < below.end() {
			if err := w.visit(p, e.page, below, depth+1); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *logWalk) visitLeaf(entries []element, keys keyRange) error {
	for _, e := range entries {
		var l hraft.Log
		index := binary.BigEndian.Uint64(e.key)
		if err := codec.NewDecoderBytes(e.value, new(codec.MsgpackHandle)).Decode(&l); err != nil {
			return fmt.Errorf("entry %d: %w", index, err)
		}
		if err := w.verify(index, &l); err != nil {
			return err
		}
	}
	w.next, w.left = keys.end(), w.left-1
	return nil
}

// end returns the index after a range of a log.
func (k keyRange) end() uint64 {
	if k.to == nil {
		return math.MaxUint64
	}
	return binary.BigEndian.Uint64(k.to)
}
