// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// promoteLag is how many entries a learner may lack when its promotion begins.
const promoteLag = 1000

// changeKind is a kind of configuration change. The leader makes one at a time.
type changeKind uint64

const (
	addLearner changeKind = iota + 1
	promote
	remove
	setAddress
	displace // addresses.go
)

// AddLearner adds a member without a vote. It need not run yet. ErrWrongMember:
// a member has this id already, or has this address and the new one is not
// reachable there.
//
// This and the following changes may be made at any member, which passes them
// to the leader. They wait for a leader as long as ctx allows, and return when
// the change is committed and applied here. After ErrNoLeader nothing was
// changed, after ErrUnknown it may have been.
func (n *Node) AddLearner(ctx context.Context, member uint64, address string) error {
	if member == 0 || address == "" {
		return fmt.Errorf("%w: a learner needs an id and an address", ErrWrongMember)
	}
	return n.membership.change(ctx, addLearner, member, address)
}

// Promote makes a learner a voter. ErrWrongMember: there is no such learner.
// ErrLearnerNotReady: it does not respond, or lacks too much of the log.
func (n *Node) Promote(ctx context.Context, member uint64) error {
	return n.membership.change(ctx, promote, member, "")
}

// Remove removes a member forever: its id must not be used again. A leader
// transfers leadership first. ErrWrongMember: there is no such member.
// ErrQuorumLoss: no majority of the remaining voters responds.
func (n *Node) Remove(ctx context.Context, member uint64) error {
	return n.membership.change(ctx, remove, member, "")
}

// SetAddress changes a member's address. A running member announces its own.
// A member that is reachable at the address displaces another one that has it.
// ErrWrongMember: there is no such member, or the other one keeps the address.
func (n *Node) SetAddress(ctx context.Context, member uint64, address string) error {
	return n.membership.change(ctx, setAddress, member, address)
}

// membership changes the configuration, and transfers leadership (transfer.go). The leader
// does one of these at a time.
type membership struct {
	*core
	applier *applier

	changeSlot chan struct{} // holds one: a configuration change or a transfer is in progress
}

func (m *membership) change(ctx context.Context, op changeKind, member uint64, address string) error {
	for {
		l, err := m.awaitLeader(ctx)
		if err != nil {
			return err
		}
		var index uint64
		if l != nil {
			index, err = m.changeHere(ctx, op, member, address)
		} else {
			index, err = m.callLeader(ctx, callChange, storage.AppendText(storage.AppendUvarints(nil, uint64(op), member), address))
		}
		switch {
		case err == nil && op == remove && member == m.config.Member:
			return nil // a removed member gets no more entries
		case err == nil:
			return m.awaitApplied(ctx, index)
		}
		if !m.awaitRetry(ctx, err) {
			return err
		}
	}
}

func (m *membership) handleChange(ctx context.Context, body []byte) ([]byte, error) {
	r := storage.Decoder{Rest: body}
	op, member, address := changeKind(r.Uvarint()), r.Uvarint(), r.Text()
	if r.Bad || len(r.Rest) != 0 {
		return nil, storage.ErrMessage
	}
	index, err := m.changeHere(ctx, op, member, address)
	return storage.EncodeNumber(index), err
}

// changeHere makes a change as the leader and returns the index of its entry.
func (m *membership) changeHere(ctx context.Context, op changeKind, member uint64, address string) (uint64, error) {
	if op == addLearner || op == setAddress {
		if err := m.freeAddress(ctx, member, address); err != nil {
			return 0, err
		}
	}
	if err := m.beginChange(ctx); err != nil {
		return 0, err
	}
	f, index, err := m.submitChange(ctx, op, member, address)
	if f == nil {
		m.endChange()
		return index, err
	}
	return m.awaitChange(ctx, op, f)
}

func (m *membership) beginChange(ctx context.Context) error {
	select {
	case m.changeSlot <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
}

func (m *membership) endChange() { <-m.changeSlot }

// submitChange checks a change and passes it to hraft. Without a future there
// was nothing to change, or err says why it is refused.
func (m *membership) submitChange(
	ctx context.Context, op changeKind, member uint64, address string,
) (f hraft.IndexFuture, index uint64, err error) {
	if _, err := m.requireLeadership(ctx); err != nil {
		return nil, 0, err
	}
	// Earlier changes have been applied: the leadership is ready, and changes
	// are made one at a time. hraft refuses this one if there is a newer
	// configuration.
	after := m.applier.configurationIndex.Load()
	id := serverID(member)
	s, known := m.server(member)
	switch op {
	case addLearner:
		if known {
			return nil, 0, fmt.Errorf("%w: %s is in the cluster already", ErrWrongMember, id)
		}
		if err := m.checkAddressUnused(address); err != nil {
			return nil, 0, err
		}
		return m.raft.AddNonvoter(id, hraft.ServerAddress(address), after, enqueueTimeout(ctx)), 0, nil
	case setAddress:
		return m.changeAddress(ctx, s, known, address, after)
	case displace:
		if string(s.Address) != address { // it has moved meanwhile, or was removed
			return nil, after, nil
		}
		return m.changeAddress(ctx, s, known, address+displacedMark+string(id), after)
	}
	if !known {
		return nil, 0, fmt.Errorf("%w: %s is not in the cluster", ErrWrongMember, id)
	}
	switch op {
	case promote:
		if err := m.checkCaughtUp(ctx, s); err != nil {
			return nil, 0, err
		}
		return m.raft.AddVoter(id, s.Address, after, enqueueTimeout(ctx)), 0, nil
	case remove:
		if err := m.checkQuorumWithout(ctx, id); err != nil {
			return nil, 0, err
		}
		if id == m.id {
			return nil, 0, m.handOverChange(ctx)
		}
		return m.raft.RemoveServer(id, after, enqueueTimeout(ctx)), 0, nil
	}
	return nil, 0, fmt.Errorf("raft: change %d, which this version does not know", op)
}

// awaitChange waits for a change that was passed to hraft. The next change can
// begin when hraft has responded, even if this caller has gone.
//
// A barrier follows a promotion. hraft sends the entry before it counts the new voter,
// ignores an acknowledgment that arrives in between, and asks for no other. If the
// majority needs that voter, only a later entry would commit the promotion. The barrier
// bypasses the proposal queue, which may be waiting for the commit of an earlier entry.
func (m *membership) awaitChange(ctx context.Context, op changeKind, f hraft.IndexFuture) (uint64, error) {
	done := make(chan error, 1)
	go func() { // nobody waits for it: hraft may never respond once it stops
		defer m.endChange()
		if op == promote {
			_ = m.raft.ApplyLog(hraft.Log{Data: encodeGroup(nil)}, 0).Error() // if it fails, the leadership is over
		}
		done <- f.Error()
	}()
	select {
	case err := <-done:
		if err != nil {
			return 0, proposalError(err)
		}
		return f.Index(), nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: %w", ErrUnknown, ctx.Err())
	case <-m.stopping:
		return 0, fmt.Errorf("%w: %w", ErrUnknown, m.stoppedError())
	}
}

func (m *membership) checkAddressUnused(address string) error {
	if holder, held := m.holderOf(address); held {
		return fmt.Errorf("%w: %s has the address %s", ErrWrongMember, holder.ID, address)
	}
	return nil
}

func (m *membership) changeAddress(
	ctx context.Context, s hraft.Server, known bool, address string, after uint64,
) (hraft.IndexFuture, uint64, error) {
	if !known || address == "" {
		return nil, 0, fmt.Errorf("%w: no such member, or no address", ErrWrongMember)
	}
	if string(s.Address) == address {
		return nil, after, nil
	}
	if err := m.checkAddressUnused(address); err != nil {
		return nil, 0, err
	}
	add := m.raft.AddVoter
	if s.Suffrage != hraft.Voter {
		add = m.raft.AddNonvoter
	}
	return add(s.ID, hraft.ServerAddress(address), after, enqueueTimeout(ctx)), 0, nil
}

// checkCaughtUp returns nil if a member is a learner that may be promoted now.
func (m *membership) checkCaughtUp(ctx context.Context, s hraft.Server) error {
	if s.Suffrage == hraft.Voter {
		return fmt.Errorf("%w: %s has a vote already", ErrWrongMember, s.ID)
	}
	return m.awaitCaughtUp(ctx, s)
}

// awaitCaughtUp returns nil once a member has acknowledged everything that is
// committed now, within two election timeouts. The next commit may need its vote,
// and a number of entries says nothing about their size. A member that is down,
// far behind or in need of a checkpoint is refused without waiting.
func (m *membership) awaitCaughtUp(ctx context.Context, s hraft.Server) error {
	ctx, cancel := context.WithTimeout(ctx, m.lagTimeout())
	defer cancel()
	last, err := m.callNumber(ctx, memberOf(s.ID), callLastIndex, nil)
	if err != nil {
		return fmt.Errorf("%w: %s does not respond: %v", ErrLearnerNotReady, s.ID, err)
	}
	own := m.status()
	lags := last+promoteLag < own.Commit || last+1 < own.First
	if lags || m.transport.AwaitReplicated(ctx, own.Term, own.Commit, 1, s.ID) != nil {
		return fmt.Errorf("%w: %s is at entry %d of %d", ErrLearnerNotReady, s.ID, last, own.Commit)
	}
	return nil
}

// checkQuorumWithout returns nil if a majority of the other voters can commit now.
func (m *membership) checkQuorumWithout(ctx context.Context, id hraft.ServerID) error {
	voters, self := 0, 0
	for _, s := range m.voters() {
		if s.ID == id {
			continue
		}
		voters++
		if s.ID == m.id {
			self++
		}
	}
	needed := voters/2 + 1 - self
	if needed <= 0 {
		return nil
	}
	switch able, responding := m.ableVoters(ctx, needed, func(other hraft.ServerID) bool { return other != id }); {
	case responding < needed:
		return fmt.Errorf("%w: without %s, %d of %d voters respond", ErrQuorumLoss, id, self+responding, voters)
	case len(able) < needed:
		return fmt.Errorf("%w: without %s, a majority needs a voter that is still catching up", ErrQuorumLoss, id)
	}
	return nil
}
