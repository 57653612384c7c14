// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"time"

	hraft "github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/internal/transport"
	"github.com/cleatd/cleat/raft/logstore"
)

const (
	defaultElectionTimeout = 500 * time.Millisecond
	defaultSnapshotBytes   = 32 << 20
	defaultTrailingBytes   = 256 << 20
	defaultUnappliedBytes  = 4 << 20

	// maxGroupBytes closes a group of commands, maxCommandBytes limits a single
	// command. hraft limits messages by entries, not bytes: maxAppendEntries
	// full groups stay below 64 MiB, and so does one entry, which is the
	// largest record that raft-wal takes.
	maxGroupBytes    = 1 << 20
	maxCommandBytes  = transport.MaxCommandBytes
	maxAppendEntries = 48

	// commitFraction says how often hraft sends the commit index when no entries
	// follow, as a part, 1/7, of the election timeout. The commit broadcast has
	// sent it already, unless that message was lost. An idle leader spends most of
	// its time on these messages, which also tell followers that it is alive.
	commitFraction = 7
)

// Config configures a [Node].
type Config struct {
	Dir      string // used by raft alone; made if missing
	Member   uint64 // this member's id, never zero
	LogStore string // "wal" (also when empty) or "boltdb"
	// Disk is the file system with Dir; nil means the operating system's. With
	// another one LogStore must be "wal".
	Disk logstore.Disk
	// SegmentBytes is the size of a segment of the "wal"; raft-wal's default if
	// zero, and less on a small disk.
	SegmentBytes int

	// ReplyBytes limits the results in a response to another member; 60 MiB if zero.
	// The network refuses responses above 64 MiB.
	ReplyBytes int

	// Bootstrap makes a new cluster of this member alone if Dir is empty.
	Bootstrap bool
	// Salvage makes Open apply as much of the log as the machine can, and return a
	// node that refuses all requests with ErrSalvaging. If the cluster has other
	// members, the directory may need a Recover afterwards. Network must be nil.
	Salvage bool

	// Network connects to the other members. Without one the member stays alone
	// forever; with one it may be alone until another is added.
	Network Network
	// Address is where other members reach this one; required with a Network.
	// If the cluster knows another address, the member announces this one.
	Address string

	// HandleRequest serves [Node.Request] of this and other members. The
	// network has authenticated from, which may be a member that this one's
	// configuration does not contain, or not yet. It may be called
	// concurrently.
	HandleRequest func(ctx context.Context, from uint64, request []byte) ([]byte, error)
	// Removed is called once, on a goroutine of its own, when this member applies
	// its own removal. It may never do so, even if it is running: the leader stops
	// replicating to it before the removal is committed. Shutdown waits until it returns.
	Removed func()
	// MayVote is closed once this member may vote and be elected; nil: at once.
	// Until then it only receives entries.
	MayVote <-chan struct{}
	// CaughtUp is set for a member that has joined an existing cluster. It reports whether
	// the machine has applied this member's admission, and then must stay true. It may be
	// called concurrently, and must not block. See Status.CatchingUp.
	CaughtUp func() bool

	// DigestAt returns a hash of all commands up to an applied entry, which members
	// compare (digest.go); zero if the machine keeps none there. It returns false if
	// it no longer knows that entry. It may be called concurrently; nil: always zero.
	DigestAt func(index uint64) (digest uint32, ok bool)

	// ElectionTimeout is how long a follower waits for a silent leader before
	// it starts an election; 500 ms if zero. It is elected if a majority has
	// not heard from the leader for as long.
	ElectionTimeout time.Duration
	// SnapshotBytes is how much log is written between two snapshots, each of
	// which makes the state durable and truncates the log; 32 MiB if zero, and
	// less on a small disk. It limits how much is applied again at start.
	SnapshotBytes int64
	// TrailingBytes is how much log is kept before a snapshot, for members that
	// are a little behind; 256 MiB if zero. One that lacks more gets a
	// checkpoint. Less is kept when the disk fills, see [Space].
	TrailingBytes int64
	// UnappliedBytes is how many bytes of committed entries may wait to be applied before
	// this member holds back its leader; 4 MiB if zero. Twice as many and one message may
	// be in memory.
	UnappliedBytes int64

	Logger     *slog.Logger          // required
	Registerer prometheus.Registerer // nil: no metrics

	// Fatal is called once, on a goroutine of its own, with the reason why this
	// member cannot continue: a write of the log, the vote or a snapshot
	// failed, or the machine did. The member acknowledges nothing any more.
	// Fatal may call Shutdown.
	Fatal func(error)

	// WrapStores lets a simulation observe the log and the vote. Open calls it once
	// they are checked, and uses its results in their place. It may be nil.
	WrapStores func(logstore.Store, logstore.StableStore) (logstore.Store, logstore.StableStore)

	faults faults
}

// faults replace what lies between the node and its disk or network in tests.
type faults struct {
	log           func(logstore.Store) logstore.Store
	soleVoter     func() bool   // in place of core.isSoleVoter
	commitTimeout time.Duration // in place of the constant
	leaderTimeout time.Duration // in place of ElectionTimeout, for vote requests
	transport     func(*transport.Config)
}

func (c *Config) complete() error {
	c.LogStore = cmp.Or(c.LogStore, logstore.WAL)
	if c.Disk == nil {
		c.Disk = new(logstore.OS)
		c.fitDisk()
	}
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, defaultElectionTimeout)
	c.SnapshotBytes = cmp.Or(c.SnapshotBytes, defaultSnapshotBytes)
	c.TrailingBytes = cmp.Or(c.TrailingBytes, defaultTrailingBytes)
	c.ReplyBytes = cmp.Or(c.ReplyBytes, maxProposeResponse)
	if c.Fatal == nil {
		c.Fatal = func(error) {}
	}
	if c.DigestAt == nil {
		c.DigestAt = func(uint64) (uint32, bool) { return 0, true }
	}
	if c.Removed == nil {
		c.Removed = func() {}
	}
	switch {
	case c.Dir == "":
		return fmt.Errorf("raft: Config.Dir is empty")
	case c.Member == 0:
		return fmt.Errorf("raft: Config.Member is zero")
	case c.LogStore != logstore.WAL && c.LogStore != logstore.BoltDB:
		return fmt.Errorf("raft: Config.LogStore is %q, want %q or %q", c.LogStore, logstore.WAL, logstore.BoltDB)
	case c.ElectionTimeout < 10*time.Millisecond:
		return fmt.Errorf("raft: Config.ElectionTimeout is %s, want at least 10ms", c.ElectionTimeout)
	case c.SnapshotBytes < 0:
		return fmt.Errorf("raft: Config.SnapshotBytes is %d, want at least 0", c.SnapshotBytes)
	case c.TrailingBytes < 0:
		return fmt.Errorf("raft: Config.TrailingBytes is %d, want at least 0", c.TrailingBytes)
	case c.Network != nil && c.Address == "":
		return fmt.Errorf("raft: Config.Address is empty")
	case c.Logger == nil:
		return fmt.Errorf("raft: Config.Logger is nil")
	}
	return nil
}

func (c *Config) storageConfig() storage.Config {
	return storage.Config{
		Dir:           c.Dir,
		Member:        c.Member,
		LogStore:      c.LogStore,
		Disk:          c.Disk,
		SegmentBytes:  c.SegmentBytes,
		Bootstrap:     c.Bootstrap,
		Logger:        c.Logger,
		LibraryLogger: newHclog(c.Logger),
		WrapLog:       c.faults.log,
	}
}

// hraftConfig is the configuration until the first election: the timeouts are 1
// ms longer than wanted, because hraft starts an election at once when they are
// shortened (see Node.electSoleVoter).
func (c *Config) hraftConfig() *hraft.Config {
	h := hraft.DefaultConfig()
	h.LocalID = serverID(c.Member)
	h.HeartbeatTimeout = c.ElectionTimeout + time.Millisecond
	h.ElectionTimeout = c.ElectionTimeout + time.Millisecond
	h.LeaderLeaseTimeout = c.ElectionTimeout
	h.CommitTimeout = cmp.Or(c.faults.commitTimeout, c.ElectionTimeout/commitFraction)
	h.MaxAppendEntries = maxAppendEntries
	h.ShutdownOnRemove = false
	h.NoLegacyTelemetry = true
	// Snapshots depend on bytes, not on entries: hraft's own trigger is off.
	h.SnapshotThreshold = math.MaxUint64
	h.SnapshotInterval = 100 * 365 * 24 * time.Hour
	h.Logger = newHclog(c.Logger)
	return h
}

// serverID is a member's id in hraft, and the address of one without a network.
func serverID(member uint64) hraft.ServerID {
	return hraft.ServerID(hexid.Padded(member))
}
