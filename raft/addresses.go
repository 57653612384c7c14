// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"
)

// hraft refuses a configuration in which two members have one address, and changes
// one member at a time. So a member that has moved to the address of another one
// displaces it first:
//
//	b: x:2380   c: y:2380      b is found at y:2380
//	b: x:2380   c: y:2380#c    c is displaced
//	b: y:2380   c: y:2380#c    until c announces its address
//
// A displaced member is still dialed at its last address, where it may return. The
// network refuses any other member there.
const displacedMark = "#"

func lastAddress(configured hraft.ServerAddress) string {
	address, _, _ := strings.Cut(string(configured), displacedMark)
	return address
}

func (m *membership) holderOf(address string) (hraft.Server, bool) {
	for _, s := range m.servers() {
		if string(s.Address) == address {
			return s, true
		}
	}
	return hraft.Server{}, false
}

// freeAddress displaces another member from an address, if member accepts
// connections there. Without that proof, a member with a wrong address in its
// settings and the rightful holder would displace each other forever.
func (m *membership) freeAddress(ctx context.Context, member uint64, address string) error {
	holder, held := m.holderOf(address)
	if !held || holder.ID == serverID(member) || m.config.Network == nil {
		return nil
	}
	if _, err := m.requireLeadership(ctx); err != nil {
		return err
	}
	conn, err := m.config.Network.Dial(ctx, member, address)
	if err != nil {
		return fmt.Errorf("%w: %s has the address %s, and %s is not reachable there: %v",
			ErrWrongMember, holder.ID, address, serverID(member), err)
	}
	_ = conn.Close() // nothing was sent
	if _, err := m.changeHere(ctx, displace, memberOf(holder.ID), address); err != nil {
		return err
	}
	m.config.Logger.Info("raft: member has taken over the address of another one",
		"member", serverID(member), "address", address, "displaced", holder.ID)
	return nil
}

// announcementLifetime is how many election timeouts an announced address is used. A
// member repeats it as long as it is needed, so only that of an exited process expires.
const announcementLifetime = 20

// announcedAddresses are the addresses of members that moved, until the
// configuration has them. A changed address can only be committed if the member
// is reached there first, because its vote may be needed.
type announcedAddresses struct {
	mu       sync.Mutex
	byMember map[hraft.ServerID]announcedAddress
}

// announcedAddress is used as long as the configuration has the address that it
// replaces.
type announcedAddress struct {
	address, replaces string
	heard             time.Time
}

func (a *announcedAddresses) note(s hraft.Server, address string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byMember == nil {
		a.byMember = map[hraft.ServerID]announcedAddress{}
	}
	a.byMember[s.ID] = announcedAddress{address, lastAddress(s.Address), time.Now()}
}

// resolve returns the address at which to dial a member of the configuration.
func (a *announcedAddresses) resolve(id hraft.ServerID, configured hraft.ServerAddress) string {
	address := lastAddress(configured)
	a.mu.Lock()
	defer a.mu.Unlock()
	if announced, ok := a.byMember[id]; ok && announced.replaces == address {
		return announced.address
	}
	return address
}

// prune forgets the announcements that are older than lifetime, and those that the
// configuration has superseded: they would apply again if their member moved back.
func (a *announcedAddresses) prune(servers []hraft.Server, lifetime time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, announced := range a.byMember {
		applies := func(s hraft.Server) bool { return s.ID == id && lastAddress(s.Address) == announced.replaces }
		if time.Since(announced.heard) > lifetime || !slices.ContainsFunc(servers, applies) {
			delete(a.byMember, id)
		}
	}
}
