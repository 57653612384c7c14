// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// TransferLeadership makes a voter the leader; 0 chooses one that can
// commit now. Any member may be asked. It returns nil when this member knows
// the new leader. No proposal is lost: earlier ones are completed first, and
// later ones wait for the next leader.
//
// ErrWrongMember: there is no such voter. ErrNoLeader: the leader did not
// change, or another member was elected.
func (n *Node) TransferLeadership(ctx context.Context, to uint64) error {
	if _, err := n.awaitLeader(ctx); err != nil {
		return err
	}
	var err error
	from := n.leader()
	term := n.raft.CurrentTerm()
	switch from {
	case 0:
		return fmt.Errorf("%w: one is being elected", ErrNoLeader)
	case n.config.Member:
		err = n.membership.transferHere(ctx, to)
	default:
		_, err = n.callLeader(ctx, callTransfer, storage.EncodeNumber(to))
	}
	if err != nil {
		return err
	}
	return n.membership.awaitSuccessor(ctx, term, from, to)
}

func (m *membership) handleTransfer(ctx context.Context, body []byte) ([]byte, error) {
	to, rest, ok := storage.CutUvarint(body)
	if !ok || len(rest) != 0 {
		return nil, storage.ErrMessage
	}
	return storage.EncodeNumber(0), m.transferHere(ctx, to)
}

func (m *membership) transferHere(ctx context.Context, to uint64) error {
	if err := m.beginChange(ctx); err != nil { // the successor could lack a change made now
		return err
	}
	defer m.endChange()
	if _, err := m.requireLeadership(ctx); err != nil {
		return err
	}
	if to == m.config.Member {
		return nil
	}
	return m.handOver(ctx, to)
}

// handOverChange transfers leadership so that the next leader can make a change
// that this one cannot: its own removal. It returns ErrNoLeader, which makes
// the caller repeat the change at that leader.
func (m *membership) handOverChange(ctx context.Context) error {
	if err := m.handOver(ctx, 0); err != nil {
		return err
	}
	return fmt.Errorf("%w: %s has transferred leadership", ErrNoLeader, m.id)
}

// handOver transfers leadership to a voter, or to the best one if to is 0.
//
// hraft's own transfer is not used. It hangs forever if the successor's disk
// does (hashicorp/raft #696), and until it returns hraft refuses all proposals,
// even in later leaderships. So the steps are made here, and each has a limit:
// the successor catches up; the proposal queue pauses and is drained, because an
// election loses the outcome of proposals in progress; the successor gets the
// last entry, and then the message to start an election.
func (m *membership) handOver(ctx context.Context, to uint64) error {
	l, _ := m.leadership.current()
	if l == nil || m.transport == nil {
		return fmt.Errorf("%w: %s has nobody to transfer leadership to", ErrNoLeader, m.id)
	}
	successor, err := m.successor(ctx, to)
	if err != nil {
		return err
	}
	if err := m.catchUp(ctx, successor.ID); err != nil { // proposals continue meanwhile
		return err
	}
	idle := m.queue.pause()
	defer func() {
		m.queue.resume()
		m.leadership.notify()
	}()
	select {
	case <-idle:
	case <-m.stopping:
		return m.stoppedError()
	case <-ctx.Done():
		return fmt.Errorf("%w: transfer: %w", ErrNoLeader, ctx.Err())
	}
	if err := m.catchUp(ctx, successor.ID); err != nil {
		return err
	}
	term := m.raft.CurrentTerm()
	if err := m.startElectionAt(ctx, l, successor); err != nil {
		return err
	}
	return m.awaitSuccessor(ctx, term, m.config.Member, 0)
}

// catchUp waits until the successor has this leader's last entry, but no longer
// than an election timeout.
func (m *membership) catchUp(ctx context.Context, successor hraft.ServerID) error {
	ctx, cancel := context.WithTimeout(ctx, m.config.ElectionTimeout)
	defer cancel()
	if err := m.transport.AwaitReplicated(ctx, m.raft.CurrentTerm(), m.raft.LastIndex(), 1, successor); err != nil {
		return fmt.Errorf("%w: transfer to %s: %w", ErrNoLeader, successor, err)
	}
	return nil
}

// startElectionAt makes the successor a candidate, and returns when this member
// has lost leadership l to it. If that takes longer than an election timeout, the
// transfer has failed.
func (m *membership) startElectionAt(ctx context.Context, l *leadership, successor hraft.Server) error {
	ctx, cancel := context.WithTimeout(ctx, m.config.ElectionTimeout)
	defer cancel()
	failed := make(chan error, 1)
	go func() { // nobody waits for it: it returns at the message's timeout, or when the network closes
		if err := m.transport.StartElection(successor.ID, successor.Address); err != nil {
			failed <- err
		}
	}()
	select {
	case <-l.lost:
		return nil
	case err := <-failed:
		return fmt.Errorf("%w: transfer to %s: %w", ErrNoLeader, successor.ID, err)
	case <-m.stopping:
		return m.stoppedError()
	case <-ctx.Done():
		return fmt.Errorf("%w: transfer to %s: it was not elected: %w", ErrNoLeader, successor.ID, ctx.Err())
	}
}

// successor returns the voter with the most entries among those that can commit now, or
// the wanted one if it can.
func (m *membership) successor(ctx context.Context, to uint64) (hraft.Server, error) {
	able, responding := m.ableVoters(ctx, 1, func(id hraft.ServerID) bool { return to == 0 || id == serverID(to) })
	if responding == 0 {
		return hraft.Server{}, fmt.Errorf("%w: no voter that could take over leadership responds", ErrWrongMember)
	}
	for _, id := range able {
		if s, listed := m.server(memberOf(id)); listed {
			return s, nil
		}
	}
	return hraft.Server{}, fmt.Errorf("%w: no voter that could take over leadership has caught up", ErrNoLeader)
}

// awaitSuccessor returns when this member knows another leader than from, which
// led in term, or when from was elected again.
func (m *membership) awaitSuccessor(ctx context.Context, term, from, want uint64) error {
	for {
		_, changed := m.leadership.current()
		now := m.raft.CurrentTerm() // read before the leader: a new term begins without one
		leader := m.leader()
		switch {
		case want != 0 && leader == want, want == 0 && leader != 0 && leader != from:
			return nil
		case leader != 0 && leader != from:
			return fmt.Errorf("%w: %s was elected, not %s", ErrNoLeader, serverID(leader), serverID(want))
		case leader == from && now > term:
			return fmt.Errorf("%w: %s was elected again", ErrNoLeader, serverID(from))
		}
		select {
		case <-changed:
		case <-m.stopping:
			return m.stoppedError()
		case <-ctx.Done():
			return fmt.Errorf("%w: transfer: %w", ErrNoLeader, ctx.Err())
		}
	}
}

// StepDown transfers leadership, as before a planned stop, if this member leads and
// another voter can take over. A failure is only logged, because the caller
// continues in any case.
func (n *Node) StepDown(ctx context.Context) {
	if l, _ := n.leadership.current(); n.config.Network == nil || n.failed() != nil || !l.isReady() || n.isSoleVoter() {
		return
	}
	err := n.membership.transferHere(ctx, 0)
	if err != nil && !errors.Is(err, ErrStopped) {
		n.config.Logger.Warn("raft: leadership not transferred", "err", err)
	}
}
