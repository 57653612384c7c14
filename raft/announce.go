// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cleatd/cleat/raft/internal/codec"
)

// announceReply is the reply to a member that announces its address.
type announceReply uint64

const (
	addressNoted   announceReply = iota + 1 // by a member that does not lead
	addressSet                              // by the leader, in the configuration
	notMember                               // from older versions, which ended the caller; it is ignored
	maybeNotMember                          // the configuration here lacks the caller, and may be old
)

// announceTimeout limits one announcement, in election timeouts.
const announceTimeout = 4

// announceUntilKnown sends this member's address to the others while the
// configuration has another one, or while there is no leader: a member that
// moved must be reachable before it can vote or be elected.
//
// No reply proves a removal: a leader whose configuration lacks the caller may run
// on an old copy of its directory.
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
	n.announceToOthers(ctx)
}

// announceToOthers calls all other members at once.
func (n *Node) announceToOthers(ctx context.Context) {
	var calls sync.WaitGroup
	for _, s := range n.servers() {
		if s.ID != n.id {
			calls.Go(func() { _, _ = n.callNumber(ctx, memberOf(s.ID), callAnnounce, []byte(n.address())) }) // it is repeated
		}
	}
	calls.Wait()
}

// handleAnnouncement notes a member's address, and changes the configuration if
// this member leads.
func (n *Node) handleAnnouncement(ctx context.Context, from uint64, address string) ([]byte, error) {
	if _, known := n.server(from); !known {
		return codec.EncodeNumber(uint64(maybeNotMember)), nil
	}
	if !n.learnAddress(ctx, from, address) {
		return nil, fmt.Errorf("%w: %s is not at %q", ErrWrongMember, serverID(from), address)
	}
	if l, _ := n.leadership.current(); !l.isReady() {
		return codec.EncodeNumber(uint64(addressNoted)), nil
	}
	_, err := n.changeHere(ctx, setAddress, from, address)
	return codec.EncodeNumber(uint64(addressSet)), err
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
		if there, err := n.locate(ctx, member, present, nil); err == nil && there.address != address {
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
