// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// ReceiveCheckpoint prepares a checkpoint that another member has sent with
// [Network].SendCheckpoint. The network has authenticated the sender, and
// returns the error to it.
func (n *Node) ReceiveCheckpoint(_ context.Context, from uint64, state io.Reader) error {
	return n.snapshots.receiveCheckpoint(from, state)
}

func (s *snapshotter) receiveCheckpoint(from uint64, state io.Reader) error {
	if !s.incomingCheckpoints.Start() {
		return s.stoppedError()
	}
	defer s.incomingCheckpoints.Done()
	select {
	case s.receiveSlot <- struct{}{}:
		defer func() { <-s.receiveSlot }()
	default:
		if abort := s.abortReceive.Load(); abort != nil && from == s.leader() {
			(*abort)() // its sender may be frozen; the leader tries again
		}
		return fmt.Errorf("raft: %s is receiving another checkpoint", s.id)
	}
	// hraft can start to install the previous checkpoint until that is declined.
	if err := s.store.Installation.Decline(storage.AnyIndex); err != nil {
		return fmt.Errorf("raft: discard the previous checkpoint: %w", err)
	}
	if meta, _ := s.store.Installation.Started(); meta != nil {
		return fmt.Errorf("raft: %s is installing another checkpoint", s.id)
	}
	start := time.Now()
	s.received.Store(0)
	state, abort := abortable(s.store.Log.LimitCheckpoint(notingReader{state, s}))
	defer abort()
	s.abortReceive.Store(&abort)
	p, err := s.machine.PrepareCheckpoint(state)
	if errors.Is(err, storage.ErrCheckpointTooLarge) {
		s.store.Log.SetLacksSpace(true)
		return storage.ErrCheckpointTooLarge // the machine takes a stream that ends early for a corrupt one
	}
	if err != nil {
		return fmt.Errorf("raft: prepare a checkpoint: %w", err)
	}
	s.store.Log.SetLacksSpace(false)
	if err := s.checkSameHistory(from, p.Index()); err != nil {
		s.fail(err)
		return errors.Join(err, p.Close())
	}
	select {
	case s.snapshotSlot <- struct{}{}:
		s.store.Installation.Hold(p, func() { <-s.snapshotSlot })
		s.config.Logger.Info("checkpoint received",
			"member", serverID(from), "index", p.Index(), "took", time.Since(start).Round(time.Millisecond))
		return nil
	case <-s.stopping:
		return errors.Join(s.stoppedError(), p.Close())
	}
}

// checkSameHistory refuses a checkpoint beyond the log of a sole voter. Its cluster commits
// nothing without it, so one side runs on an old copy of a disk, and an installation would
// replace writes that only this member has.
func (s *snapshotter) checkSameHistory(from, index uint64) error {
	if last := s.raft.LastIndex(); storage.IsSoleVoter(s.servers(), s.id) && index > last {
		return fmt.Errorf("%w: it is the only voter and its log ends at entry %d, but %s sends a checkpoint at entry %d",
			ErrDiverged, last, serverID(from), index)
	}
	return nil
}

// notingReader lets the status and the sender know that a checkpoint is arriving.
type notingReader struct {
	from io.Reader
	to   *snapshotter
}

func (r notingReader) Read(b []byte) (int, error) {
	n, err := r.from.Read(b)
	r.to.received.Add(int64(n))
	if n > 0 && r.to.transport != nil {
		r.to.transport.NoteReceived()
	}
	return n, err
}

var errSuperseded = errors.New("the leader sends another checkpoint")

// abortable returns a reader whose reads fail after abort, even one that waits. A read of
// from may then still be in flight; the network cancels it together with the call.
func abortable(from io.Reader) (_ io.Reader, abort func()) {
	r, w := io.Pipe()
	go func() {
		_, err := io.Copy(w, from)
		_ = w.CloseWithError(err) // always nil
	}()
	return r, func() { _ = w.CloseWithError(errSuperseded) }
}

// install installs the checkpoint that another member has sent. If this member has failed
// while the installation waited behind its entries, it keeps its state, which may be the
// last copy.
func (a *applier) install() (*hraft.SnapshotMeta, error) {
	if err := a.failed(); err != nil {
		return nil, err
	}
	meta, err := a.store.Install(a.machine.AppliedIndex())
	if err != nil {
		return nil, err
	}
	a.metrics.installed.Inc()
	a.config.Logger.Info("checkpoint installed", "index", meta.Index, "term", meta.Term)
	return meta, nil
}
