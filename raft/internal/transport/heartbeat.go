// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"net"
	"time"

	hraft "github.com/hashicorp/raft"
)

// How a follower responds to heartbeats while its disk is slow.
//
// hraft's main loop writes entries and responds to heartbeats, one after the other.
// With followers whose writes take as long as the election timeout, the leader
// would lose its lease, and terms would rise indefinitely. So when the main loop
// is busy, the transport responds to a heartbeat itself. It changes nothing in hraft,
// and says only what hraft would say: this member still follows that leader in
// that term.

// heartbeatWaitFraction: a heartbeat waits for hraft up to this part, 1/10, of
// the election timeout.
const heartbeatWaitFraction = 10

// isHeartbeat reports whether a message only tells that the leader is alive.
func isHeartbeat(a *hraft.AppendEntriesRequest) bool {
	return a.PrevLogEntry == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

func (t *Transport) sendHeartbeat(
	id hraft.ServerID,
	at hraft.ServerAddress,
	args *hraft.AppendEntriesRequest,
	resp *hraft.AppendEntriesResponse,
) error {
	t.awaitSilence(id, args.Term)
	took, err := t.heartbeat(id, t.target(id, at), args, resp)
	t.window(id, args.Term).Observe(took, err)
	return err
}

// heartbeat sends one at once, and returns its round trip.
func (t *Transport) heartbeat(
	id hraft.ServerID,
	target hraft.ServerAddress,
	args *hraft.AppendEntriesRequest,
	resp *hraft.AppendEntriesResponse,
) (time.Duration, error) {
	t.awaitUnmuted()
	took, err := t.timeExchange(target, args, resp, "")
	if errors.Is(err, ErrDeposed) { // says nothing about the member
		return 0, err
	}
	t.noteReachable(id, err)
	switch {
	case err != nil:
		return 0, err
	case resp.Term > args.Term:
		return took, ErrDeposed // hraft would ignore the term, and take the response for support
	case resp.NoRetryBackoff:
		t.noteBusy(id, args.Term)
	}
	return took, nil
}

// silenceFactor: a leader sends heartbeats to a follower from which hraft had no
// other response for so many CommitTimeouts. hraft sends the commit index after one to
// two of them, so an idle leader sends hardly any heartbeats.
const silenceFactor = 2.1

// awaitSilence delays a heartbeat while the follower accepts other messages of
// this leadership. They tell both sides the same, and an idle cluster would
// otherwise exchange twice as many.
func (t *Transport) awaitSilence(id hraft.ServerID, term uint64) {
	t.followersMu.Lock()
	f := t.followers[id]
	if f == nil || f.header.Term != term {
		t.followersMu.Unlock()
		return
	}
	due := time.NewTimer(time.Until(f.accepted.Add(t.silence)))
	f.heartbeatDue = due
	t.followersMu.Unlock()
	defer due.Stop()
	select {
	case <-due.C:
	case <-t.closed:
	}
}

// handleHeartbeat does not wait for a busy hraft.
func (t *Transport) handleHeartbeat(
	request *hraft.AppendEntriesRequest, responses chan hraft.RPCResponse,
) (*hraft.AppendEntriesResponse, error) {
	busy := time.NewTimer(t.config.LeaderTimeout / heartbeatWaitFraction)
	defer busy.Stop()
	for {
		select {
		case t.inbox <- hraft.RPC{Command: request, RespChan: responses}:
			return awaitResponse[hraft.AppendEntriesResponse](t, responses)
		case <-busy.C:
			if response := t.respondToHeartbeat(request); response != nil {
				return response, nil
			}
		case <-t.closed:
			return nil, net.ErrClosed
		}
	}
}

// respondToHeartbeat returns nil if hraft must respond, because the sender is not the
// leader that this member follows. A vote is sent only after the term has
// changed, so no leader is confirmed after this member has voted for another.
func (t *Transport) respondToHeartbeat(request *hraft.AppendEntriesRequest) *hraft.AppendEntriesResponse {
	follower := t.config.Raft()
	if follower == nil || follower.State() != hraft.Follower {
		return nil
	}
	_, leader := follower.LeaderWithID()
	if leader != hraft.ServerID(request.ID) || follower.CurrentTerm() != request.Term {
		return nil
	}
	t.lastHeartbeat.Store(time.Now().UnixNano())
	return &hraft.AppendEntriesResponse{
		RPCHeader: t.Header(), Term: request.Term, LastLog: follower.LastIndex(), Success: true,
	}
}

func (t *Transport) leaderSilence(follower *hraft.Raft) time.Duration {
	return min(time.Since(follower.LastContact()), time.Since(time.Unix(0, t.lastHeartbeat.Load())))
}

// Header returns the header of this member's messages.
func (t *Transport) Header() hraft.RPCHeader {
	self := []byte(t.config.Self)
	return hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: self, Addr: self}
}
