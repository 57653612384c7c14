// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// After a crash the machine has the state of its last flush, which may be older
// than what the member has served. The log has the rest, but only a leader knows
// how much of it is committed. Until then the member is replaying, and
// Status.Replaying says so.
//
// A member applies only what its own log has. So Open takes the last entry with
// commands as the limit of what was served, and the replay ends when that index
// is applied. If the entry was never committed, the index may stay unused; the
// first read index then ends the replay.
//
// After a clean stop the log may end with entries that were never applied.
// Shutdown records that in stoppedFile, and Open removes the file before
// anything is applied.
//
// A member that has joined begins with an empty log, so by the rule above it has
// nothing to replay. But the cluster has served its clients before, perhaps at this
// very address, and an empty machine would tell them that their keys, users and
// revocations are gone. So a joiner also counts as replaying until its machine has
// applied its own admission, which the log orders after everything that the cluster had
// acknowledged when it joined. A read index proves at least as much.
const stoppedFile = "stopped"

func stoppedPath(c *Config) string { return filepath.Join(c.Dir, stoppedFile) }

// replay tracks whether the machine has caught up with what this member served before.
type replay struct {
	*core
	replayTo atomic.Uint64 // zero: nothing to replay
	synced   atomic.Bool   // this member has applied a read index
}

// beginReplay sets replayTo, unless the machine has all that was served.
func (r *replay) beginReplay() error {
	unapplied, note, err := r.lastUnapplied()
	if err != nil {
		return storage.AsCorrupt(err)
	}
	path := stoppedPath(&r.config)
	stopped, err := r.config.Disk.ReadFile(path)
	if err == nil {
		err = r.config.Disk.Remove(path)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("raft: consume %s: %w", path, err)
	}
	if string(stopped) != note {
		r.replayTo.Store(unapplied)
	}
	return nil
}

// replaying reports whether the machine may be behind what this member served
// before it was started, or behind its admission.
func (r *replay) replaying() bool {
	return r.catchingUp() || !r.synced.Load() && r.progress.applied.Load() < r.replayTo.Load()
}

// catchingUp reports whether the machine may be behind this member's admission.
func (r *replay) catchingUp() bool {
	return !r.synced.Load() && r.config.CaughtUp != nil && !r.config.CaughtUp()
}

// endReplay is called when this member has applied a read index.
func (r *replay) endReplay() {
	if !r.synced.Load() { // every read comes here, and a load is cheaper than a store
		r.synced.Store(true)
	}
}

// noteCleanStop writes stoppedFile if the next Open needs it. Nothing may be
// applied any more.
func (r *replay) noteCleanStop() error {
	if r.replaying() || r.failed() != nil {
		return nil
	}
	unapplied, note, err := r.lastUnapplied()
	if err != nil || unapplied == 0 {
		return err
	}
	return r.config.Disk.WriteFile(stoppedPath(&r.config), []byte(note))
}

// lastUnapplied returns the index of the last entry with commands that the
// machine lacks, or zero. The note is the content of stoppedFile for this
// machine and log. It differs if the machine loses entries after the stop.
func (r *replay) lastUnapplied() (index uint64, note string, err error) {
	applied := r.machine.AppliedIndex()
	last, err := r.store.Log.LastIndex()
	if err != nil {
		return 0, "", fmt.Errorf("raft: read log %s: %w", r.store.Log.Path(), err)
	}
	for index := last; index > applied; index-- {
		e, err := readEntry(r.store.Log, index)
		if err != nil {
			return 0, "", err
		}
		if len(e.Commands) > 0 {
			return index, fmt.Sprintf("applied %d, last command %d of term %d\n", applied, index, e.Term), nil
		}
	}
	return 0, "", nil
}
