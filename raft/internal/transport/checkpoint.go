// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"time"
)

const (
	// TokenSize is what hraft takes for the size of a snapshot. It multiplies
	// the timeout of InstallSnapshot with it (see TimeoutScale in
	// New): what remains to be done then does not depend on the size
	// of the state.
	TokenSize = 12
	// maxCheckpointPause limits the pause after each part of a checkpoint. While
	// others write, the leader pauses for as long as a part took: both members
	// would otherwise keep CPUs and disks so busy that writes wait.
	maxCheckpointPause = 100 * time.Millisecond
)

// OutgoingCheckpoint is a checkpoint for another member. hraft reads the token
// from it.
type OutgoingCheckpoint struct {
	bytes.Reader
	State   Checkpoint
	Index   uint64
	closed  func() // called once
	once    sync.Once
	missing error // why State is nil
}

// NewOutgoingCheckpoint wraps the machine's checkpoint at an index. Its first Close calls closed.
func NewOutgoingCheckpoint(state Checkpoint, index uint64, closed func()) *OutgoingCheckpoint {
	return &OutgoingCheckpoint{State: state, Index: index, closed: closed}
}

// MissingCheckpoint stands for one that could not be taken. The member is only shown the
// leader's history.
func MissingCheckpoint(cause error) *OutgoingCheckpoint { return &OutgoingCheckpoint{missing: cause} }

// Checkpoint is raft.Checkpoint.
type Checkpoint interface {
	io.WriterTo
	io.Closer
}

// Close may be called more than once.
func (c *OutgoingCheckpoint) Close() (err error) {
	if c.missing != nil {
		return nil
	}
	c.once.Do(func() {
		c.closed()
		err = c.State.Close()
	})
	return err
}

// ErrNothingApplied is the error of a member that cannot take a checkpoint yet.
var ErrNothingApplied = errors.New("raft: no checkpoint for another member yet: nothing has been applied")

// YieldToWrites is called after each part of a checkpoint, with the time that it took.
func (t *Transport) YieldToWrites(ctx context.Context, took time.Duration) {
	if !t.commitsLately() {
		return
	}
	select {
	case <-time.After(min(took, maxCheckpointPause)):
	case <-ctx.Done():
	}
}
