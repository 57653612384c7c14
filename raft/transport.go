// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"errors"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
)

const (
	// maxMessageBytes limits the entries in one message, unless a single entry
	// is larger. hraft limits their number only.
	maxMessageBytes = 8 << 20
	// streamPool is the number of idle streams to a member that are kept.
	streamPool = 3
)

// openTransport returns hraft's transport. A member without a network gets
// hraft's own for one process, which carries nothing; its address is its id.
func (n *Node) openTransport(entries *guardedLog) hraft.Transport {
	c := &n.config
	if c.Network == nil {
		_, t := hraft.NewInmemTransport(hraft.ServerAddress(n.id))
		return t
	}
	s := newStreams(c.Network, n.id)
	t := &transport{
		self:           n.id,
		streams:        s,
		timeout:        messageTimeout(c.ElectionTimeout),
		leaderTimeout:  cmp.Or(c.faults.leaderTimeout, c.ElectionTimeout),
		silence:        time.Duration(silenceFactor * float64(c.ElectionTimeout/commitFraction)),
		inbox:          make(chan hraft.RPC),
		entries:        entries,
		logSlot:        make(chan struct{}, 1),
		mayVote:        c.MayVote,
		addresses:      &n.addresses,
		sendCheckpoint: n.sendCheckpoint,
		firstUnsynced:  n.log.firstUnsynced,
		log:            c.Logger,
		fail:           n.fail,
		failed:         n.failed,
		lastApplied:    &n.applier.lastApplied,
		unreachable:    map[hraft.ServerID]chan struct{}{},
		closed:         make(chan struct{}),
		followers:      map[hraft.ServerID]*follower{},
		waitingCalls:   map[hraft.ServerID]int{},
	}
	t.currentTerm = func() uint64 {
		if r := t.raft.Load(); r != nil {
			return r.CurrentTerm()
		}
		return 0
	}
	s.serve = t.serveEntries // set before hraft's transport accepts streams
	t.NetworkTransport = hraft.NewNetworkTransportWithConfig(&hraft.NetworkTransportConfig{
		Stream: s, MaxPool: streamPool, Timeout: t.timeout,
		// No pipelines: one group at a time is being committed, and hraft's
		// pipeline hangs forever, and replication with it, when another reply
		// follows one that refuses entries.
		MaxRPCsInFlight: 1,
		Logger:          newHclog(c.Logger), MsgpackUseNewTimeFormat: true,
	})
	t.TimeoutScale = 1 // in bytes: see tokenSize
	t.work.Go(t.receive)
	n.transport = t
	return t
}

// messageTimeout limits one message. A full message must reach a slow disk
// within it. After a network failure it also delays the first message on a
// stream that hangs.
func messageTimeout(electionTimeout time.Duration) time.Duration { return 10 * electionTimeout }

// transport is hraft's network transport, with these differences:
//
//   - hraft sees a member's id as its address. It compares addresses to find
//     out whether it has voted for a candidate already, so two members that
//     exchange their addresses during a term could both get its vote.
//   - A message does not contain a commit index above its last entry. hraft
//     reads the index after it has chosen the entries, and the receiver would
//     commit whatever else is in its log.
//   - Nor does it contain one above the last entry that this member has fsynced
//     (log_unsynced.go).
//   - Entries for an unreachable member wait until a heartbeat arrives there.
//     hraft's backoff would leave a member that was away for 30 s without
//     entries for 10 s more.
//   - Heartbeats go through hraft's main loop. On its fast path a heartbeat
//     that is delayed between two checks can set the term back after an
//     election, and committed entries of that term could be lost. While the main
//     loop is busy, the transport answers them (heartbeat.go).
//   - A heartbeat fails at a member of a later term. hraft learns terms only from
//     replication, which may be stuck in a checkpoint, and would keep leading.
//   - Followers get the commit index without waiting for the next entries
//     (commit_broadcast.go).
//   - Entries have their own streams and encoding (append_entries.go).
//   - A follower votes for another candidate as soon as its leader was silent
//     for the election timeout (acceptVoteRequest).
//   - A message that fails because its stream was broken is sent again
//     (streams.go).
//   - A checkpoint is sent before the message to install it
//     (checkpoint_send.go).
//   - Messages are matched against the snapshot, too (snapshot_match.go).
//   - A message that contradicts the applied entries stops the member (divergence.go).
//   - Nothing is sent while a log write hangs (slow_disk.go).
//   - A deposed leader sends nothing once it knows a later term (checkTerm).
//   - Votes wait until this member may take part in elections (awaitMayVote).
//
// It delays, drops, repeats and shortens hraft's messages, which raft tolerates.
// It derives no commit index from its own records.
type transport struct {
	*hraft.NetworkTransport
	self           hraft.ServerID
	streams        *streams
	timeout        time.Duration // of one message
	leaderTimeout  time.Duration // how long a silent leader keeps this member's vote
	silence        time.Duration // after which a follower gets a heartbeat
	raft           atomic.Pointer[hraft.Raft]
	inbox          chan hraft.RPC  // messages of other members, for hraft
	entries        *guardedLog     // hraft's log
	logSlot        chan struct{}   // holds one: hraft handles a message that may change the log
	work           sync.WaitGroup  // receive, and the messages that it handles apart
	mayVote        <-chan struct{} // Config.MayVote
	addresses      *announcedAddresses
	log            *slog.Logger
	fail           func(error)
	failed         func() error
	lastApplied    *atomic.Pointer[position]
	sendCheckpoint func(id hraft.ServerID, address string, c *outgoingCheckpoint) error
	firstUnsynced  func() uint64 // raftLog.firstUnsynced
	currentTerm    func() uint64 // 0 until hraft is started
	lastHeartbeat  atomic.Int64  // when the transport answered one itself, in Unix nanoseconds

	unreachableMu sync.Mutex
	unreachable   map[hraft.ServerID]chan struct{} // closed when a message arrives again
	closed        chan struct{}                    // closed by Close
	closeOnce     sync.Once

	mutedMu sync.Mutex
	muted   chan struct{} // nil unless muted; closed by unmute

	followersMu  sync.Mutex // protects what follows: see commit_broadcast.go
	followers    map[hraft.ServerID]*follower
	waitingCalls map[hraft.ServerID]int // calls of a follower that wait for a commit
	committed    position               // the newest entry that this member has seen committed as the leader
	replicated   chan struct{}          // if set, closed when a follower has accepted a message
	lastCommit   time.Time
	delaying     bool        // the last two commits were less than commitDelay apart
	flushTimer   *time.Timer // valid while flushPending
	flushPending bool
}

// unreachableTimeout limits how long entries wait for a heartbeat. hraft sends
// heartbeats to a removed member, too, as long as entries for it wait.
const unreachableTimeout = 5 * time.Minute

func (t *transport) LocalAddr() hraft.ServerAddress { return hraft.ServerAddress(t.self) }

func (t *transport) EncodePeer(id hraft.ServerID, _ hraft.ServerAddress) []byte { return []byte(id) }

// target is the address that streams.Dial splits again. hraft's pool keeps
// streams by target, so a member that moved gets new ones.
func (t *transport) target(id hraft.ServerID, address hraft.ServerAddress) hraft.ServerAddress {
	return hraft.ServerAddress(string(id) + "@" + t.addresses.resolve(id, address))
}

var errDeposed = errors.New("raft: the sender no longer leads in the term of its message")

// checkTerm refuses a finished message of an earlier term. hraft's goroutines for
// replication outlive their leadership, and read a message's entries and commit index
// one by one. If the next leader overwrites the log meanwhile, the message joins two
// logs, and its receiver would commit entries that no majority has. The term rises
// before the log changes, so a message that passes was read from one log.
func (t *transport) checkTerm(term uint64) error {
	if t.currentTerm() != term {
		return errDeposed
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

func (t *transport) AppendEntries(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	trimRequest(args, t.firstUnsynced())
	if isHeartbeat(args) {
		t.awaitSilence(id, args.Term)
	}
	t.awaitUnmuted()
	err := t.exchange(t.target(id, a), args, resp, func() { t.noteSent(id, args) })
	switch {
	case errors.Is(err, errDeposed): // says nothing about the member
	case isHeartbeat(args):
		t.noteReachable(id, err)
		if err == nil && resp.Term > args.Term {
			return errDeposed // hraft would ignore the term, and take the response for support
		}
	case err != nil:
		t.noteReplicated(id, a, args, false)
		t.awaitReachable(id)
	default:
		t.noteReachable(id, nil) // no heartbeat follows while other messages arrive
		t.noteReplicated(id, a, args, resp.Success)
	}
	return err
}

// mute delays all messages to other members until unmute.
func (t *transport) mute() {
	t.mutedMu.Lock()
	defer t.mutedMu.Unlock()
	if t.muted == nil {
		t.muted = make(chan struct{})
	}
}

func (t *transport) unmute() {
	t.mutedMu.Lock()
	defer t.mutedMu.Unlock()
	if t.muted != nil {
		close(t.muted)
		t.muted = nil
	}
}

func (t *transport) awaitUnmuted() {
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

// noteReachable notes that a member has answered, or why a heartbeat did not reach it.
func (t *transport) noteReachable(id hraft.ServerID, cause error) {
	t.unreachableMu.Lock()
	defer t.unreachableMu.Unlock()
	reachable, known := t.unreachable[id]
	switch {
	case cause == nil && known:
		close(reachable)
		delete(t.unreachable, id)
		t.log.Info("member answers again", "member", string(id))
	case cause != nil && !known:
		t.unreachable[id] = make(chan struct{})
		select {
		case <-t.closed: // this member is stopping
		default:
			t.log.Warn("member does not answer", "member", string(id), "cause", cause)
		}
	}
}

// isUnreachable reports whether a member has not responded since a heartbeat failed.
func (t *transport) isUnreachable(s hraft.Server) bool {
	t.unreachableMu.Lock()
	defer t.unreachableMu.Unlock()
	_, known := t.unreachable[s.ID]
	return known
}

// awaitReachable waits until a member answers again.
func (t *transport) awaitReachable(id hraft.ServerID) {
	t.unreachableMu.Lock()
	reachable, known := t.unreachable[id]
	t.unreachableMu.Unlock()
	if !known {
		return
	}
	timeout := time.NewTimer(unreachableTimeout)
	defer timeout.Stop()
	select {
	case <-reachable:
	case <-t.closed:
	case <-timeout.C:
	}
}

func (t *transport) RequestVote(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.RequestVoteRequest, resp *hraft.RequestVoteResponse) error {
	if err := t.awaitMayVote(); err != nil {
		return err
	}
	return retryBroken(func() error { return t.NetworkTransport.RequestVote(id, t.target(id, a), args, resp) })
}

func (t *transport) RequestPreVote(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.RequestPreVoteRequest, resp *hraft.RequestPreVoteResponse) error {
	if err := t.awaitMayVote(); err != nil {
		return err
	}
	return retryBroken(func() error { return t.NetworkTransport.RequestPreVote(id, t.target(id, a), args, resp) })
}

func (t *transport) InstallSnapshot(id hraft.ServerID, a hraft.ServerAddress,
	args *hraft.InstallSnapshotRequest, resp *hraft.InstallSnapshotResponse, data io.Reader) error {
	c, ok := data.(*outgoingCheckpoint)
	if !ok { // this member is installing a checkpoint itself
		return errNothingApplied
	}
	if err := t.checkTerm(args.Term); err != nil {
		return err
	}
	err := t.sendCheckpoint(id, t.addresses.resolve(id, a), c)
	if err == nil {
		err = retryBroken(func() error {
			c.Reset(make([]byte, tokenSize)) // each attempt reads it
			return t.NetworkTransport.InstallSnapshot(id, t.target(id, a), args, resp, c)
		})
	}
	if err != nil {
		err = errors.Join(err, c.Close()) // an unreachable member gets a newer one later
		t.showHistory(t.target(id, a), args)
		t.awaitReachable(id)
	}
	return err
}

// startElection makes a follower start an election at once. Others vote for it
// although they have a leader.
func (t *transport) startElection(id hraft.ServerID, a hraft.ServerAddress) error {
	request := hraft.TimeoutNowRequest{RPCHeader: t.header()}
	return retryBroken(func() error {
		return t.NetworkTransport.TimeoutNow(id, t.target(id, a), &request, new(hraft.TimeoutNowResponse))
	})
}

// SetHeartbeatHandler keeps heartbeats off hraft's fast path.
func (t *transport) SetHeartbeatHandler(func(hraft.RPC)) {}

// Close closes all streams, so that nothing in hraft waits for another member.
func (t *transport) Close() error {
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

// trimRequest limits a message to maxMessageBytes, and its commit index to its
// last entry and to what this member has fsynced. hraft continues after the
// last entry that it finds in args.
func trimRequest(args *hraft.AppendEntriesRequest, firstUnsynced uint64) {
	bytes := 0
	for i, entry := range args.Entries {
		bytes += len(entry.Data)
		if i > 0 && bytes > maxMessageBytes {
			args.Entries = args.Entries[:i]
			break
		}
	}
	args.LeaderCommitIndex = min(args.LeaderCommitIndex, args.PrevLogEntry+uint64(len(args.Entries)), firstUnsynced-1)
}

// acceptVoteRequest makes hraft consider a candidate that it would reject
// because it has a leader, if that was silent for the election timeout. hraft
// trusts its leader until a timer of its own expires, after one to two election
// timeouts, and often until a second one does. When one of three members died,
// both others had to wait for theirs: without this, writes stopped for 1.16 s
// in the median. All other conditions for a vote stay as they are, and a
// follower that hears its leader still rejects candidates.
//
// A candidate may have a leader, too: during a transfer it accepts entries and
// remains a candidate. No timer of hraft ever makes it forget that leader.
func (t *transport) acceptVoteRequest(rpc hraft.RPC) {
	voter := t.raft.Load()
	if voter == nil {
		return
	}
	acceptUnknownCandidate(voter, rpc)
	if voter.State() == hraft.Leader {
		return
	}
	leader, _ := voter.LeaderWithID()
	if leader == "" || t.leaderSilence(voter) < t.leaderTimeout {
		return
	}
	switch request := rpc.Command.(type) {
	case *hraft.RequestPreVoteRequest:
		request.Addr = []byte(leader) // hraft uses the address only to compare it with its leader's
	case *hraft.RequestVoteRequest:
		request.LeadershipTransfer = true
	}
}

// acceptUnknownCandidate makes hraft consider a candidate that is not a voter
// in this member's configuration. hraft rejects those, although raft does not:
// when a leader died right after it had promoted a third member, the second
// lacked that entry, and could neither be elected nor vote for the third, so
// that nobody led until the first was back. A candidate is a voter by its own
// log. hraft still compares the logs, and that of a removed member is shorter
// than those of the majority that removed it.
func acceptUnknownCandidate(voter *hraft.Raft, rpc hraft.RPC) {
	switch request := rpc.Command.(type) {
	case *hraft.RequestPreVoteRequest:
		if known, other := knownVoter(voter, request.ID); !known {
			request.ID = []byte(other) // hraft uses the id for this check only
		}
	case *hraft.RequestVoteRequest:
		if known, _ := knownVoter(voter, request.ID); !known {
			request.ID = nil // hraft skips the check then
		}
	}
}

// knownVoter says whether this member's configuration has a voter with the id,
// and otherwise returns another voter.
func knownVoter(member *hraft.Raft, id []byte) (known bool, other hraft.ServerID) {
	for _, s := range member.GetConfiguration().Configuration().Servers {
		if s.Suffrage != hraft.Voter {
			continue
		}
		if other = s.ID; string(id) == string(other) {
			return true, other
		}
	}
	return false, other
}
