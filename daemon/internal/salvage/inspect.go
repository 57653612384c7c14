// SPDX-License-Identifier: Apache-2.0

package salvage

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/state"
)

// Summary is what a restore needs of the directory that it replaces.
type Summary struct {
	Revision int64
	Changed  time.Time // of the last revision that has a time; may be zero
	Ledger   state.LedgerCopy
}

// Inspect applies the log to a directory's store as Run does, but reads no keys. The caller has
// locked the directory. The scratch directory is created and deleted.
//
// With an error, it returns what was readable.
func Inspect(ctx context.Context, dir, scratch string) (s Summary, err error) {
	if err := cmp.Or(os.RemoveAll(scratch), os.Mkdir(scratch, 0o700)); err != nil {
		return s, err
	}
	defer os.RemoveAll(scratch) // or else the next process that locks the directory does
	type result struct {
		Summary
		err error
	}
	done := make(chan result, 1)
	finish := func(s Summary, err error) {
		select {
		case done <- result{s, err}:
		default:
		}
	}
	go func() {
		finish(inspect(ctx, dir, kv.Options{Dir: scratch, Fatal: func(err error) { finish(Summary{}, err) }}))
	}()
	r := <-done
	return r.Summary, r.err
}

var errIncomplete = errors.New("a part of its store or of its raft log is missing or corrupt")

// inspect tries older versions of the store until one is whole with the log. An item of a newer
// version overrides that of an older one.
func inspect(ctx context.Context, dir string, o kv.Options) (Summary, error) {
	s := Summary{Ledger: state.LedgerCopy{}}
	var committed uint64
	for store, unplaced := range kv.Salvage(filepath.Join(dir, "state"), o) {
		if store == nil {
			return s, unplaced
		}
		a := &attempt{store: store, applied: store.AppliedIndex()}
		committed = max(committed, a.applied)
		err := cmp.Or(unplaced, state.CheckFormat(store, state.Format))
		if err == nil {
			err = a.replay(ctx, filepath.Join(dir, "raft"), committed, nil)
		}
		err = cmp.Or(err, s.add(store))
		a.close()
		switch {
		case ctx.Err() != nil, errors.Is(err, state.ErrFormat):
			return s, cmp.Or(ctx.Err(), err)
		case err == nil && (a.LogCut || a.Index < committed):
			return s, errIncomplete // an older version needs even more of the log
		case err == nil:
			return s, nil
		}
	}
	return s, errIncomplete
}

func (s *Summary) add(store *kv.Store) error {
	s.Revision = max(s.Revision, store.Revision())
	keys, err := store.View()
	if err != nil {
		return err
	}
	defer keys.Close() // it is only read
	view := state.View{View: keys}
	if changed := state.LastChangeTime(store); changed.After(s.Changed) {
		s.Changed = changed
	}
	return view.Ledger(func(key, value []byte) error {
		if s.Ledger[string(key)] != nil {
			return nil
		}
		return s.Ledger.Put(key, value)
	})
}
