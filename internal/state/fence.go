// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// Another cluster, the successor, fences this one before it takes over from it.
//
//	           raise             close
//	no fence ─────────► fenced ─────────► closed
//	    ▲                 │ lift            │ forced lift
//	    └─────────────────┴─────────────────┘
//
//	tableMeta fence -> successor, index of the entry that has raised it, closed
//
// A fenced state refuses every change of what the successor copies: keys, leases, users, roles
// and the revocations of outside certificates. Members and the cluster's own CA are not copied,
// so they may change. Closing refuses no further command; it tells the members to stop serving.
// ctl/follow/fence.go has the safety argument.
//
// The successor of a closed cluster may have used the next revisions, so a forced lift begins a new
// history (newhistory.go). A cluster that follows a third one keeps its revision, as in a recovery.
//
// A recovery keeps the fence, because the successor may accept writes. A snapshot does not
// contain it, so a restored cluster has none.

// FenceFormat is the format that [FenceCommand] requires.
const FenceFormat = 11

// ErrFenced: a take-over has fenced the cluster.
var ErrFenced = errors.New("state: this cluster is fenced, because another one takes over from it")

// Fence is the fence of a take-over. The zero value means none.
type Fence struct {
	Successor uint64 // the ID of the cluster that takes over
	Index     uint64 // of the entry that has raised the fence
	Closed    bool
}

// Raised reports whether there is a fence, closed or not.
func (f Fence) Raised() bool { return f.Successor != 0 }

// FenceAction is a change of the fence. The numbers are stored in the log.
type FenceAction byte

const (
	// RaiseFence has no effect on a cluster that has a fence.
	RaiseFence FenceAction = iota + 1
	// CloseFence has no effect unless the fence has the given index.
	CloseFence
	// LiftFence has no effect on a closed cluster.
	LiftFence
	// forceLiftFence is the action of [UnfenceCommand].
	forceLiftFence
)

var metaFence = []byte("fence")

// outsideRevocations is the bucket in which the CA records the revocations of outside
// certificates. Old log entries are applied with it, so it must never change.
const outsideRevocations = revokedPrefix + "-outside"

// FenceCommand returns the command that changes the fence of a successor, which is not zero. It
// never changes that of another one. Only [CloseFence] needs the index. The command is
// idempotent, and [FenceOf] decodes its reply.
func FenceCommand(id Identity, action FenceAction, successor, index uint64) []byte {
	b := append(appendPrefix(nil, kindFence, id), byte(action))
	b[0] = FenceFormat
	return append(b, encodeFence(Fence{Successor: successor, Index: index})...)
}

// UnfenceCommand is [LiftFence], but also opens a closed cluster, which then begins a new history at
// the revision first, or above its own if that is higher. first takes the place of the index in the encoding.
func UnfenceCommand(id Identity, successor uint64, first int64) []byte {
	return FenceCommand(id, forceLiftFence, successor, uint64(first))
}

// FenceOf returns the fence that the cluster had after a [FenceCommand].
func FenceOf(r Reply) (Fence, error) { return decodeFence(r.Payload) }

// Fence returns the cluster's fence. It costs one atomic load, and may be called concurrently.
// [Machine.MembersChanged] also signals its changes.
func (m *Machine) Fence() Fence { return m.cluster.Load().fence }

func (a *applier) changeFence(body []byte) (Reply, error) {
	if len(body) == 0 {
		return Reply{}, fmt.Errorf("%w: fence without an action", ErrCommand)
	}
	action := FenceAction(body[0])
	given, err := decodeFence(body[1:])
	if err != nil || !given.Raised() || action < RaiseFence || action > forceLiftFence {
		return Reply{}, fmt.Errorf("%w: fence %x", ErrCommand, body)
	}
	switch {
	case action == RaiseFence && !a.fence.Raised():
		a.setFence(Fence{Successor: given.Successor, Index: a.index})
	case given.Successor != a.fence.Successor:
	case action == CloseFence && given.Index == a.fence.Index:
		a.setFence(Fence{Successor: given.Successor, Index: given.Index, Closed: true})
	case action == forceLiftFence && a.fence.Closed && a.source == 0:
		if err := a.beginHistory(int64(given.Index)); err != nil {
			return Reply{}, err
		}
		a.setFence(Fence{})
	case action == LiftFence && !a.fence.Closed, action == forceLiftFence:
		a.setFence(Fence{})
	}
	return Reply{Revision: a.revision(), Payload: encodeFence(a.fence)}, nil
}

func (a *applier) setFence(f Fence) {
	a.fence, a.clusterChanged = f, true
	if !f.Raised() {
		a.batch.Delete(tableMeta, metaFence)
		return
	}
	a.batch.Set(tableMeta, metaFence, encodeFence(f))
}

// checkFence returns ErrFenced for a command that the fence forbids. Those of a follower are
// among them, because the fenced cluster may itself follow a third one.
func (a *applier) checkFence(k kind, body []byte) error {
	if !a.fence.Raised() {
		return nil
	}
	follows := k == kindFollow || k.isReplay()
	revokes := k == kindLedgerCommit && revokesOutside(body)
	if k.isClientWrite() || k == kindLeaseExpire || k.changesRules() || follows || revokes {
		return ErrFenced
	}
	return nil
}

func revokesOutside(ledgerCommit []byte) bool {
	_, ops, _ := decodeOps(ledgerCommit) // applying the command reports a malformed one
	return slices.ContainsFunc(ops, func(op Op) bool {
		return op.Bucket == outsideRevocations && op.Value != nil && !op.Check
	})
}

func encodeFence(f Fence) []byte {
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, f.Successor), f.Index)
	if f.Closed {
		return append(b, 1)
	}
	return append(b, 0)
}

func decodeFence(b []byte) (Fence, error) {
	if len(b) != 17 {
		return Fence{}, fmt.Errorf("state: fence of %d bytes", len(b))
	}
	return Fence{Successor: binary.BigEndian.Uint64(b), Index: binary.BigEndian.Uint64(b[8:]), Closed: b[16] != 0}, nil
}

func readFence(s scanner) (f Fence, err error) {
	err = s.Scan(tableMeta, metaFence, func(_, value []byte) (err error) {
		f, err = decodeFence(value)
		return err
	})
	return f, err
}
