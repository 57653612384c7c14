// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// InstallTimeout is how long a received checkpoint waits for hraft's
// InstallSnapshot.
const InstallTimeout = time.Minute

// Installation is a received checkpoint that replaces, or will replace, this
// member's state. Meanwhile no snapshots are taken.
//
// Its progress is durable, so that the next Open can complete it (Store.Resume). The
// file "installing" contains the new snapshot from before the machine changes
// until the snapshot is written. Then the file is renamed to "installed", which
// explains why the log is empty, until that has an entry again.
type Installation struct {
	disk                 logstore.Disk
	intentPath, donePath string // of "installing" and "installed"
	emptyLogExpected     bool   // "installed" was there at start

	// Senders counts the goroutines that wait to take a checkpoint for another member.
	Senders atomic.Int32

	// replacing is the checkpoint that replaces state and log, until the log has an entry
	// again; otherwise nil. hraft adopts its configuration and clears the log only after
	// reads can see the new state.
	replacing atomic.Pointer[hraft.SnapshotMeta]

	mu       sync.Mutex
	prepared PreparedCheckpoint  // nil: none
	meta     *hraft.SnapshotMeta // set when hraft has begun to install it
	expiry   *time.Timer         // discards it if hraft does not begin
	release  func()              // allows snapshots again
}

// PreparedCheckpoint is raft.PreparedCheckpoint.
type PreparedCheckpoint interface {
	Index() uint64
	Install() error
	io.Closer
}

var errNoCheckpoint = errors.New("raft: the checkpoint to install has not been received")

// Hold keeps a prepared checkpoint until hraft installs it. It discards one that
// arrives while this member waits to send its own: the sender no longer leads, or
// will send it again.
func (i *Installation) Hold(p PreparedCheckpoint, release func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.prepared, i.release, i.meta = p, release, nil
	i.expiry = time.AfterFunc(InstallTimeout, func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		if i.prepared == p && i.meta == nil {
			_ = i.discardLocked() // files that are left are overwritten by the next checkpoint
		}
	})
	if i.Senders.Load() > 0 {
		_ = i.discardLocked() // as above
	}
}

// Start keeps the held checkpoint for Store.Install, which hraft calls once the machine
// has applied all committed entries.
func (i *Installation) Start(meta *hraft.SnapshotMeta) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.prepared == nil || i.prepared.Index() != meta.Index {
		return errNoCheckpoint
	}
	i.expiry.Stop()
	i.meta = meta
	return nil
}

// Started returns the checkpoint that is being installed, or nil.
func (i *Installation) Started() (*hraft.SnapshotMeta, PreparedCheckpoint) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.meta == nil {
		return nil, nil
	}
	return i.meta, i.prepared
}

// Replacing returns the checkpoint that replaces state and log, until the log has an entry
// again; otherwise nil.
func (i *Installation) Replacing() *hraft.SnapshotMeta { return i.replacing.Load() }

// Discard closes the held checkpoint.
func (i *Installation) Discard() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.discardLocked()
}

// AnyIndex makes Decline close any checkpoint.
const AnyIndex = 0

// Decline closes the held checkpoint if it is the one at index, which this member
// does not need.
func (i *Installation) Decline(index uint64) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.prepared == nil || i.meta != nil || index != AnyIndex && i.prepared.Index() != index {
		return nil
	}
	return i.discardLocked()
}

func (i *Installation) discardLocked() error {
	if i.prepared == nil {
		return nil
	}
	i.expiry.Stop()
	err := i.prepared.Close()
	i.release()
	i.prepared, i.meta = nil, nil
	return err
}

// writeIntent records that the machine is about to change. Nothing else may change it
// afterwards: Resume takes a machine that has reached the index for the changed one.
func (i *Installation) writeIntent(meta *hraft.SnapshotMeta) error {
	if err := i.disk.WriteFile(i.intentPath, encodeSnapshot(meta)); err != nil {
		return fmt.Errorf("write %s: %w", i.intentPath, err)
	}
	return nil
}

// removeIntent records that the installation did not take place.
func (i *Installation) removeIntent() error {
	if err := i.disk.Remove(i.intentPath); err != nil {
		return fmt.Errorf("remove %s: %w", i.intentPath, err)
	}
	return nil
}

// finish records that the machine and the snapshot are durable.
func (i *Installation) finish() error {
	if err := i.disk.Rename(i.intentPath, i.donePath); err != nil {
		return fmt.Errorf("rename %s: %w", i.intentPath, err)
	}
	return nil
}

// logEmptied records that the log is about to be empty after a snapshot.
func (i *Installation) logEmptied(meta *hraft.SnapshotMeta) error {
	if err := i.disk.WriteFile(i.donePath, encodeSnapshot(meta)); err != nil {
		return fmt.Errorf("write %s: %w", i.donePath, err)
	}
	return nil
}

// logStarted is called when the log has an entry again.
func (i *Installation) logStarted() error {
	i.replacing.Store(nil)
	if err := i.disk.Remove(i.donePath); err != nil {
		return fmt.Errorf("remove %s: %w", i.donePath, err)
	}
	return nil
}

// Install installs the checkpoint that hraft has begun to install, in a machine that has
// applied the given index. hraft clears the log afterwards.
func (s *Store) Install(applied uint64) (*hraft.SnapshotMeta, error) {
	meta, prepared := s.Installation.Started()
	if meta == nil {
		return nil, errNoCheckpoint
	}
	if applied > meta.Index {
		err := fmt.Errorf("raft: install a checkpoint at entry %d: the state is at entry %d already", meta.Index, applied)
		return nil, errors.Join(err, s.Installation.Discard())
	}
	err := s.Log.Sync() // entries from a time as the leader must not be written after the log is cleared
	if err == nil {
		err = s.Installation.writeIntent(meta)
	}
	if err == nil {
		s.Installation.replacing.Store(meta)
		err = prepared.Install()
	}
	if err != nil {
		err = fmt.Errorf("install a checkpoint at entry %d: %w", meta.Index, err)
	} else {
		err = s.Snapshots.write(meta)
	}
	if err == nil {
		err = s.Installation.finish()
	}
	if err != nil {
		s.fail(err)
		return nil, err
	}
	s.Log.started = false // no write can run: hraft's main loop waits for Install
	if err := s.Installation.Discard(); err != nil {
		s.config.Logger.Warn("raft: files of an installed checkpoint not removed", "err", err)
	}
	return meta, nil
}

// Resume completes an installation that a crash or a stop has interrupted: if
// the machine had changed, the snapshot and the log follow; otherwise nothing
// happens.
func (s *Store) Resume(applied uint64) error {
	i, log, snapshots := s.Installation, s.Log, s.Snapshots
	first, err := log.FirstIndex()
	if err != nil {
		return fmt.Errorf("read log %s: %w", log.path, err)
	}
	last, err := log.LastIndex()
	if err != nil {
		return fmt.Errorf("read log %s: %w", log.path, err)
	}
	installing, err := readSnapshot(i.disk, i.intentPath)
	if err != nil {
		return err
	}
	continued, err := continues(log, first, last, installing)
	switch {
	case err != nil || installing == nil:
	case applied < installing.Index || continued: // not installed; or long ago, and the log has newer entries
		err = i.removeIntent()
	default:
		if err = snapshots.writeIfNewer(installing); err == nil {
			err = i.finish()
		}
	}
	if err != nil {
		return err
	}
	installed, err := readSnapshot(i.disk, i.donePath)
	if err != nil || installed == nil {
		return err
	}
	continued, err = continues(log, first, last, installed)
	if err != nil {
		return err
	}
	if continued {
		return i.logStarted()
	}
	i.emptyLogExpected = true
	if last == 0 {
		return nil
	}
	return log.DeleteRange(first, last)
}

// continues reports whether the log from first to last has entries that follow a
// checkpoint. A former leader's log may be longer than the checkpoint that replaces
// it, but has another term at its index.
func continues(log *Log, first, last uint64, checkpoint *hraft.SnapshotMeta) (bool, error) {
	if checkpoint == nil || last <= checkpoint.Index {
		return false, nil
	}
	if first > checkpoint.Index {
		return true, nil
	}
	var l hraft.Log
	err := log.GetLog(checkpoint.Index, &l)
	return l.Term == checkpoint.Term, err
}
