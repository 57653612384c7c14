// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/state"
)

// StorageVersion is the storage version of etcd whose file format Save writes.
const StorageVersion = "3.7.0"

// ErrNoSpace: the disk does not have enough space for a snapshot and its temporary
// files.
var ErrNoSpace = errors.New("backup: not enough disk space")

// Source is the input of Save.
type Source struct {
	View state.View // the caller closes it
	Term uint64     // current raft term

	Dir  string                // for temporary files, including the snapshot
	Free func() (int64, error) // returns how many bytes may be used there

	// Pause is called after every few records. Its error aborts Save.
	Pause func() error
}

// Snapshot is a saved snapshot in an unlinked file. Its disk space is freed
// when it is closed or the process exits.
type Snapshot struct {
	file *os.File
	size int64
}

// Save writes a snapshot without the checksum at its end. Meanwhile it needs
// about twice the size of all keys and values with their history on the disk,
// and once that size until the snapshot is closed. It fails with ErrNoSpace
// before it writes anything if that is not available, and also, after removing
// what it wrote, if others use up the space meanwhile. It needs at most about
// 10 MiB of memory, or 100 MiB for a large state.
func Save(s Source) (_ *Snapshot, err error) {
	if err := s.checkSpace(); err != nil {
		return nil, err
	}
	s.Pause = s.pauseWithSpaceCheck(s.Pause)
	unlinked, err := createUnlinked(s.Dir)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, unlinked.Close())
		}
	}()
	w := file.NewWriter(unlinked)
	if err := s.writeKeys(w); err != nil {
		return nil, err
	}
	if err := s.writeTables(w); err != nil {
		return nil, err
	}
	if err := s.writeLedger(w); err != nil {
		return nil, err
	}
	if err := s.writeOrigins(w); err != nil {
		return nil, err
	}
	size, err := w.Close()
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	return &Snapshot{unlinked, size}, nil
}

// Size returns the size in bytes.
func (s *Snapshot) Size() int64 { return s.size }

// ReadAt implements io.ReaderAt.
func (s *Snapshot) ReadAt(b []byte, at int64) (int, error) { return s.file.ReadAt(b, at) }

// Close frees the disk space.
func (s *Snapshot) Close() error { return s.file.Close() }

func createUnlinked(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "backup-*.tmp")
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(fmt.Errorf("backup: %w", err), f.Close())
	}
	return f, nil
}

// checkSpace compares the free space with what the snapshot will need. The
// exact size requires reading everything, so it is computed only if an estimate
// is not sufficient.
func (s *Source) checkSpace() error {
	free, err := s.Free()
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	bound, err := s.View.MaxSize()
	if err != nil || free > 3*bound+maxTablesSize { // for the sort, and for pages that are half empty
		return err
	}
	rules, err := s.View.Rules()
	if err != nil {
		return err
	}
	ledger, err := s.maxLedgerSize()
	if err != nil {
		return err
	}
	origins, err := s.maxOriginsSize()
	if err != nil {
		return err
	}
	changes, pages := int64(0), maxTablesSize+ledger+origins+maxAuthSize(rules.Content())
	err = s.walkChanges(func(c kv.Change) error {
		n := int64(len(c.Record)) + recordOverhead
		if c.Deleted {
			n += int64(len(c.Key))
		}
		changes += n
		pages += file.MaxEntrySize(n)
		return nil
	})
	if err != nil {
		return err
	}
	need := pages
	if changes > minSortMemory {
		need += changes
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

const (
	recordOverhead = 18 + 4  // key and lengths
	maxTablesSize  = 1 << 20 // upper limit for leases, members, alarms and settings
)

func (s *Source) walkChanges(fn func(kv.Change) error) error {
	n := 0
	return s.View.Changes(func(c kv.Change) error {
		if n++; n%pauseEvery == 0 {
			if err := s.Pause(); err != nil {
				return err
			}
		}
		return fn(c)
	})
}

// writeKeys writes the bucket of the keys, sorted by revision.
func (s *Source) writeKeys(w *file.Writer) (err error) {
	runs, err := createUnlinked(s.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, runs.Close()) }()
	size, err := s.View.MaxSize()
	if err != nil {
		return err
	}
	sorted := newExternalSort(runs, size, s.Pause)
	var revision, key []byte
	err = s.walkChanges(func(c kv.Change) error {
		revision = file.AppendRevision(revision[:0], c.Main, int64(c.Sub), c.Deleted)
		if !c.Deleted {
			return sorted.add(revision, c.Record)
		}
		key = protowire.AppendTag(key[:0], 1, protowire.BytesType) // a mvccpb.KeyValue with only a key
		return sorted.add(revision, protowire.AppendBytes(key, c.Key))
	})
	if err != nil {
		return err
	}
	if err := w.Bucket(file.Key); err != nil {
		return err
	}
	return sorted.each(w.Put)
}

// writeTables writes everything except keys and ledger.
func (s *Source) writeTables(w *file.Writer) error {
	leases, err := s.View.Leases()
	if err != nil {
		return err
	}
	membership, err := s.View.Membership()
	if err != nil {
		return err
	}
	rules, err := s.View.Rules()
	if err != nil {
		return err
	}
	// Clients may choose negative IDs, whose keys come last.
	slices.SortFunc(leases, func(a, b lease.Lease) int { return cmp.Compare(uint64(a.ID), uint64(b.ID)) })
	_ = w.Bucket(file.Lease) // the writer keeps its first error until Close, here and below
	for _, l := range leases {
		_ = w.Put(encodeLease(l))
	}
	s.writeMeta(w, membership)
	writeMembership(w, membership)
	writeAuth(w, rules.Content())
	return nil
}
