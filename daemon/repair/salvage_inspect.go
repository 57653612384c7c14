// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// DataSummary is what a restore needs of the directory that it replaces.
type DataSummary struct {
	Revision int64
	Changed  time.Time // of the last revision that has a time; may be zero
	Ledger   state.LedgerCopy
	Voters   int // zero if the members cannot be read
}

// InspectData applies the log to a directory's store as [Salvage] does, but does not check the keys. The
// caller has locked the directory. The scratch directory is created and deleted.
//
// With an error, it returns what was readable.
func InspectData(ctx context.Context, dir, scratch string) (DataSummary, error) {
	if err := os.RemoveAll(scratch); err != nil {
		return DataSummary{}, err
	}
	if err := os.Mkdir(scratch, 0o700); err != nil {
		return DataSummary{}, err
	}
	defer os.RemoveAll(scratch) // or else the next process that locks the directory does
	return untilFatal(func(fatal func(error)) (DataSummary, error) {
		return inspectVersions(ctx, dir, kv.Options{Dir: scratch, Fatal: fatal})
	})
}

var errIncomplete = errors.New("a part of its store or of its raft log is missing or corrupt")

// inspectVersions tries ever older versions of the store, until one is readable and the log can be
// applied to it.
//
// Unlike Run, it does not choose one version, but combines what is readable in all that it tries. A
// restore must know every revocation and the highest revision, and needs no consistent state.
func inspectVersions(ctx context.Context, dir string, o kv.Options) (DataSummary, error) {
	s := DataSummary{Ledger: state.LedgerCopy{}}
	var committed uint64 // the highest index that a version had applied
	for store, openErr := range kv.Salvage(filepath.Join(dir, "state"), o) {
		if store == nil {
			return s, openErr
		}
		a := newAttempt(store, openErr)
		committed = max(committed, a.storedIndex)
		err := openErr
		if err == nil {
			err = state.CheckFormat(store, state.Format)
		}
		if err == nil {
			a.replay(ctx, dir, committed)
			err = a.stopped
		}
		addErr := s.add(store) // even after an error, a part may be readable
		if err == nil {
			err = addErr
		}
		a.close()

		switch {
		case ctx.Err() != nil:
			return s, ctx.Err()
		case errors.Is(err, state.ErrFormat):
			return s, err
		case err != nil:
			continue // this version is corrupt, but an older one may not be
		case a.LogCut || a.Index < committed:
			return s, errIncomplete // an older version needs even more of the log
		}
		return s, nil
	}
	return s, errIncomplete
}

// add merges a version of the store into s. The newer versions were added before, so an item of the
// ledger that s has already is kept.
func (s *DataSummary) add(store *kv.Store) error {
	s.Revision = max(s.Revision, store.Revision())
	keys, err := store.View()
	if err != nil {
		return err
	}
	defer keys.Close() // it is only read
	if changed := state.LastChangeTime(store); changed.After(s.Changed) {
		s.Changed = changed
	}
	view := state.View{View: keys}
	err = view.Ledger(func(key, value []byte) error {
		if s.Ledger[string(key)] != nil {
			return nil
		}
		return s.Ledger.Put(key, value)
	})
	if err == nil && s.Voters == 0 {
		s.Voters = countVoters(view)
	}
	return err
}

func countVoters(view state.View) (n int) {
	membership, _ := view.Membership() // the count is only advice
	for _, m := range membership.Members {
		if !m.Learner {
			n++
		}
	}
	return n
}
