// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"cmp"
	"context"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// FinalRevision returns the revision that a member has once it has applied its whole log. It applies
// the log to an overlay of the store's files, and so changes nothing outside of the scratch
// directory, which it creates and deletes.
//
// The member may be running. If a Pebble compaction then deletes a file that the overlay needs,
// FinalRevision fails.
func FinalRevision(ctx context.Context, dir, scratch string, log raft.LogReader) (int64, error) {
	if err := cmp.Or(os.RemoveAll(scratch), os.Mkdir(scratch, 0o700)); err != nil {
		return 0, err
	}
	defer os.RemoveAll(scratch) // or else the next process that locks the directory does
	return untilFatal(func(fatal func(error)) (int64, error) {
		for store, err := range kv.Salvage(filepath.Join(dir, "state"), kv.Options{Dir: scratch, Fatal: fatal}) {
			if store == nil {
				return 0, err
			}
			a := newAttempt(store, err)
			a.stopped = err
			a.applyAll(ctx, log)
			revision := store.Revision()
			a.close()
			return revision, a.stopped // the older versions are only of use if the newest is corrupt
		}
		return 0, errIncomplete
	})
}

// applyAll applies the entries that the store lacks, until a.stopped is set.
func (a *attempt) applyAll(ctx context.Context, log raft.LogReader) {
	if a.stopped == nil {
		a.startMachine()
	}
	for e, err := range log.Entries(a.storedIndex, log.End.Index) {
		a.stopped = cmp.Or(a.stopped, err, ctx.Err())
		if a.stopped != nil {
			return
		}
		a.apply(e)
	}
}
