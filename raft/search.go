// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"sync"
	"time"
)

// An announcement reaches only members that are still at their addresses. So a member
// without a leader also searches: it asks whichever member of the cluster listens at
//
//   - an address of the configuration, because members may have swapped them;
//   - an address from SearchAt, because all may have new ones;
//   - an address that one of those knows, because the only member that everybody
//     finds may lack the entries to be elected.
//
// It notes the address of each member that responds, and announces its own there.
// Addresses that it reports for other members are only queried, never trusted.

// searchInterval is the time between two searches, in election timeouts. Most
// elections are over sooner.
const searchInterval = 2

// SearchAt sets a function that returns further addresses at which this member looks
// for the others while it has no leader. It is called before each search.
func (n *Node) SearchAt(addresses func(context.Context) []string) {
	n.searchAddresses.Store(&addresses)
}

func (n *Node) searchWithoutLeader() {
	tick := time.NewTicker(searchInterval * n.config.ElectionTimeout)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-n.stopping:
			return
		}
		if n.leader() == 0 && len(n.servers()) > 1 {
			n.search()
		}
	}
}

// search asks at all addresses at once, and at each of them once.
func (n *Node) search() {
	ctx, cancel := context.WithTimeout(n.callCtx, 2*announceTimeout*n.config.ElectionTimeout)
	defer cancel()
	var (
		asked sync.Map
		calls sync.WaitGroup
		ask   func(addresses []string)
	)
	ask = func(addresses []string) {
		for _, address := range addresses {
			if _, done := asked.LoadOrStore(address, true); !done && address != n.address() {
				calls.Go(func() { ask(n.searchAddress(ctx, address)) })
			}
		}
	}
	ask(n.knownAddresses())
	if more := n.searchAddresses.Load(); more != nil {
		ask((*more)(ctx))
	}
	calls.Wait()
}

// knownAddresses returns the configured and the announced addresses of all members.
func (n *Node) knownAddresses() []string {
	var addresses []string
	for _, s := range n.servers() {
		addresses = append(addresses, lastAddress(s.Address), n.addresses.resolve(s.ID, s.Address))
	}
	return addresses
}

// searchAddress exchanges addresses with the member at one, and returns those that it
// knows of the others.
func (n *Node) searchAddress(ctx context.Context, address string) []string {
	found, err := n.locate(ctx, 0, address)
	switch {
	case errors.Is(err, ErrUnreachable), found.member == n.config.Member:
		return nil
	case err == nil:
		n.learnAddress(ctx, found.member, found.address)
	}
	// An older version does not say who it is, but announces itself in turn.
	_, _ = n.callAt(ctx, 0, address, callAnnounce, []byte(n.address()))
	return found.others
}

// location is the reply to callLocate.
type location struct {
	member  uint64
	address string // the one that it advertises
	others  []string
}

// locate asks the member at an address who it is. Member 0 accepts any.
func (n *Node) locate(ctx context.Context, member uint64, address string) (location, error) {
	reply, err := n.callAt(ctx, member, address, callLocate, nil)
	if err != nil {
		return location{}, err
	}
	return decodeLocation(reply)
}

func encodeLocation(l location) []byte {
	b := appendText(appendUvarints(nil, l.member), l.address)
	for _, address := range l.others {
		b = appendText(b, address)
	}
	return b
}

func decodeLocation(b []byte) (location, error) {
	r := decoder{rest: b}
	l := location{member: r.uvarint(), address: r.text()}
	for len(r.rest) > 0 && !r.bad {
		l.others = append(l.others, r.text())
	}
	if r.bad {
		return location{}, errMessage
	}
	return l, nil
}
