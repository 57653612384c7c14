// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// discovery lets members find each other at new addresses. It announces this member's
// address, and searches for the others (search.go).
type discovery struct {
	*core
	membership *membership

	advertised      atomic.Pointer[string]                         // set by Advertise; nil: config.Address
	searchAddresses atomic.Pointer[func(context.Context) []string] // set by SearchAt
}

// announceTimeout limits one announcement, in election timeouts.
const announceTimeout = 4

// announceUntilKnown sends this member's address to the others while the
// configuration has another one, or while there is no leader: a member that
// moved must be reachable before it can vote or be elected.
//
// No response proves a removal: a leader whose configuration lacks the caller may run
// on an old copy of its directory.
func (d *discovery) announceUntilKnown() {
	tick := time.NewTicker(d.config.ElectionTimeout)
	defer tick.Stop()
	for {
		d.addresses.prune(d.servers(), announcementLifetime*d.config.ElectionTimeout)
		if !d.addressKnown() {
			d.announce()
		}
		select {
		case <-tick.C:
		case <-d.stopping:
			return
		}
	}
}

// Advertise sets the address at which other members reach this one. It is
// announced in the background until the cluster knows it.
func (n *Node) Advertise(address string) { n.discovery.advertised.Store(&address) }

func (d *discovery) address() string {
	if advertised := d.advertised.Load(); advertised != nil {
		return *advertised
	}
	return d.config.Address
}

func (d *discovery) addressKnown() bool {
	s, ok := d.server(d.config.Member)
	return ok && string(s.Address) == d.address() && d.leader() != 0
}

func (d *discovery) announce() {
	ctx, cancel := context.WithTimeout(d.callCtx, announceTimeout*d.config.ElectionTimeout)
	defer cancel()
	if l, _ := d.leadership.current(); l.isReady() { // the leader changes the configuration itself
		_, err := d.membership.changeHere(ctx, setAddress, d.config.Member, d.address())
		if err == nil {
			return
		}
		d.config.Logger.Warn("raft: own address not set", "err", err)
	}
	d.announceToOthers(ctx)
}

func (d *discovery) announceToOthers(ctx context.Context) {
	var calls sync.WaitGroup
	for _, s := range d.servers() {
		if s.ID != d.id {
			calls.Go(func() { _, _ = d.call(ctx, memberOf(s.ID), callAnnounce, []byte(d.address())) }) // it is repeated
		}
	}
	calls.Wait()
}

// handleAnnouncement records a member's address, and changes the configuration if
// this member leads.
func (d *discovery) handleAnnouncement(ctx context.Context, from uint64, address string) error {
	if _, known := d.server(from); !known {
		return nil // the configuration here may be outdated
	}
	if !d.learnAddress(ctx, from, address) {
		return fmt.Errorf("%w: %s is not at %q", ErrWrongMember, serverID(from), address)
	}
	if l, _ := d.leadership.current(); !l.isReady() {
		return nil
	}
	_, err := d.membership.changeHere(ctx, setAddress, from, address)
	return err
}

// learnAddress records the address that a member of the configuration advertises. It
// returns false if the member still runs elsewhere: a process on a copy of its
// directory must not take its messages.
func (d *discovery) learnAddress(ctx context.Context, member uint64, address string) bool {
	s, known := d.server(member)
	if !known || address == "" {
		return false
	}
	if present := d.addresses.resolve(s.ID, s.Address); present != address {
		ctx, cancel := context.WithTimeout(ctx, d.config.ElectionTimeout)
		defer cancel()
		if there, err := d.locate(ctx, member, present, nil); err == nil && there.address != address {
			return false
		}
	}
	d.addresses.note(s, address)
	return true
}
