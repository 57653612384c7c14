// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"
)

// How a member that is far behind catches up.
//
// When the leader's log has no longer what a member lacks, hraft sends its
// newest snapshot with InstallSnapshot. The receiver's main loop reads all of
// it, and hears nothing else meanwhile. That does not suit a state of
// gigabytes. So hraft sends only a token, and the checkpoint is sent before it
// on another way:
//
//	leader                                     member
//	snapshotStore.Open takes a checkpoint
//	transport.InstallSnapshot: sendCheckpoint ─► ReceiveCheckpoint prepares it beside the
//	                                             current state (installation.hold)
//	hraft's InstallSnapshot with the token ────► transport.installSnapshot passes it on, unless
//	                                             the log has the checkpoint's last entry
//	                                             snapshotSink.Close notes the installation
//	                                             applier.Restore installs the checkpoint and
//	                                             writes the snapshot
//	                                             hraft clears the log
//	                                             the first entry after it ends the installation
//
// The token's index is that of the checkpoint, not of the leader's snapshot,
// which is older.

const (
	// tokenSize is what hraft takes for the size of a snapshot. It multiplies
	// the timeout of InstallSnapshot with it (see TimeoutScale in
	// openTransport): what remains to be done then does not depend on the size
	// of the state.
	tokenSize = 12
	// stallTimeout limits the time between two writes of a checkpoint to a
	// member, and that for its installation to be prepared.
	stallTimeout = time.Minute
	// maxCheckpointPause limits the pause after each part of a checkpoint. While
	// others write, the leader pauses for as long as a part took: both members
	// would otherwise keep processors and disks so busy that writes wait.
	maxCheckpointPause = 100 * time.Millisecond
)

// yieldToWrites is called after each part of a checkpoint, with the time that it took.
func (t *transport) yieldToWrites(ctx context.Context, took time.Duration) {
	if !t.commitsLately() {
		return
	}
	select {
	case <-time.After(min(took, maxCheckpointPause)):
	case <-ctx.Done():
	}
}

// outgoingCheckpoint is a checkpoint for another member. hraft reads the token
// from it.
type outgoingCheckpoint struct {
	bytes.Reader
	checkpoint Checkpoint
	index      uint64
	closed     func() // called once
	once       sync.Once
}

// Close may be called more than once.
func (c *outgoingCheckpoint) Close() (err error) {
	c.once.Do(func() {
		c.closed()
		err = c.checkpoint.Close()
	})
	return err
}

var errNothingApplied = errors.New("raft: no checkpoint for another member yet: nothing has been applied")

var errDisputed = errors.New("raft: no checkpoint for another member while members differ in what they have applied")

// openCheckpoint takes a checkpoint for another member. The log after it is
// kept until the checkpoint is closed.
func (n *Node) openCheckpoint() (*hraft.SnapshotMeta, io.ReadCloser, error) {
	// No majority need confirm the digest: the receiver may be part of every one.
	_ = n.confirmDigest(n.callCtx, n.progress.applied.Load())
	if !n.digests.covers(0) {
		return nil, nil, errDisputed
	}
	n.installation.senders.Add(1)
	defer n.installation.senders.Add(-1)
	if err := n.installation.decline(anyIndex); err != nil { // of a former leader; it holds the slot
		return nil, nil, err
	}
	select {
	case n.snapshotSlot <- struct{}{}:
	case <-n.stopping:
		return nil, nil, n.stoppedError()
	}
	defer func() { <-n.snapshotSlot }()
	c, meta, err := n.applier.checkpoint()
	if err != nil {
		return nil, nil, err
	}
	meta.Size = tokenSize
	n.sendingCheckpoints.Add(1)
	out := &outgoingCheckpoint{checkpoint: c, index: meta.Index, closed: func() { n.sendingCheckpoints.Add(-1) }}
	return meta, out, nil
}

// checkpoint takes a checkpoint after the last applied entry.
func (a *applier) checkpoint() (Checkpoint, *hraft.SnapshotMeta, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.last.index == 0 || a.last.index < a.machine.AppliedIndex() {
		return nil, nil, errNothingApplied
	}
	c, err := a.machine.Checkpoint(a.last.index)
	if err != nil {
		return nil, nil, fmt.Errorf("take a checkpoint at entry %d: %w", a.last.index, err)
	}
	return c, newSnapshotMeta(a.last.index, a.last.term, a.configuration, a.configurationIndex.Load()), nil
}

// sendCheckpoint sends a checkpoint to a member, which installs it when it gets
// the token.
func (n *Node) sendCheckpoint(id hraft.ServerID, address string, c *outgoingCheckpoint) error {
	l, _ := n.leadership.current()
	if l == nil {
		return fmt.Errorf("%w: %s is no longer the leader", ErrNoLeader, n.id)
	}
	ctx, cancel := context.WithCancelCause(n.callCtx)
	defer cancel(nil)
	go func() {
		select {
		case <-l.lost:
			cancel(errLeadershipLost)
		case <-ctx.Done():
		}
	}()
	n.config.Logger.Info("member needs a checkpoint", "member", string(id), "index", c.index)
	start := time.Now()
	s := &stallWatch{checkpoint: c.checkpoint, timer: time.AfterFunc(stallTimeout, func() { cancel(errStalled) }),
		yield: func(took time.Duration) { n.transport.yieldToWrites(ctx, took) }}
	defer s.timer.Stop()
	err := n.config.Network.SendCheckpoint(ctx, memberOf(id), address, s)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", cause, err)
		}
		n.config.Logger.Warn("checkpoint not delivered", "member", string(id), "index", c.index, "bytes", s.bytes, "cause", err)
		return err
	}
	n.metrics.delivered.Inc()
	n.config.Logger.Info("checkpoint delivered", "member", string(id), "index", c.index,
		"bytes", s.bytes, "took", time.Since(start).Round(time.Millisecond))
	return nil
}

var errStalled = fmt.Errorf("raft: the member has taken no data for %s", stallTimeout)

// stallWatch resets its timer with each write of a checkpoint.
type stallWatch struct {
	checkpoint Checkpoint
	to         io.Writer
	timer      *time.Timer
	bytes      int64
	yield      func(took time.Duration) // leaves time to others after each write
	began      time.Time                // of the work for the next write
}

func (s *stallWatch) WriteTo(to io.Writer) (int64, error) {
	s.to, s.began = to, time.Now()
	return s.checkpoint.WriteTo(s)
}

func (s *stallWatch) Write(b []byte) (int, error) {
	written, err := s.to.Write(b)
	s.bytes += int64(written)
	s.timer.Reset(stallTimeout)
	s.yield(time.Since(s.began))
	s.began = time.Now()
	return written, err
}
