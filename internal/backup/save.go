// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/state"
)

// StorageVersion is the storage version of etcd whose file format Save writes.
const StorageVersion = "3.7.0"

// ErrNoSpace: the disk does not have enough space for a snapshot and its temporary
// files.
var ErrNoSpace = errors.New("backup: not enough disk space")

// Source is the input of NewStream and Save.
type Source struct {
	View state.View // the caller closes it
	Term uint64     // current raft term

	// Salvaged says that the view may lack keys, or have changes that were never committed.
	Salvaged bool

	// Ledger replaces View.Ledger, unless it is nil.
	Ledger func(fn func(key, value []byte) error) error

	Dir  string                // for temporary files
	Free func() (int64, error) // returns how many bytes may be used there

	// Pause is called after every few records. Its error aborts the snapshot.
	Pause func() error
}

// Snapshot is a saved snapshot in an unlinked file. Its disk space is freed
// when it is closed or the process exits.
type Snapshot struct {
	file *os.File
	size int64
}

// Save writes a [Stream] to a file, for callers who do not read it in order. It needs that
// space in addition, and fails like [NewStream].
func Save(s Source) (*Snapshot, error) {
	stream, err := NewStream(s)
	if err != nil {
		return nil, err
	}
	defer stream.Close() // it is only read
	if err := s.requireSpace(stream.Size()); err != nil {
		return nil, err
	}
	unlinked, err := durable.CreateUnlinked(s.Dir)
	if err != nil {
		return nil, err
	}
	for pause := s.pauseWithSpaceCheck(s.Pause); err == nil; {
		if _, err = io.CopyN(unlinked, stream, maxReadAhead); err == io.EOF {
			return &Snapshot{unlinked, stream.Size()}, nil
		}
		err = cmp.Or(err, pause())
	}
	return nil, errors.Join(err, unlinked.Close())
}

// Size returns the size in bytes.
func (s *Snapshot) Size() int64 { return s.size }

// ReadAt implements io.ReaderAt.
func (s *Snapshot) ReadAt(b []byte, at int64) (int, error) { return s.file.ReadAt(b, at) }

// Close frees the disk space.
func (s *Snapshot) Close() error { return s.file.Close() }

// spareBytes must be free beyond the content.
const spareBytes = 1 << 20

// checkSpace returns about the size of the content, if the disk has space for it. The exact
// size requires reading everything, so it is computed only if an estimate is not sufficient.
func (s *Source) checkSpace() (size int64, err error) {
	size, err = s.View.MaxPackedSize()
	if err != nil {
		return 0, err
	}
	if err := s.requireSpace(size + spareBytes); !errors.Is(err, ErrNoSpace) {
		return size, err
	}
	size = 0
	count := func(key, value []byte) error {
		size += int64(protowire.SizeBytes(len(key)) + protowire.SizeBytes(len(value)))
		return nil
	}
	if err := s.walk(count, count); err != nil {
		return 0, err
	}
	return size, s.requireSpace(size + spareBytes)
}

func (s *Source) requireSpace(need int64) error {
	free, err := s.Free()
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if need > free {
		return fmt.Errorf("%w: a snapshot needs up to %d MiB in %s, %d MiB are available",
			ErrNoSpace, mebibytes(need), s.Dir, max(free, 0)>>20)
	}
	return nil
}

// pauseWithSpaceCheck returns a Pause that also checks the free space. Others
// keep writing, and a snapshot must not use the reserve that members need to
// shut down cleanly.
func (s *Source) pauseWithSpaceCheck(pause func() error) func() error {
	return func() error {
		if err := pause(); err != nil {
			return err
		}
		free, err := s.Free()
		if err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		if free < 0 {
			return fmt.Errorf("%w: other writes in %s used it up while the snapshot was made", ErrNoSpace, s.Dir)
		}
		return nil
	}
}

func mebibytes(n int64) int64 { return (n + 1<<20 - 1) >> 20 }
