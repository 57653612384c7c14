// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/pace"
	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/internal/transport"
)

// How a member that is far behind catches up.
//
// When the leader's log no longer has what a member lacks, hraft sends its
// newest snapshot with InstallSnapshot. The receiver's main loop reads all of
// it, and hears nothing else meanwhile. That does not suit a state of
// gigabytes. So hraft sends only a token, and the checkpoint is sent before it
// by another route:
//
//	leader                                     member
//	openCheckpoint takes a checkpoint
//	Transport.InstallSnapshot: showHistory ────► checkHistory stops a member with another history
//	                           sendCheckpoint ─► ReceiveCheckpoint prepares it beside the
//	                                             current state (Installation.Hold)
//	hraft's InstallSnapshot with the token ────► Transport.HandleInstallSnapshot passes it on,
//	                                             unless the log has the checkpoint's last entry
//	                                             SnapshotSink.Close starts the installation
//	                                             applier.Restore records it, installs the
//	                                             checkpoint and writes the snapshot
//	                                             hraft clears the log
//	                                             the first entry after it completes the installation
//
// The token's index is that of the checkpoint, not of the leader's snapshot,
// which is older.

// stallTimeout limits the time in which nothing of a checkpoint arrives at a member,
// and that for its installation to be prepared.
const stallTimeout = time.Minute

var errDisputed = errors.New("raft: no checkpoint for another member while members differ in what they have applied")

// openCheckpoint takes a checkpoint for another member. The log after it is
// kept until the checkpoint is closed, and then as a backlog.
func (s *snapshotter) openCheckpoint() (*hraft.SnapshotMeta, io.ReadCloser, error) {
	// No majority need confirm the digest: the receiver may be part of every one.
	_ = s.digests.confirmDigest(s.callCtx, s.progress.applied.Load())
	if !s.digests.covers(0) {
		return nil, nil, errDisputed
	}
	s.store.Installation.Senders.Add(1)
	defer s.store.Installation.Senders.Add(-1)
	if err := s.store.Installation.Decline(storage.AnyIndex); err != nil { // of a former leader; it holds the slot
		return nil, nil, err
	}
	select {
	case s.snapshotSlot <- struct{}{}:
	case <-s.stopping:
		return nil, nil, s.stoppedError()
	}
	defer func() { <-s.snapshotSlot }()
	c, meta, err := s.applier.checkpoint()
	if err != nil {
		return nil, nil, err
	}
	meta.Size = transport.TokenSize
	return meta, transport.NewOutgoingCheckpoint(c, meta.Index, s.backlogs.open(meta.Index)), nil
}

// offerCheckpoint is openCheckpoint for hraft, which would send the member nothing but
// heartbeats after an error. So the error goes to the transport, which knows the member.
func (s *snapshotter) offerCheckpoint() (*hraft.SnapshotMeta, io.ReadCloser, error) {
	meta, c, err := s.openCheckpoint()
	if last := s.applier.lastApplied.Load(); err != nil && last.Index > 0 {
		return &hraft.SnapshotMeta{Index: last.Index, Term: last.Term}, transport.MissingCheckpoint(err), nil
	}
	return meta, c, err
}

// checkpoint takes a checkpoint after the last applied entry.
func (a *applier) checkpoint() (Checkpoint, *hraft.SnapshotMeta, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.last.Index == 0 || a.last.Index < a.machine.AppliedIndex() {
		return nil, nil, transport.ErrNothingApplied
	}
	c, err := a.machine.Checkpoint(a.last.Index)
	if err != nil {
		return nil, nil, fmt.Errorf("take a checkpoint at entry %d: %w", a.last.Index, err)
	}
	return c, storage.NewSnapshotMeta(a.last.Index, a.last.Term, a.members, a.configurationIndex.Load()), nil
}

// sendCheckpoint sends a checkpoint to a member, which installs it when it gets
// the token.
func (s *snapshotter) sendCheckpoint(
	id hraft.ServerID, address string, term uint64, c *transport.OutgoingCheckpoint,
) error {
	l, _ := s.leadership.current()
	if l == nil {
		return fmt.Errorf("%w: %s is no longer the leader", ErrNoLeader, s.id)
	}
	ctx, cancel := context.WithCancelCause(s.callCtx)
	defer cancel(nil)
	go func() { cancel(s.watchCheckpoint(ctx, l, c.Index)) }()
	s.config.Logger.Info("member needs a checkpoint", "member", string(id), "index", c.Index)
	stall := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer stall.Stop()
	defer s.transport.OnBusy(id, term, func() { stall.Reset(stallTimeout) })()
	start, pacer := time.Now(), s.NewPacer()
	watch := &watchedCheckpoint{checkpoint: c.State, wrote: func(bytes int, rested time.Duration) error {
		stall.Reset(stallTimeout)
		s.transport.NoteCheckpointSent(id, term, bytes)
		pacer.Exclude(rested)
		return pacer.Pause(ctx)
	}}
	watch.throttle = func(to io.Writer) *pace.Writer { return s.transport.Throttle(to, id, address, term, ctx.Done()) }
	err := s.config.Network.SendCheckpoint(ctx, memberOf(id), address, watch)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", cause, err)
		}
		s.config.Logger.Warn("checkpoint not delivered",
			"member", string(id), "index", c.Index, "bytes", watch.bytes, "cause", err)
		return err
	}
	s.keepBacklog(l, id, c)
	s.metrics.delivered.Inc()
	s.config.Logger.Info("checkpoint delivered", "member", string(id), "index", c.Index,
		"bytes", watch.bytes, "took", time.Since(start).Round(time.Millisecond))
	return nil
}

var (
	errStalled = fmt.Errorf("raft: the member has taken no data for %s", stallTimeout)
	errPinned  = errors.New("raft: the checkpoint holds disk space that this member needs; a newer one follows")
)

// watchCheckpoint returns why the transfer of the checkpoint at an index must stop, or nil
// when ctx is done.
//
// A checkpoint pins the entries applied after it, and the files that have become obsolete since. Below
// the reserve it yields, unless that would free too little to matter. The next one begins
// by pinning nothing, so it arrives if the cluster commits nothing without its receiver.
func (s *snapshotter) watchCheckpoint(ctx context.Context, l *leadership, index uint64) error {
	tick := time.NewTicker(s.config.ElectionTimeout / 2)
	defer tick.Stop()
	log := s.store.Log
	for byOthers := log.Space().Pinned; ; {
		select {
		case <-l.lost:
			return errLeadershipLost
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		space := log.Space()
		byOthers = min(byOthers, space.Pinned)
		pinned := log.BytesAfter(index) - log.BytesAfter(s.progress.applied.Load()) + space.Pinned - byOthers
		if space.Measured && space.Spare < 0 && pinned > max(min(-space.Spare, space.Margin/4), minStepBytes) {
			return errPinned
		}
	}
}

// watchedCheckpoint writes through a throttle, and calls wrote after each write.
type watchedCheckpoint struct {
	checkpoint Checkpoint
	throttle   func(io.Writer) *pace.Writer
	to         *pace.Writer
	bytes      int64
	wrote      func(bytes int, rested time.Duration) error
}

func (w *watchedCheckpoint) WriteTo(to io.Writer) (int64, error) {
	w.to = w.throttle(to)
	return w.checkpoint.WriteTo(w)
}

func (w *watchedCheckpoint) Write(b []byte) (int, error) {
	written, err := w.to.Write(b)
	w.bytes += int64(written)
	if err != nil {
		return written, err
	}
	return written, w.wrote(written, w.to.Rested())
}
