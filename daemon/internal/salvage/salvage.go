// SPDX-License-Identifier: Apache-2.0

// Package salvage writes a snapshot of what is readable in a data directory.
//
//	state/ → kv.Salvage ──────┐
//	raft/  → raft.SalvageLog ─┴→ state.Machine → backup.Stream → the file, and a Report
//
// The invariant: the directory is only read, and each key in the snapshot is as it was after
// the entry Report.Index. A key whose newest version is unreadable is left out and reported.
//
// It needs no member.json, vote or settings. Package command prints the report.
package salvage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/diskspace"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// Run salvages a directory into a new file, which exists only after a success. Its temporary
// files are beside that. If their disk fails, it leaves goroutines behind, because Pebble may
// be blocked.
func Run(ctx context.Context, dir, file string) (_ *Report, err error) {
	folder, name := filepath.Split(file)
	folder, err = filepath.EvalSymlinks(folder + ".") // filepath.Dir would misplace link/../file
	if err != nil {
		return nil, cannotWrite(file, err)
	}
	if err := checkPaths(dir, folder, file); err != nil {
		return nil, settings.Refusef("%w", err)
	}
	if lock, err := os.Open(filepath.Join(dir, "LOCK")); err == nil { // a kept directory has none
		defer lock.Close()
		if syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == syscall.EWOULDBLOCK {
			return nil, settings.Refusef("%q is in use: stop cleatd first, or save a running member's data with cleatctl snapshot save", dir)
		}
	}
	scratch, err := os.MkdirTemp(folder, ".cleatd-salvage-")
	if err != nil {
		return nil, cannotWrite(file, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	var r *Report
	done, written := make(chan error, 1), filepath.Join(scratch, "snapshot")
	finish := func(err error) {
		select {
		case done <- err:
		default:
		}
	}
	go func() {
		var err error
		r, err = save(ctx, dir, written, finish)
		finish(err)
	}()
	switch err := <-done; {
	case errors.Is(err, settings.ErrConfig):
		return nil, err
	case errors.Is(err, backup.ErrNoSpace), errors.Is(err, syscall.ENOSPC):
		return nil, fmt.Errorf("%q was not written: %w; choose a disk with room for twice the data", file, err)
	case err != nil:
		return nil, fmt.Errorf("%q was not written: %w", file, err)
	}
	r.File = file
	return r, publish(written, filepath.Join(folder, name))
}

func cannotWrite(file string, err error) error {
	return settings.Refusef("cannot write beside %q: %w; choose another place for the file", file, err)
}

func checkPaths(dir, fileFolder, file string) error {
	if _, err := os.Lstat(file); err == nil {
		return fmt.Errorf("%q exists: choose another name for the snapshot", file)
	}
	found := 0
	for _, folder := range []string{".", "state", "raft", "raft/wal"} { // each may be a symbolic link
		path := filepath.Join(dir, folder)
		switch err := fs.WalkDir(os.DirFS(path), ".", checkAccess(path, folder != ".")); {
		case errors.Is(err, fs.ErrPermission):
			return fmt.Errorf("%w: run the command as root or as the user of cleatd", err)
		case err != nil:
		case contains(path, fileFolder):
			return fmt.Errorf("%q is inside the data directory, which must not change: choose a place outside of it", file)
		default:
			found++
		}
	}
	if found < 2 {
		return fmt.Errorf("%q has neither state/ nor raft/: name a member's data directory, or a directory below its kept/", dir)
	}
	return nil
}

// checkAccess keeps a forbidden file from being reported as corrupt.
func checkAccess(root string, descend bool) fs.WalkDirFunc {
	return func(name string, _ fs.DirEntry, err error) error {
		path := filepath.Join(root, name)
		if denied := unix.Faccessat(unix.AT_FDCWD, path, unix.R_OK, unix.AT_EACCESS); errors.Is(denied, fs.ErrPermission) {
			return fmt.Errorf("read %q: %w", path, denied)
		}
		if name == "." && err == nil && !descend {
			return fs.SkipAll
		}
		return err
	}
}

// contains reports whether a folder is outer or below it, by whichever path.
func contains(outer, folder string) bool {
	want, _ := os.Stat(outer) // nil matches nothing
	for below := fs.FileInfo(nil); ; folder += "/.." {
		info, err := os.Stat(folder)
		if err != nil || os.SameFile(info, below) {
			return false
		}
		below = info
		if os.SameFile(info, want) {
			return true
		}
	}
}

// publish names a file durably, and replaces none. NFS supports only the link, and FAT only the rename.
func publish(from, to string) error {
	if err := os.Link(from, to); err != nil && unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE) != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(to))
}

// attempt is one version of the store, with as much of the log as could be applied.
type attempt struct {
	Report
	store   *kv.Store
	view    state.View
	applied uint64 // before the replay
	intact  bool   // nothing that was needed from the store was unreadable
	keyless bool   // the store is corrupt, and no key is readable

	knowsMember func(id uint64) bool // of the state after the replay; nil if that has failed
}

// save writes the newest version of the store, unless that is corrupt and the log makes an
// older one whole. An intact older version is also better than no keys.
func save(ctx context.Context, dir, file string, fatal func(error)) (*Report, error) {
	var best *attempt
	defer func() { best.close() }()
	for store, err := range kv.Salvage(filepath.Join(dir, "state"), kv.Options{Dir: filepath.Dir(file), Fatal: fatal}) {
		if store == nil {
			return nil, adviseOnFormat(err)
		}
		a := &attempt{Report: Report{Unplaced: err != nil}, store: store, applied: store.AppliedIndex()}
		if err := a.read(ctx, dir, best); err != nil {
			a.close()
			return nil, adviseOnFormat(err)
		}
		logTooShort := a.LogCut
		if best == nil || a.intact && (!a.LogCut && a.Index >= best.Index || best.keyless && a.Index > 0) {
			best, a = a, best
		}
		a.close()
		if best.intact || logTooShort && !best.keyless {
			break
		}
	}
	best.ClusterKey = best.clusterKey(dir)
	if best.Index == 0 && !best.Unplaced || best.keyless && best.ClusterKey == "" {
		return nil, settings.Refusef("nothing in %q can be salvaged: the member had not received its data yet, or the manifest or a table that spans all keys "+
			"is unreadable and the log cannot replace it; use another member's directory, or restore a backup", dir)
	}
	best.Doubts = datadir.Doubts(dir, best.knowsMember)
	best.Alone = best.Alone && len(best.Doubts) == 0 // a joiner's log begins when the founder was alone
	err := best.write(ctx, file)
	best.Revision = best.view.Revision()
	return &best.Report, err
}

func adviseOnFormat(err error) error {
	if errors.Is(err, kv.ErrFormat) || errors.Is(err, state.ErrFormat) {
		return settings.Refusef("%w; install a newer cleatd", err)
	}
	return err
}

// read applies the log, and finds out what is unreadable. newest may be nil.
func (a *attempt) read(ctx context.Context, dir string, newest *attempt) error {
	stopped := state.CheckFormat(a.store, state.Format)
	if !a.Unplaced {
		committed := a.applied
		if newest != nil {
			committed = newest.applied
		}
		stopped = a.replay(ctx, filepath.Join(dir, "raft"), committed, stopped)
	}
	if errors.Is(stopped, state.ErrFormat) {
		return stopped
	}
	keys, whole, err := a.store.SalvageView(ctx, a.Lost.add)
	if err != nil {
		return err
	}
	a.view, a.Missing = state.SalvageView(keys)
	a.Compacted = !whole
	if a.Compacted {
		a.keyless = keys.PackedChanges(func(kv.Change, kv.PackedRecord) error { return io.EOF }) == nil
	}
	a.intact = whole && len(a.Missing) == 0 && (stopped == nil || a.Unapplied.Entries == 0)
	return nil
}

// replay applies entries until one is missing or the machine has stopped, and notes what the
// others write. It returns why the machine has stopped.
func (a *attempt) replay(ctx context.Context, dir string, committed uint64, stopped error) error {
	var machine replica.Machine
	var leases *lease.Table
	if stopped == nil {
		leases, stopped = lease.Load(state.LeaseReader(a.store), nil)
	}
	if stopped == nil {
		machine.Machine = state.New(state.Config{Store: a.store, Leases: leases, Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { stopped = err }})
	}
	a.Index = a.applied
	whole, alone := raft.SalvageLog(dir, a.applied, committed, func(e raft.Entry, follows, committed bool) {
		stopped = cmp.Or(stopped, ctx.Err())
		if e.Index <= a.applied || !committed && follows && stopped == nil {
			a.Unconfirmed.add(a.store, e) // first, because the entry may detach keys from a lease
		}
		if e.Index <= a.applied {
			return
		}
		if follows && stopped == nil && len(e.Commands) > 0 {
			machine.Apply([]raft.Entry{e})
		}
		if follows && stopped == nil {
			a.Index = e.Index
		} else {
			a.Unapplied.add(a.store, e)
		}
	})
	a.LogCut, a.Alone = !whole, alone
	if stopped == nil {
		a.knowsMember = machine.KnowsMember
	}
	return stopped
}

func (a *attempt) write(ctx context.Context, file string) error {
	dir := filepath.Dir(file)
	stream, err := backup.NewStream(backup.Source{
		View: a.view, Salvaged: true, Term: 1, Dir: dir, Pause: ctx.Err,
		Free: func() (int64, error) { free, _, err := diskspace.Measure(dir); return free, err },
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

// clusterKey returns the path of the member's cluster key if it decrypts the snapshot's CA.
func (a *attempt) clusterKey(dir string) string {
	path, ca, now := filepath.Join(dir, "pki", "cluster.key"), pki.NewBackup(), time.Now()
	key, err := os.ReadFile(path)
	if err == nil {
		err = a.view.Ledger(func(key, value []byte) error {
			i, err := state.DecodeLedgerItem(key, value)
			ca.Scan(i.Bucket, i.Key, i.Value, now)
			return err
		})
	}
	if err != nil || ca.CheckClusterKey(key) != nil {
		return ""
	}
	return path
}

// close ignores errors, because the store's own files are deleted.
func (a *attempt) close() {
	if a == nil {
		return
	}
	if a.view.View != nil {
		_ = a.view.Close()
	}
	_ = a.store.Close()
}
