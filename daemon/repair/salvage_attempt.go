// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// attempt is one version of the store, with as much of the log as could be applied.
type attempt struct {
	SalvageReport
	store       *kv.Store
	storedIndex uint64 // the last entry that the version had before the replay

	// replay sets these.
	machine     cluster.Machine
	stopped     error                // why no further entry may be applied, or nil
	knowsMember func(id uint64) bool // of the state after the replay; nil if that has stopped

	// read sets these.
	view    state.View
	intact  bool // all of the store is readable, and no failure of it has kept a write from being applied
	keyless bool // the store is corrupt, and no key is readable
}

// newAttempt takes what [kv.Salvage] yields. A store that comes with an error does not know its
// applied index.
func newAttempt(store *kv.Store, openErr error) *attempt {
	return &attempt{
		Unplaced:    openErr != nil,
		store:       store,
		storedIndex: store.AppliedIndex(),
	}
}

// read applies the log, and finds out what is unreadable. The caller knows that the entries up to
// committed are committed. Corruption is no error here: it goes into the report.
//
// The log is not applied to a store that does not know its index. It could repeat or skip entries,
// and produce a state that the cluster never had.
func (a *attempt) read(ctx context.Context, dir string, committed uint64) error {
	a.stopped = state.CheckFormat(a.store, state.Format)
	if !a.Unplaced {
		a.replay(ctx, dir, committed)
	}
	if errors.Is(a.stopped, state.ErrFormat) { // a newer cleatd may find nothing wrong
		return a.stopped
	}
	// Entries that are unapplied only because of a gap in the log are not the store's fault.
	storeRefusedWrites := a.stopped != nil && a.Unapplied.Entries > 0
	keys, allKeysAreReadable, err := a.store.SalvageView(ctx, a.Lost.add)
	if err != nil {
		return err
	}
	a.view, a.Missing = state.SalvageView(keys)
	if !allKeysAreReadable {
		a.Compacted = true
		a.keyless = hasNoKey(keys)
	}
	a.intact = allKeysAreReadable && len(a.Missing) == 0 && !storeRefusedWrites
	return nil
}

func hasNoKey(keys *kv.View) bool {
	stopAtFirstKey := func(kv.Change, kv.PackedRecord) error { return io.EOF }
	return keys.PackedChanges(stopAtFirstKey) == nil
}

// replay applies the log of the data directory until an entry is missing or a.stopped is set. If
// that is set already, it applies nothing. It notes in the report what the other entries write.
func (a *attempt) replay(ctx context.Context, dir string, committed uint64) {
	if a.stopped == nil {
		a.startMachine()
	}
	a.Index = a.storedIndex
	visit := func(e raft.Entry, follows, isCommitted bool) {
		if a.stopped == nil {
			a.stopped = ctx.Err()
		}
		switch {
		case e.Index <= a.storedIndex:
			// The store has the entry. SalvageLog passes such a one only if it may not be committed.
			a.Unconfirmed.add(a.store, e)
		case !follows || a.stopped != nil:
			// After a gap, a transaction could compare against stale keys and take the other
			// branch, and every change would get another revision than clients have seen.
			a.Unapplied.add(a.store, e)
		case isCommitted:
			a.apply(e)
		default:
			// The cluster may have committed and acknowledged the entry before this member learned
			// of it. Leaving it out could lose that write, so it is applied and reported. The report
			// comes first, because the entry may revoke a lease, whose keys are then unknown.
			a.Unconfirmed.add(a.store, e)
			a.apply(e)
		}
	}
	logIsComplete, alone := raft.SalvageLog(filepath.Join(dir, "raft"), a.storedIndex, committed, visit)
	a.LogCut = !logIsComplete
	a.Alone = alone
	if a.stopped == nil {
		a.knowsMember = a.machine.KnowsMember
	}
}

// startMachine sets a.machine, or a.stopped if the leases are unreadable.
func (a *attempt) startMachine() {
	leases, err := lease.Load(state.LeaseReader(a.store), nil)
	if err != nil {
		a.stopped = err
		return
	}
	a.machine.Machine = state.New(state.Config{
		Store:  a.store,
		Leases: leases,
		Logger: slog.New(slog.DiscardHandler),
		Fatal:  func(err error) { a.stopped = err },
	})
}

// apply applies the next entry. The machine sets a.stopped if it cannot, as when the entry reads a
// corrupt part of the store.
func (a *attempt) apply(e raft.Entry) {
	if len(e.Commands) > 0 {
		a.machine.Apply([]raft.Entry{e})
	}
	if a.stopped != nil {
		a.Unapplied.add(a.store, e)
		return
	}
	a.Index = e.Index
}

// canReplace reports whether a, an older version, is better than the newest, which is not intact.
//
// Being intact is not enough. If the log does not bring the older version as far as the newest, all
// keys would go back in time to save the few that are unreadable. That is only the lesser loss if
// the newest version has no readable key at all.
func (a *attempt) canReplace(newest *attempt) bool {
	if !a.intact {
		return false
	}
	hasCaughtUp := !a.LogCut && a.Index >= newest.Index
	isBetterThanNothing := newest.keyless && a.Index > 0
	return hasCaughtUp || isBetterThanNothing
}

// isWorthless is step 4. A snapshot without data would restore as a valid empty cluster, and its
// user might then delete the directory. One without keys is still worth writing if it saves the CA,
// which needs a.ClusterKey.
func (a *attempt) isWorthless() bool {
	appliedNothing := a.Index == 0 && !a.Unplaced
	hasNeitherKeysNorCA := a.keyless && a.ClusterKey == ""
	return appliedNothing || hasNeitherKeysNorCA
}

// findClusterKey returns the path of the member's cluster key if that decrypts the CA in the
// store, or else "".
func (a *attempt) findClusterKey(dir string) string {
	path := filepath.Join(dir, "pki", "cluster.key")
	clusterKey, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	ca := pki.NewBackup()
	now := time.Now()
	err = a.view.Ledger(func(key, value []byte) error {
		item, err := state.DecodeLedgerItem(key, value)
		ca.Scan(item.Bucket, item.Key, item.Value, now)
		return err
	})
	if err != nil || ca.CheckClusterKey(clusterKey) != nil {
		return ""
	}
	return path
}

// write creates the snapshot file. Reading the keys for it completes a.Lost.
func (a *attempt) write(ctx context.Context, file string) error {
	dir := filepath.Dir(file)
	stream, err := backup.NewStream(backup.Source{
		View:     a.view,
		Salvaged: true,
		Term:     1,
		Dir:      dir,
		Pause:    ctx.Err,
		Free: func() (int64, error) {
			free, _, err := filesystem.Space(dir)
			return free, err
		},
	})
	if err != nil {
		return err
	}
	defer stream.Close() // it is only read
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, archive.WithChecksum(stream))
	return errors.Join(err, f.Sync(), f.Close())
}

// close ignores errors, because all that the store has written is deleted with the scratch directory.
func (a *attempt) close() {
	if a.view.View != nil {
		_ = a.view.Close()
	}
	_ = a.store.Close()
}
