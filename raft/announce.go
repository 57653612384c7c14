// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"
)

// announceReply is the reply to a member that announces its address.
type announceReply uint64

const (
	addressNoted   announceReply = iota + 1 // by a member that does not lead
	addressSet                              // by the leader, in the configuration
	notMember                               // the committed configuration lacks the caller
	maybeNotMember                          // the configuration here lacks the caller, and may be old
)

// announceTimeout limits one announcement, in election timeouts.
const announceTimeout = 4

// announceUntilKnown sends this member's address to the others while the
// configuration has another one, or while there is no leader: a member that
// moved must be reachable before it can vote or be elected. A member that was
// removed while it was away learns it from the reply, because nobody else sends
// it anything.
func (n *Node) announceUntilKnown() {
	tick := time.NewTicker(n.config.ElectionTimeout)
	defer tick.Stop()
	for {
		n.renewLeaderAddress()
		n.addresses.prune(n.servers(), announcementLifetime*n.config.ElectionTimeout)
		if !n.addressKnown() {
			n.announce()
		}
		select {
		case <-tick.C:
		case <-n.stopping:
			return
		}
	}
}

// renewLeaderAddress keeps the announced address of the leader from expiring while it
// responds there. A leader of an older version does not repeat its announcement, even
// if the configuration cannot take its address.
func (n *Node) renewLeaderAddress() {
	s, known := n.server(n.leader())
	if !known {
		return
	}
	address := n.addresses.resolve(s.ID, s.Address)
	if address == lastAddress(s.Address) {
		return
	}
	ctx, cancel := context.WithTimeout(n.callCtx, n.config.ElectionTimeout)
	defer cancel()
	if _, err := n.callAt(ctx, memberOf(s.ID), address, callTerm, nil); err == nil {
		n.addresses.note(s, address)
	}
}

// Advertise sets the address at which other members reach this one. It is
// announced in the background until the cluster knows it.
func (n *Node) Advertise(address string) { n.advertised.Store(&address) }

// address returns the address at which other members reach this one.
func (n *Node) address() string {
	if advertised := n.advertised.Load(); advertised != nil {
		return *advertised
	}
	return n.config.Address
}

func (n *Node) addressKnown() bool {
	s, ok := n.server(n.config.Member)
	return ok && string(s.Address) == n.address() && n.leader() != 0
}

func (n *Node) announce() {
	ctx, cancel := context.WithTimeout(n.callCtx, announceTimeout*n.config.ElectionTimeout)
	defer cancel()
	if l, _ := n.leadership.current(); l.isReady() { // the leader changes the configuration itself
		_, err := n.changeHere(ctx, setAddress, n.config.Member, n.address())
		if err == nil {
			return
		}
		n.config.Logger.Warn("raft: own address not set", "err", err)
	}
	if n.announceToOthers(ctx) {
		n.notifyRemoved()
	}
}

// announceToOthers calls all other members at once. It returns true if the
// leader has replied that this one was removed.
func (n *Node) announceToOthers(ctx context.Context) bool {
	others := slices.DeleteFunc(n.servers(), func(s hraft.Server) bool { return s.ID == n.id })
	removed := make(chan bool, len(others))
	for _, s := range others {
		n.calls.Go(func() {
			v, err := n.callNumber(ctx, memberOf(s.ID), callAnnounce, []byte(n.address()))
			removed <- err == nil && announceReply(v) == notMember
		})
	}
	for range others {
		if <-removed {
			return true
		}
	}
	return false
}

// handleAnnouncement notes a member's address, and changes the configuration if
// this member leads.
func (n *Node) handleAnnouncement(ctx context.Context, from uint64, address string) ([]byte, error) {
	_, known := n.server(from)
	if known && !n.learnAddress(ctx, from, address) {
		return nil, fmt.Errorf("%w: %s is not at %q", ErrWrongMember, serverID(from), address)
	}
	l, _ := n.leadership.current()
	switch {
	case known && !l.isReady():
		return encodeNumber(uint64(addressNoted)), nil
	case known:
		_, err := n.changeHere(ctx, setAddress, from, address)
		return encodeNumber(uint64(addressSet)), err
	case !l.isReady():
		return encodeNumber(uint64(maybeNotMember)), nil
	}
	if _, err := n.readIndex(ctx, l); err != nil {
		return nil, err
	}
	// The newest configuration lacks the caller. With no change in progress
	// that configuration is committed.
	if err := n.beginChange(ctx); err != nil {
		return nil, err
	}
	defer n.endChange()
	if _, known := n.server(from); known {
		return encodeNumber(uint64(maybeNotMember)), nil
	}
	return encodeNumber(uint64(notMember)), nil
}

// learnAddress notes the address that a member of the configuration advertises. It
// returns false if the member still runs elsewhere: a process on a copy of its
// directory must not take its messages.
func (n *Node) learnAddress(ctx context.Context, member uint64, address string) bool {
	s, known := n.server(member)
	if !known || address == "" {
		return false
	}
	if present := n.addresses.resolve(s.ID, s.Address); present != address {
		ctx, cancel := context.WithTimeout(ctx, n.config.ElectionTimeout)
		defer cancel()
		if there, err := n.locate(ctx, member, present); err == nil && there.address != address {
			return false
		}
	}
	n.addresses.note(s, address)
	return true
}

// notifyRemoved calls Config.Removed, once.
func (n *Node) notifyRemoved() {
	n.removedOnce.Do(func() {
		n.config.Logger.Info("raft: this member was removed from the cluster", "member", n.id)
		n.work.Go(n.config.Removed)
	})
}
