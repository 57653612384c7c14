// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/state"
)

// WriteSnapshot saves the result of [OpenSource] as a new snapshot file, which exists only after a success. The
// scratch files are beside it. The file has the result's ledger, but not its raised revision. The
// returned Result is closed.
func WriteSnapshot(ctx context.Context, r SourceRequest, path string) (*Source, error) {
	if exists(path) {
		return nil, settings.Refusef("%q exists: choose another name for --output", path)
	}
	dir, _ := filepath.Split(path)
	r.Scratch = func() (string, error) { return fmt.Sprintf("%s.cleatd-restore-%016x", dir, rand.Uint64()), nil }
	probe, err := r.createUnlinked()
	if err != nil {
		return nil, settings.Refusef("cannot write beside %q: %w; choose another place for --output", path, err)
	}
	_ = probe.Close() // it is empty
	result, err := OpenSource(ctx, r)
	if err != nil {
		return nil, err
	}
	defer func() { result.Close() }() // storeLedger may replace the snapshot
	if err := r.prepareForWrite(result); err != nil {
		return nil, fmt.Errorf("%s: %w", result.Name, err)
	}
	ctx, stop := interruptible(ctx)
	defer stop()
	to, err := durable.Create(path)
	if err != nil {
		return nil, err
	}
	content := archive.WithChecksum(io.NewSectionReader(result.file, 0, result.Size()))
	_, err = archive.CopyPaced(io.MultiWriter(to, counter{r.Done}), content, ctx.Err)
	if err != nil {
		return nil, errors.Join(err, to.Discard())
	}
	return result, to.Commit()
}

// prepareForWrite checks the snapshot of a result, sets Reached if Open has not, and puts the
// ledger into the snapshot.
func (r *SourceRequest) prepareForWrite(result *Source) error {
	contents, err := backup.Check(result.Reader, 0)
	if err != nil {
		return err
	}
	if result.Reached.Revision == 0 {
		result.Reached, err = findMoment(result.Reader, contents, Moment{})
		if err != nil {
			return err
		}
	}
	if r.KeysOnly {
		return nil
	}
	return r.storeLedger(result)
}

// storeLedger replaces the snapshot of a result by one that has result.Ledger, unless it has that
// already.
func (r *SourceRequest) storeLedger(result *Source) error {
	old := result.snapshot
	stored := state.LedgerCopy{}
	err := old.Walk(file.Ledger, stored.Put)
	if err != nil {
		return err
	}
	if maps.EqualFunc(stored, result.Ledger, bytes.Equal) {
		return nil
	}
	defer old.Close()
	const addedReads = 0 // the total has the remaining read of the old snapshot, which this replaces
	result.snapshot, err = r.buildSnapshot(addedReads, func(f *os.File) error {
		w := file.NewWriter(f)
		err := copyWithLedger(w, old.Reader, result.Ledger)
		_, closeErr := w.Close()
		return cmp.Or(err, closeErr)
	})
	return err
}

// copyWithLedger copies a snapshot, with items instead of its own ledger.
func copyWithLedger(w *file.Writer, s *file.Reader, items state.LedgerCopy) error {
	for _, name := range s.Buckets() {
		if name == file.Ledger {
			continue
		}
		if err := w.Bucket(name); err != nil {
			return err
		}
		if err := s.Walk(name, w.Put); err != nil {
			return err
		}
	}
	if err := w.Bucket(file.Ledger); err != nil {
		return err
	}
	return items.Walk(w.Put)
}
