// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/pace"
	"github.com/cleatd/cleat/raft/internal/storage"
)

const (
	// MaxCommandBytes is the size of the largest command that a message can carry.
	MaxCommandBytes = 32 << 20
	// maxMessageBytes limits the entries in one message, unless a single entry
	// is larger. hraft limits their number only.
	maxMessageBytes = 4 << 20
	// StreamPool is the number of idle streams to a member that are kept.
	StreamPool = 3
)

// ErrUnreachable is the error of a Network whose request certainly did not arrive.
var ErrUnreachable = errors.New("raft: member not reached")

// Network is the part of raft.Network that carries streams.
type Network interface {
	Dial(ctx context.Context, member uint64, address string) (net.Conn, error)
	Accept() (net.Conn, error)
	Close() error
}

// Config has the dependencies of a [Transport]. Only MayVote may be nil.
type Config struct {
	Self    hraft.ServerID
	Network Network // closed with the transport
	Store   *storage.Store
	MayVote <-chan struct{} // closed once this member may take part in elections; nil: at once

	ElectionTimeout time.Duration
	LeaderTimeout   time.Duration // how long a silent leader keeps this member's vote
	CommitTimeout   time.Duration // hraft's
	UnappliedBytes  int64         // see backpressure.go

	Logger        *slog.Logger
	LibraryLogger hclog.Logger // for hraft

	// Raft returns nil until hraft, which needs the transport to start, has started.
	Raft func() *hraft.Raft
	// Resolve returns the address at which to dial a member of the configuration.
	Resolve func(hraft.ServerID, hraft.ServerAddress) string
	// LastApplied returns the last applied entry.
	LastApplied func() *storage.Position
	// AwaitApplied returns a channel that is closed once an entry is applied.
	AwaitApplied func(index uint64) <-chan struct{}
	// SendCheckpoint returns once the member has prepared the checkpoint.
	SendCheckpoint func(id hraft.ServerID, address string, term uint64, c *OutgoingCheckpoint) error
	// Fail stops the member, and Failed returns why it has stopped, or nil.
	Fail   func(error)
	Failed func() error
}

// Transport is hraft's transport. All methods may be called concurrently.
type Transport struct {
	*hraft.NetworkTransport
	config        Config
	streams       *streams
	timeout       time.Duration  // of a message without progress
	silence       time.Duration  // after which a follower gets a heartbeat
	inbox         chan hraft.RPC // messages of other members, for hraft
	logSlot       chan struct{}  // holds one: hraft handles a message that may change the log
	installing    atomic.Bool    // the holder of logSlot is in install
	work          sync.WaitGroup // receive, and the messages that it handles apart
	currentTerm   func() uint64  // 0 until hraft is started
	lastHeartbeat atomic.Int64   // when the transport last responded to one itself, in Unix nanoseconds
	reception     reception
	links         links
	uplink        *pace.Uplink

	unreachableMu sync.Mutex
	unreachable   map[hraft.ServerID]chan struct{} // closed when a message arrives again
	closed        chan struct{}                    // closed by Close
	closeOnce     sync.Once

	mutedMu sync.Mutex
	muted   chan struct{} // nil unless muted; closed by Unmute

	followersMu  sync.Mutex // protects what follows: see commit_broadcast.go
	followers    map[hraft.ServerID]*follower
	waitingCalls map[hraft.ServerID]int // calls of a follower that wait for a commit
	committed    storage.Position       // the newest entry that this member has seen committed as the leader
	replicated   chan struct{}          // if set, closed when a follower has accepted a message
	lastCommit   time.Time
	delaying     bool        // the last two commits were less than commitDelay apart
	flushTimer   *time.Timer // valid while flushPending
	flushPending bool
}

// New returns a transport that accepts streams until it is closed.
func New(c Config) *Transport {
	s := newStreams(c.Network, c.Self)
	t := &Transport{
		config:       c,
		streams:      s,
		uplink:       pace.NewUplink(c.ElectionTimeout),
		timeout:      messageTimeout(c.ElectionTimeout),
		silence:      time.Duration(silenceFactor * float64(c.CommitTimeout)),
		inbox:        make(chan hraft.RPC),
		logSlot:      make(chan struct{}, 1),
		unreachable:  map[hraft.ServerID]chan struct{}{},
		closed:       make(chan struct{}),
		followers:    map[hraft.ServerID]*follower{},
		waitingCalls: map[hraft.ServerID]int{},
	}
	t.currentTerm = func() uint64 {
		if r := t.config.Raft(); r != nil {
			return r.CurrentTerm()
		}
		return 0
	}
	s.serve = t.serveEntries // set before hraft's transport accepts streams
	t.NetworkTransport = hraft.NewNetworkTransportWithConfig(&hraft.NetworkTransportConfig{
		Stream: s, MaxPool: StreamPool, Timeout: t.timeout,
		// No pipelines: one group at a time is being committed, and hraft's
		// pipeline hangs forever, and replication with it, when another response
		// follows one that refuses entries.
		MaxRPCsInFlight: 1,
		Logger:          c.LibraryLogger, MsgpackUseNewTimeFormat: true,
	})
	t.TimeoutScale = 1 // in bytes: see TokenSize
	t.work.Go(t.receive)
	return t
}

// messageTimeout limits a message that makes no progress (progress.go). After a network
// failure it delays the first message on a stream that hangs.
func messageTimeout(electionTimeout time.Duration) time.Duration { return 10 * electionTimeout }

const (
	// unreachableTimeout limits how long entries wait for a heartbeat.
	unreachableTimeout = 5 * time.Minute
	// removalPoll is how often waiting entries check whether their member was removed. hraft
	// dials it as long as they wait, and a new cluster at its address would take that for a
	// sign of lost data.
	removalPoll = 250 * time.Millisecond
)

func (t *Transport) LocalAddr() hraft.ServerAddress { return hraft.ServerAddress(t.config.Self) }

func (t *Transport) EncodePeer(id hraft.ServerID, _ hraft.ServerAddress) []byte { return []byte(id) }

// target is the address that streams.Dial splits again. hraft's pool keeps
// streams by target, so a member that moved gets new ones.
func (t *Transport) target(id hraft.ServerID, address hraft.ServerAddress) hraft.ServerAddress {
	return targetAt(id, t.config.Resolve(id, address))
}

func targetAt(id hraft.ServerID, resolved string) hraft.ServerAddress {
	return hraft.ServerAddress(string(id) + "@" + resolved)
}

// ErrDeposed is the error of a message from an earlier term.
var ErrDeposed = errors.New("raft: the sender no longer leads in the term of its message")

// checkTerm refuses a finished message of an earlier term. hraft's goroutines for
// replication outlive their leadership, and read a message's entries and commit index
// one by one. If the next leader overwrites the log meanwhile, the message joins two
// logs, and its receiver would commit entries that no majority has. The term rises
// before the log changes, so a message that passes was read from one log.
func (t *Transport) checkTerm(term uint64) error {
	if t.currentTerm() != term {
		return ErrDeposed
	}
	return nil
}

// fromDeposedLeader reports whether a message has entries of a newer term than its own,
// as a version without checkTerm may send it. The receiver would store them without ever
// having known their term, and could not start again.
func fromDeposedLeader(args *hraft.AppendEntriesRequest) bool {
	_, term := lastEntry(args)
	return term > args.Term
}

func (t *Transport) AppendEntries(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	if isHeartbeat(args) {
		return t.sendHeartbeat(id, a, args, resp)
	}
	err := t.sendEntries(id, a, args, resp)
	switch {
	case errors.Is(err, ErrDeposed): // says nothing about the member
	case err != nil:
		t.noteReplicated(id, a, args, false)
		t.awaitReachable(id)
	default:
		t.noteReachable(id, nil) // no heartbeat follows while other messages arrive
		t.noteReplicated(id, a, args, resp.Success)
	}
	return err
}

// Mute delays all messages to other members until Unmute.
func (t *Transport) Mute() {
	t.mutedMu.Lock()
	defer t.mutedMu.Unlock()
	if t.muted == nil {
		t.muted = make(chan struct{})
	}
}

// Unmute releases the delayed messages.
func (t *Transport) Unmute() {
	t.mutedMu.Lock()
	defer t.mutedMu.Unlock()
	if t.muted != nil {
		close(t.muted)
		t.muted = nil
	}
}

func (t *Transport) awaitUnmuted() {
	t.mutedMu.Lock()
	muted := t.muted
	t.mutedMu.Unlock()
	if muted == nil {
		return
	}
	select {
	case <-muted:
	case <-t.closed:
	}
}

// noteReachable records that a member has responded, or why a heartbeat did not reach it.
func (t *Transport) noteReachable(id hraft.ServerID, cause error) {
	t.unreachableMu.Lock()
	defer t.unreachableMu.Unlock()
	reachable, known := t.unreachable[id]
	switch {
	case cause == nil && known:
		close(reachable)
		delete(t.unreachable, id)
		t.config.Logger.Info("member responds again", "member", string(id))
	case cause != nil && !known:
		t.unreachable[id] = make(chan struct{})
		select {
		case <-t.closed: // this member is stopping
		default:
			t.config.Logger.Warn("member does not respond", "member", string(id), "cause", cause)
		}
	}
}

// IsUnreachable reports whether a member has not responded since a heartbeat failed.
func (t *Transport) IsUnreachable(s hraft.Server) bool {
	t.unreachableMu.Lock()
	defer t.unreachableMu.Unlock()
	_, known := t.unreachable[s.ID]
	return known
}

func (t *Transport) awaitReachable(id hraft.ServerID) {
	t.unreachableMu.Lock()
	reachable, known := t.unreachable[id]
	t.unreachableMu.Unlock()
	if !known {
		return
	}
	timeout := time.NewTimer(unreachableTimeout)
	defer timeout.Stop()
	poll := time.NewTicker(removalPoll)
	defer poll.Stop()
	for !t.isRemoved(id) {
		select {
		case <-reachable:
			return
		case <-t.closed:
			return
		case <-timeout.C:
			return
		case <-poll.C:
		}
	}
}

// isRemoved reports whether the latest configuration lacks a member. hraft then only makes a
// last attempt to reach it.
func (t *Transport) isRemoved(id hraft.ServerID) bool {
	r := t.config.Raft()
	if r == nil {
		return false
	}
	return !slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s hraft.Server) bool {
		return s.ID == id
	})
}

func (t *Transport) RequestVote(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.RequestVoteRequest, resp *hraft.RequestVoteResponse) error {
	if err := t.awaitMayCampaign(); err != nil {
		return err
	}
	return retryBroken(func() error { return t.NetworkTransport.RequestVote(id, t.target(id, a), args, resp) })
}

func (t *Transport) RequestPreVote(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.RequestPreVoteRequest, resp *hraft.RequestPreVoteResponse) error {
	if err := t.awaitMayCampaign(); err != nil {
		return err
	}
	return retryBroken(func() error { return t.NetworkTransport.RequestPreVote(id, t.target(id, a), args, resp) })
}

func (t *Transport) InstallSnapshot(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.InstallSnapshotRequest, resp *hraft.InstallSnapshotResponse, data io.Reader) error {
	c, ok := data.(*OutgoingCheckpoint)
	if !ok { // this member is installing a checkpoint itself
		return ErrNothingApplied
	}
	if err := t.checkTerm(args.Term); err != nil {
		return err
	}
	term, err := t.showHistory(t.target(id, a), args)
	if term > args.Term {
		resp.Term = term // hraft steps down; a member checks no history of an earlier term
		return nil
	}
	if err = errors.Join(c.missing, err); err == nil {
		err = t.config.SendCheckpoint(id, t.config.Resolve(id, a), args.Term, c)
	}
	if err == nil {
		err = t.retryLate(id, args.Term, c, func() error {
			c.Reset(make([]byte, TokenSize)) // each attempt reads it
			return t.NetworkTransport.InstallSnapshot(id, t.target(id, a), args, resp, c)
		})
	}
	t.endCheckpoint(id, args.Term, err == nil && resp.Success)
	if err != nil {
		err = errors.Join(err, c.Close()) // an unreachable member gets a newer one later
		t.awaitReachable(id)
	}
	return err
}

// StartElection makes a follower start an election at once. Others vote for it
// although they have a leader.
func (t *Transport) StartElection(id hraft.ServerID, a hraft.ServerAddress) error {
	request := hraft.TimeoutNowRequest{RPCHeader: t.Header()}
	return retryBroken(func() error {
		return t.NetworkTransport.TimeoutNow(id, t.target(id, a), &request, new(hraft.TimeoutNowResponse))
	})
}

// SetHeartbeatHandler keeps heartbeats off hraft's fast path.
func (t *Transport) SetHeartbeatHandler(func(hraft.RPC)) {}

// Close closes all streams, so that nothing in hraft waits for another member.
func (t *Transport) Close() error {
	t.closeOnce.Do(func() {
		close(t.closed)
		t.followersMu.Lock()
		defer t.followersMu.Unlock()
		clear(t.followers)
	})
	err := t.NetworkTransport.Close()
	t.work.Wait()
	return err
}
