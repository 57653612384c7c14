// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// TokenSize is what hraft takes for the size of a snapshot. It multiplies
// the timeout of InstallSnapshot with it (see TimeoutScale in
// New): what remains to be done then does not depend on the size
// of the state.
const TokenSize = 12

// tokenAttempts limits how many timeouts an installation may take.
const tokenAttempts = 10

// retryLate sends a token again after a timeout, while the member responds to heartbeats. It goes
// on installing the checkpoint, and after an error hraft would send a whole new one.
func (t *Transport) retryLate(id hraft.ServerID, term uint64, c *OutgoingCheckpoint, send func() error) error {
	defer c.TokenEnded.Store(true)
	for attempt := 1; ; attempt++ {
		err := retryBroken(send)
		late := errors.Is(streamError(err), os.ErrDeadlineExceeded)
		if !late || attempt == tokenAttempts || t.checkTerm(term) != nil || t.IsUnreachable(hraft.Server{ID: id}) {
			return err
		}
		_ = c.Close() // delivered; a member that hangs must not pin the leader's files, or its log on a full disk
	}
}

// OutgoingCheckpoint is a checkpoint for another member. hraft reads the token
// from it.
type OutgoingCheckpoint struct {
	bytes.Reader
	State   Checkpoint
	Index   uint64
	closed  func() // called once
	once    sync.Once
	missing error // why State is nil

	TokenEnded atomic.Bool // the member has installed it, or the leader has stopped waiting for that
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
