// SPDX-License-Identifier: Apache-2.0

package state

import (
	"context"
	"encoding/binary"
	"math"
	"time"

	"github.com/cleatd/cleat/kv"
)

// What a continuous backup needs to archive the log, and to replay a part of it.

// Head describes the state after the newest applied entry.
type Head struct {
	Index    uint64
	Digest   uint32
	Revision int64
}

// Head waits for an Apply that is running.
func (m *Machine) Head() Head {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.headLocked()
}

func (m *Machine) headLocked() Head {
	return Head{m.store.AppliedIndex(), m.digest, m.store.Revision()}
}

// HeadCheckpoint returns the present state. The caller closes the checkpoint.
func (m *Machine) HeadCheckpoint() (*kv.Checkpoint, Head, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return nil, Head{}, m.failed
	}
	c, err := m.store.Checkpoint()
	return c, m.headLocked(), err
}

// LastChange returns the index of the newest entry that an idle cluster would not have. After
// a start or a checkpoint it may be higher.
func (m *Machine) LastChange() uint64 { return m.lastChange.Load() }

func (m *Machine) noteChange(index uint64) {
	m.lastChange.Store(index)
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// needsTime reports whether a command changes users, roles or leases. It may make no revision, so
// the store keeps no time for it, but a replay to a time finds the [TimeCommand] in the log.
func (k kind) needsTime() bool {
	return k >= kindLeaseGrant && k <= kindLeaseExpire || k == kindLeaseRevokeOwned || k.isAuth() && k != kindAuthenticate
}

// AwaitUntimed returns when the log has a change that no [TimeCommand] follows. Only one
// goroutine may wait.
func (m *Machine) AwaitUntimed(ctx context.Context) error {
	for {
		if timed, err := m.LastTimed(); err != nil || timed < m.store.Revision() || m.untimed.Load() {
			return err
		}
		select {
		case <-m.changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isRoutine reports whether a command only counts time.
func isRoutine(k kind, body []byte) bool {
	if k != kindLedgerCommit {
		return k == kindLeaseCheckpoint || k == kindLedgerExpire
	}
	f := fieldReader{rest: body}
	_, _ = f.varint(), f.flags()
	return string(f.bytes()) == clockBucket
}

// ApplyUntil is Apply, but skips all commands once the store has a revision. That may be in
// the middle of an entry, so nothing may be applied afterwards.
func (m *Machine) ApplyUntil(entries []Entry, revision int64) {
	m.mu.Lock()
	m.until = revision
	m.mu.Unlock()
	m.Apply(entries)
}

// TimeOf returns the time in a [TimeCommand] that has an effect in an entry of that term.
func TimeOf(command []byte, term uint64) (time.Time, bool) {
	if len(command) < 2 || kind(command[1]) != kindTime {
		return time.Time{}, false
	}
	_, _, body, _ := splitCommand(command) // a malformed one has no body
	proposed, n := binary.Uvarint(body)
	millis, size := binary.Uvarint(body[max(n, 0):])
	return time.UnixMilli(int64(millis)), n > 0 && size > 0 && proposed == term && millis <= math.MaxInt64
}
