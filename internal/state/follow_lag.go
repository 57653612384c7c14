// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"time"
)

// A cluster that follows another one records when it last had all of the source's changes.
// The record is an item of the ledger, so it survives restarts, and older versions store it
// like any other. The source's clock has no part in it.
//
//	followBucket    <ID of the source> -> Unix milliseconds
//	divergedBucket  <ID of the source> -> 1, if the source has lost changes since
//	successorBucket <ID of the source> -> the ID under which its history continues
//	gapBucket       gapKey             -> 1, if a load has left keys of different revisions since
//	gapBucket       awaitedKey         -> 1, if the cluster was founded to follow, and has no source yet
const (
	followBucket    = "follow"
	divergedBucket  = "follow-diverged"
	successorBucket = "follow-successor"
	gapBucket       = "follow-gap"
	gapKey          = "open"
	awaitedKey      = "source-awaited"
)

func sourceKey(source uint64) []byte { return binary.BigEndian.AppendUint64(nil, source) }

// CaughtUpCommand returns the command which records that the cluster has all changes that
// the source had at a time.
func CaughtUpCommand(source uint64, at time.Time) []byte {
	return LedgerCommand(at, []Op{
		{Bucket: followBucket, Key: sourceKey(source), Value: binary.BigEndian.AppendUint64(nil, uint64(at.UnixMilli()))},
		{Bucket: divergedBucket, Key: sourceKey(source)},
		{Bucket: gapBucket, Key: []byte(gapKey)},
	})
}

// OpenGapCommand returns the command which makes [Machine.Loading] true until the next
// [CaughtUpCommand]. It precedes a load of changes that the source has compacted, which passes
// through states that the source never had.
func OpenGapCommand() []byte {
	return LedgerCommand(time.Time{}, []Op{{Bucket: gapBucket, Key: []byte(gapKey), Value: []byte{1}}})
}

// AwaitSourceCommand returns the command which makes [Machine.AwaitsSource] true, or false again.
// The latter follows the [FollowCommand], so that the cluster is loading without an interruption.
func AwaitSourceCommand(awaits bool) []byte {
	op := Op{Bucket: gapBucket, Key: []byte(awaitedKey)}
	if awaits {
		op.Value = []byte{1}
	}
	return LedgerCommand(time.Time{}, []Op{op})
}

// AwaitsSource reports whether the cluster was founded to follow another one, and has not begun to.
// It may be called concurrently.
func (m *Machine) AwaitsSource() bool {
	c := m.cluster.Load()
	return c.loading && c.source == 0
}

// DivergedCommand returns the command which records that the source has lost changes, until
// the next [CaughtUpCommand].
func DivergedCommand(source uint64) []byte {
	return LedgerCommand(time.Time{}, []Op{{Bucket: divergedBucket, Key: sourceKey(source), Value: []byte{1}}})
}

// SourceDiverged reports whether a [DivergedCommand] is in effect.
func (m *Machine) SourceDiverged() (bool, error) {
	record, err := m.LedgerGet(time.Time{}, divergedBucket, sourceKey(m.Source()))
	return record != nil, err
}

// SuccessorCommand returns the command which records that the source has another cluster ID
// now, as after a recovery. [Machine.Source] stays the same.
func SuccessorCommand(source, successor uint64) []byte {
	return LedgerCommand(time.Time{}, []Op{{Bucket: successorBucket, Key: sourceKey(source), Value: sourceKey(successor)}})
}

// SourceSuccessor returns the ID of the last [SuccessorCommand], or zero.
func (m *Machine) SourceSuccessor() (uint64, error) {
	id, err := m.LedgerGet(time.Time{}, successorBucket, sourceKey(m.Source()))
	if len(id) != 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(id), nil
}

// FollowLag returns the age of the last [CaughtUpCommand]'s time. It is unknown without
// one, and unless the cluster follows another. A time in the future counts by its distance,
// so that a clock that was set back does not hide a follower that has stopped.
func (m *Machine) FollowLag(now time.Time) (lag time.Duration, known bool) {
	at, _ := m.LedgerGet(now, followBucket, sourceKey(m.Source())) // the store reports its own failure
	if len(at) != 8 {
		return 0, false
	}
	return now.Sub(time.UnixMilli(int64(binary.BigEndian.Uint64(at)))).Abs(), true
}

// Loading reports whether the cluster follows another one and has never had all of its
// changes, so that keys, users and roles may be missing. The end of the first snapshot does
// not settle that, because the snapshot may come from a member that lags or is empty; the
// first [CaughtUpCommand] does. It is true again after an [OpenGapCommand]. A take-over makes it false.
// It is also true while the cluster awaits its source.
//
// It costs one atomic load, and may be called concurrently.
func (m *Machine) Loading() bool { return m.cluster.Load().loading }

// loadingDiffers reports whether a committed batch with these changes has outdated [Machine.Loading].
func (m *Machine) loadingDiffers(changedBuckets map[string]bool) bool {
	if !changedBuckets[followBucket] && !changedBuckets[gapBucket] {
		return false
	}
	loading, err := readLoading(m.store, m.Source())
	return err != nil || loading != m.Loading() // the reload reports the error
}

func readLoading(s scanner, source uint64) (bool, error) {
	if source == 0 {
		return hasItem(s, gapBucket, []byte(awaitedKey))
	}
	caughtUp, err := hasItem(s, followBucket, sourceKey(source))
	if err != nil || !caughtUp {
		return true, err
	}
	return hasItem(s, gapBucket, []byte(gapKey))
}

func hasItem(s scanner, bucket string, key []byte) (found bool, err error) {
	err = s.Scan(tableLedger, ledgerKey(bucket, key), func(_, _ []byte) error {
		found = true
		return nil
	})
	return found, err
}
