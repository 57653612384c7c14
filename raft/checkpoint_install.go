// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// installTimeout is how long a received checkpoint waits for hraft's
// InstallSnapshot.
const installTimeout = time.Minute

// installation is a received checkpoint that replaces, or will replace, this
// member's state. Meanwhile no snapshots are taken.
//
// Its progress is durable, so that the next Open can complete it (resume). The
// file "installing" contains the new snapshot from before the machine changes
// until the snapshot is written. Then the file is renamed to "installed", which
// explains why the log is empty, until that has an entry again.
type installation struct {
	disk                 logstore.Disk
	intentPath, donePath string // of "installing" and "installed"
	emptyLogExpected     bool   // "installed" was there at start

	senders atomic.Int32 // calls of openCheckpoint that need the snapshot slot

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

var errNoCheckpoint = errors.New("raft: the checkpoint to install has not been received")

// hold keeps a prepared checkpoint until hraft installs it. It discards one that
// arrives while this member waits to send its own: the sender no longer leads, or
// will send it again.
func (i *installation) hold(p PreparedCheckpoint, release func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.prepared, i.release, i.meta = p, release, nil
	i.expiry = time.AfterFunc(installTimeout, func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		if i.prepared == p && i.meta == nil {
			_ = i.discardLocked() // files that are left are overwritten by the next checkpoint
		}
	})
	if i.senders.Load() > 0 {
		_ = i.discardLocked() // as above
	}
}

// start notes durably that the held checkpoint is being installed.
func (i *installation) start(meta *hraft.SnapshotMeta) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.prepared == nil || i.prepared.Index() != meta.Index {
		return errNoCheckpoint
	}
	if err := i.disk.WriteFile(i.intentPath, encodeSnapshot(meta)); err != nil {
		return fmt.Errorf("write %s: %w", i.intentPath, err)
	}
	i.expiry.Stop()
	i.meta = meta
	return nil
}

// started returns the checkpoint that is being installed, or nil.
func (i *installation) started() (*hraft.SnapshotMeta, PreparedCheckpoint) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.meta == nil {
		return nil, nil
	}
	return i.meta, i.prepared
}

// discard closes the held checkpoint.
func (i *installation) discard() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.discardLocked()
}

const anyIndex = 0

// decline closes the held checkpoint if it is the one at index, which this member
// does not need.
func (i *installation) decline(index uint64) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.prepared == nil || i.meta != nil || index != anyIndex && i.prepared.Index() != index {
		return nil
	}
	return i.discardLocked()
}

func (i *installation) discardLocked() error {
	if i.prepared == nil {
		return nil
	}
	i.expiry.Stop()
	err := i.prepared.Close()
	i.release()
	i.prepared, i.meta = nil, nil
	return err
}

// removeIntent notes that the installation did not take place.
func (i *installation) removeIntent() error {
	if err := i.disk.Remove(i.intentPath); err != nil {
		return fmt.Errorf("remove %s: %w", i.intentPath, err)
	}
	return nil
}

// finish notes that the machine and the snapshot are durable.
func (i *installation) finish() error {
	if err := i.disk.Rename(i.intentPath, i.donePath); err != nil {
		return fmt.Errorf("rename %s: %w", i.intentPath, err)
	}
	return nil
}

// logEmptied notes that the log is about to be empty after a snapshot.
func (i *installation) logEmptied(meta *hraft.SnapshotMeta) error {
	if err := i.disk.WriteFile(i.donePath, encodeSnapshot(meta)); err != nil {
		return fmt.Errorf("write %s: %w", i.donePath, err)
	}
	return nil
}

// logStarted is called when the log has an entry again.
func (i *installation) logStarted() error {
	i.replacing.Store(nil)
	if err := i.disk.Remove(i.donePath); err != nil {
		return fmt.Errorf("remove %s: %w", i.donePath, err)
	}
	return nil
}

// ReceiveCheckpoint prepares a checkpoint that another member has sent with
// [Network].SendCheckpoint. The network has authenticated the sender, and
// returns the error to it.
func (n *Node) ReceiveCheckpoint(_ context.Context, from uint64, state io.Reader) error {
	if !n.incomingCheckpoints.start() {
		return n.stoppedError()
	}
	defer n.incomingCheckpoints.done()
	select {
	case n.receiveSlot <- struct{}{}:
		defer func() { <-n.receiveSlot }()
	default:
		if abort := n.abortReceive.Load(); abort != nil && from == n.leader() {
			(*abort)() // its sender may be frozen; the leader tries again
		}
		return fmt.Errorf("raft: %s is receiving another checkpoint", n.id)
	}
	if meta, _ := n.installation.started(); meta != nil {
		return fmt.Errorf("raft: %s is installing another checkpoint", n.id)
	}
	if err := n.installation.discard(); err != nil {
		return fmt.Errorf("raft: discard the previous checkpoint: %w", err)
	}
	start := time.Now()
	state, abort := abortable(&roomReader{from: state, space: &n.log.space})
	defer abort()
	n.abortReceive.Store(&abort)
	p, err := n.machine.PrepareCheckpoint(state)
	if errors.Is(err, errCheckpointTooLarge) {
		n.log.space.refusing.Store(true)
		return errCheckpointTooLarge // the machine takes a stream that ends early for a corrupt one
	}
	if err != nil {
		return fmt.Errorf("raft: prepare a checkpoint: %w", err)
	}
	n.log.space.refusing.Store(false)
	if err := n.checkSameHistory(from, p.Index()); err != nil {
		n.fail(err)
		return errors.Join(err, p.Close())
	}
	select {
	case n.snapshotSlot <- struct{}{}:
		n.installation.hold(p, func() { <-n.snapshotSlot })
		n.config.Logger.Info("checkpoint received", "member", serverID(from), "index", p.Index(), "took", time.Since(start).Round(time.Millisecond))
		return nil
	case <-n.stopping:
		return errors.Join(n.stoppedError(), p.Close())
	}
}

// checkSameHistory refuses a checkpoint beyond the log of a sole voter. Its cluster commits
// nothing without it, so one side runs on an old copy of a disk, and an installation would
// replace writes that only this member has.
func (n *Node) checkSameHistory(from, index uint64) error {
	if last := n.raft.LastIndex(); isSoleVoter(n.servers(), n.id) && index > last {
		return fmt.Errorf("%w: it is the only voter and its log ends at entry %d, but %s sends a checkpoint at entry %d",
			ErrDiverged, last, serverID(from), index)
	}
	return nil
}

var errSuperseded = errors.New("the leader sends another checkpoint")

// abortable returns a reader whose reads fail after abort, even one that waits. A read of
// from may then still be in flight; the network ends it together with the call.
func abortable(from io.Reader) (_ io.Reader, abort func()) {
	r, w := io.Pipe()
	go func() {
		_, err := io.Copy(w, from)
		_ = w.CloseWithError(err) // always nil
	}()
	return r, func() { _ = w.CloseWithError(errSuperseded) }
}

// install installs the checkpoint that hraft has begun to install. hraft clears
// the log afterwards.
func (n *Node) install() (*hraft.SnapshotMeta, error) {
	meta, prepared := n.installation.started()
	if meta == nil {
		return nil, errNoCheckpoint
	}
	if applied := n.machine.AppliedIndex(); applied > meta.Index {
		err := fmt.Errorf("raft: install a checkpoint at entry %d: the state is at entry %d already", meta.Index, applied)
		if failed := n.installation.removeIntent(); failed != nil {
			n.fail(failed) // the next start would take the installation for a finished one
		}
		return nil, errors.Join(err, n.installation.discard())
	}
	err := n.log.sync() // entries from a time as the leader must not be written after the log is cleared
	if err == nil {
		n.installation.replacing.Store(meta)
		err = prepared.Install()
	}
	if err != nil {
		err = fmt.Errorf("install a checkpoint at entry %d: %w", meta.Index, err)
	} else {
		err = n.snapshots.write(meta)
	}
	if err == nil {
		err = n.installation.finish()
	}
	if err != nil {
		n.fail(err)
		return nil, err
	}
	n.log.started = false // no write can run: hraft's main loop waits for install
	if err := n.installation.discard(); err != nil {
		n.config.Logger.Warn("raft: files of an installed checkpoint not removed", "err", err)
	}
	n.metrics.installed.Inc()
	n.config.Logger.Info("checkpoint installed", "index", meta.Index, "term", meta.Term)
	return meta, nil
}

// resume completes an installation that a crash or a stop has interrupted: if
// the machine had changed, the snapshot and the log follow; otherwise nothing
// happens.
func (i *installation) resume(log *raftLog, snapshots *snapshotStore, applied uint64) error {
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
	if continued, err = continues(log, first, last, installed); err != nil {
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
func continues(log *raftLog, first, last uint64, checkpoint *hraft.SnapshotMeta) (bool, error) {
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
