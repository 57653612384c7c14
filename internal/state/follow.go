// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// A cluster can follow another one, its source: it takes over every change with the
// revision that it has there, and refuses all others. That begins with an empty
// state, and ends when this cluster takes over.
//
//	tableMeta follow -> ID of the source
//
// Leases do not expire meanwhile. The source decides that, and deletes their keys.

var (
	// ErrFollowing: the cluster follows another one, and accepts no changes itself.
	ErrFollowing = errors.New("state: this cluster follows another one and accepts no changes until it takes over")
	// ErrNotFollowing: the cluster does not follow another one.
	ErrNotFollowing = errors.New("state: this cluster follows no other one")
	// ErrNotEmpty: only an empty cluster can begin to follow another one.
	ErrNotEmpty = errors.New("state: the cluster has keys, leases, users or roles")
)

// followFormat is the format that the commands of this file require.
const followFormat = 2

// attachedFormat is the format from which a replayed lease stays as long as it has keys,
// and a take-over attaches every key to the lease that it names.
const attachedFormat = 6

var metaFollow = []byte("follow")

func followCommand(k kind) []byte {
	b := appendPrefix(nil, k, Identity{Root: true})
	b[0] = followFormat
	return b
}

// FollowCommand returns the command that makes an empty cluster follow the source.
// The command is idempotent. The result may be ErrNotEmpty, or ErrFollowing for
// another source.
func FollowCommand(source uint64) []byte {
	return binary.BigEndian.AppendUint64(followCommand(kindFollow), source)
}

// TakeOverCommand returns the command that ends following. From then on the cluster
// accepts changes, and leases expire.
func TakeOverCommand() []byte { return followCommand(kindTakeOver) }

// forcedFormat is the format that [ForcedTakeOverCommand] requires.
const forcedFormat = 11

// ForcedTakeOverCommand is [TakeOverCommand] for a cluster that may lack changes of its source. It
// begins a new history at the revision first; see [FirstRevision].
func ForcedTakeOverCommand(first int64) []byte {
	b := binary.BigEndian.AppendUint64(TakeOverCommand(), uint64(first))
	b[0] = forcedFormat
	return b
}

// ReplayCommand returns the command that repeats changes of the source. after is the
// revision that the cluster must have, otherwise the result is ErrConflict. Changes
// are in the order of their revisions; those of one revision belong to one command.
//
//	after, then of each change: revision, sub-revision, deleted, and its record
//
// A deletion has its key in place of the record, without the beginning that it shares
// with the deleted key before: one request may delete a million keys.
func ReplayCommand(after int64, changes []kv.Change) []byte {
	size := 3 * binary.MaxVarintLen64
	for _, c := range changes {
		size += 4*binary.MaxVarintLen64 + len(c.Key) + len(c.Record)
	}
	b := binary.AppendVarint(append(make([]byte, 0, size), followCommand(kindReplay)...), after)
	var last []byte
	for _, c := range lastOfEachKey(changes) {
		b = binary.AppendVarint(b, c.Main)
		b = binary.AppendVarint(b, int64(c.Sub))
		if !c.Deleted {
			b = appendField(append(b, 0), c.Record)
			continue
		}
		shared := sharedPrefix(last, c.Key)
		b = binary.AppendVarint(append(b, 1), int64(shared))
		b = appendField(b, c.Key[shared:])
		last = c.Key
	}
	return b
}

// partialReplayFormat is the format that [PartialReplayCommand] requires.
const partialReplayFormat = 4

// PartialReplayCommand is [ReplayCommand] for what a compaction has left of the
// source's history. It compacts up to its last change in the same step, so that
// watchers are canceled instead of missing the other changes.
func PartialReplayCommand(after int64, changes []kv.Change) []byte {
	b := ReplayCommand(after, changes)
	b[0], b[1] = partialReplayFormat, byte(kindReplayPartial)
	return b
}

func sharedPrefix(a, b []byte) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// lastOfEachKey leaves out changes of a key that the same revision changes again.
// etcd's check of transactions misses some such cases.
func lastOfEachKey(changes []kv.Change) []kv.Change {
	if keysAscend(changes) { // as in a large delete, whose copy and map would be large too
		return changes
	}
	kept := make([]kv.Change, 0, len(changes))
	for len(changes) > 0 {
		n := 1
		for n < len(changes) && changes[n].Main == changes[0].Main {
			n++
		}
		last := map[string]int{}
		for i, c := range changes[:n] {
			last[string(c.Key)] = i
		}
		for i, c := range changes[:n] {
			if last[string(c.Key)] == i {
				kept = append(kept, c)
			}
		}
		changes = changes[n:]
	}
	return kept
}

// keysAscend reports whether the keys of each revision are in order and distinct.
func keysAscend(changes []kv.Change) bool {
	for i := 1; i < len(changes); i++ {
		if changes[i-1].Main == changes[i].Main && bytes.Compare(changes[i-1].Key, changes[i].Key) >= 0 {
			return false
		}
	}
	return true
}

// CompactReplayCommand returns the command that compacts as the source has. A
// revision that is compacted already changes nothing.
func CompactReplayCommand(revision int64) []byte {
	return binary.AppendVarint(followCommand(kindReplayCompact), revision)
}

// ReplayRulesCommand returns the command that replaces all users, roles and limits. From format 9
// on, the result is ErrConflict if they are older than those of the cluster. With limits, the
// command requires [AccessFormat].
func ReplayRulesCommand(c auth.Content) []byte {
	b := fieldWriter(followCommand(kindReplayRules))
	if !c.Limits.Empty() {
		b[0] = AccessFormat
	}
	c.Write(&b)
	return b
}

// fieldWriter appends the records of package auth to a command.
type fieldWriter []byte

func (w *fieldWriter) Set(key, value []byte) { *w = appendField(appendField(*w, key), value) }

// Delete is never called: the records are those of an empty table.
func (w *fieldWriter) Delete([]byte) {}

func (a *applier) dispatchFollow(k kind, body []byte) (Reply, error) {
	switch k {
	case kindFollow:
		return a.follow(body)
	case kindReplay:
		return a.replay(body)
	case kindReplayPartial:
		return a.replayPartial(body)
	case kindStorePart:
		return a.storePart(body)
	case kindReplayParts:
		return a.replayParts(body)
	case kindReplayCompact:
		return a.replayCompact(body)
	case kindReplayLeases, kindReplayOwned:
		return a.replayLeases(k, body)
	case kindReplayRules:
		return a.replayRules(body)
	}
	return a.takeOver(body)
}

func (a *applier) follow(body []byte) (Reply, error) {
	if len(body) != 8 {
		return Reply{}, fmt.Errorf("%w: source of %d bytes", ErrCommand, len(body))
	}
	source := binary.BigEndian.Uint64(body)
	switch {
	case a.source == source:
		return Reply{Revision: a.revision()}, nil
	case a.source != 0:
		return Reply{}, ErrFollowing
	case a.revision() != 1 || a.machine.leases.Len() > 0 || countRules(a.rules) > 0:
		return Reply{}, ErrNotEmpty
	}
	a.source = source
	a.batch.DeleteBefore(tableTime, revisionKey(math.MaxInt64)) // the source's revisions are older
	return a.updateCluster(func() { a.batch.Set(tableMeta, metaFollow, body) })
}

func (a *applier) takeOver(body []byte) (Reply, error) {
	isForced := len(body) == 8
	if !isForced && len(body) != 0 {
		return Reply{}, fmt.Errorf("%w: take-over of %d bytes", ErrCommand, len(body))
	}
	if err := a.deleteAll(tableMeta, metaPart); err != nil {
		return Reply{}, err
	}
	if a.format >= attachedFormat && a.machine.leases.Len() > 0 {
		if err := a.attachAll(); err != nil {
			return Reply{}, err
		}
	}
	if a.format >= lineageFormat {
		if err := a.recordAncestor(readPresentSource); err != nil {
			return Reply{}, err
		}
	}
	if isForced {
		if err := a.beginHistory(int64(binary.BigEndian.Uint64(body))); err != nil {
			return Reply{}, err
		}
	}
	a.source = 0
	return a.updateCluster(func() { a.batch.Delete(tableMeta, metaFollow) })
}

// attachAll attaches every key to the lease that it names, if that exists. Leases are not
// replayed in order with the keys, so a key may have arrived before its lease. The batch holds
// all such keys, and nothing limits that memory.
func (a *applier) attachAll() error {
	t := a.batch.Begin()
	defer t.End()
	return t.Visit(kv.Range{Key: []byte{0}, End: []byte{0}}, 0, func(k kv.Visited) error {
		if !k.Exists {
			return nil
		}
		record, _, err := k.Head()
		if _, known := a.machine.leases.Lookup(record.Lease()); err != nil || !known {
			return err
		}
		// Nearly all keys are attached already, and each write takes memory.
		attached, err := lease.FirstKey(leaseTable{a.batch}, record.Lease(), k.Key, append(slices.Clip(k.Key), 0))
		if err != nil || attached != nil {
			return err
		}
		return a.attach(k.Key, 0, record.Lease())
	})
}

func (a *applier) replay(body []byte) (Reply, error) {
	f := fieldReader{rest: body}
	after := f.varint()
	changes, first := f.rest, after+1
	for i, c := range f.changes() { // nothing changes unless all can be decoded
		if i == 0 {
			first = c.Main
		}
	}
	if f.err != nil {
		return Reply{}, f.err
	}
	if after != a.revision() || first <= after {
		return Reply{}, ErrConflict
	}
	f.rest = changes
	cloned := func(yield func(kv.Change) bool) {
		for _, c := range f.changes() {
			c.Record = append(kv.Record{}, c.Record...) // the command would otherwise stay in memory with each cached record
			if !yield(c) {
				return
			}
		}
	}
	replayed := a.batch.ReplayAll(cloned, func(c kv.Change, previous kv.Record) {
		_ = a.attach(c.Key, previous.Lease(), c.Record.Lease()) // fails only if an old version names a lease that is gone
	})
	if !replayed {
		return Reply{}, fmt.Errorf("%w: a change after revision %d is out of order", ErrCommand, a.revision())
	}
	return Reply{Revision: a.revision()}, nil
}

func (a *applier) replayPartial(body []byte) (Reply, error) {
	reply, err := a.replay(body)
	if err != nil {
		return reply, err
	}
	a.batch.MarkIncomplete()
	return a.compactReplayed(reply.Revision)
}

// changes yields the changes of a replay command with their positions. A record shares the
// command's memory, and a deleted key is valid until the next change.
func (f *fieldReader) changes() iter.Seq2[int, kv.Change] {
	return func(yield func(int, kv.Change) bool) {
		var last []byte
		for i := 0; len(f.rest) > 0 && f.err == nil; i++ {
			c := kv.Change{Main: f.varint(), Sub: uint32(f.varint()), Deleted: f.flags() != 0}
			if !c.Deleted {
				c.Record = f.bytes()
				c.Key = c.Record.Key()
			} else if shared := f.varint(); shared < 0 || shared > int64(len(last)) {
				f.cut()
			} else {
				last = append(last[:shared], f.bytes()...)
				c.Key = last
			}
			if f.err != nil || !yield(i, c) {
				return
			}
		}
	}
}

func (a *applier) replayCompact(body []byte) (Reply, error) {
	f := fieldReader{rest: body}
	revision := f.varint()
	if f.err != nil {
		return Reply{}, f.err
	}
	return a.compactReplayed(revision)
}

func (a *applier) compactReplayed(revision int64) (Reply, error) {
	done, err := a.batch.CompactReplayed(revision)
	if errors.Is(err, kv.ErrCompacted) {
		return Reply{Revision: a.revision()}, nil
	}
	if err != nil {
		return Reply{}, err
	}
	a.compactions = append(a.compactions, compaction{revision, done})
	return Reply{Revision: a.revision()}, a.compactOrigins(revision)
}

// forbiddenWhileFollowing reports whether a command is a change that only the source
// may make.
func (k kind) forbiddenWhileFollowing() bool {
	return k.isClientWrite() || k.changesRules()
}

// isReplay reports whether a command is valid only while the cluster follows another.
func (k kind) isReplay() bool { return k > kindFollow && k <= kindReplayOwned }

// checkSource returns the reason why a command is refused because the cluster follows
// another one, or does not.
func (a *applier) checkSource(k kind) error {
	switch {
	case a.source != 0 && k.forbiddenWhileFollowing():
		return ErrFollowing
	case a.source == 0 && k.isReplay():
		return ErrNotFollowing
	}
	return nil
}

func readSource(s scanner) (source uint64, err error) {
	return source, s.Scan(tableMeta, metaFollow, func(_, value []byte) error {
		if len(value) != 8 {
			return fmt.Errorf("state: source of %d bytes", len(value))
		}
		source = binary.BigEndian.Uint64(value)
		return nil
	})
}

// Source returns the ID of the cluster that this one follows, or zero.
func (m *Machine) Source() uint64 { return m.cluster.Load().source }
