// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// An announcement reaches only members that are still at their addresses. So a member
// without a leader also searches: it asks whichever member of the cluster listens at
//
//   - an address of the configuration, because members may have swapped them;
//   - an address from SearchAt, because all may have new ones;
//   - an address that one of those knows, because the only member that everybody
//     finds may lack the entries to be elected.
//
// It records the address of each member that responds, and announces its own there.
// Addresses that it reports for other members are only queried, never trusted.
//
// A majority may elect a leader before the only member with the new addresses has
// searched at them. So a leader searches too while a member does not respond, and also
// at the addresses from SearchAt of the members that it finds.

const (
	// searchInterval is the time between two searches, in election timeouts. Most
	// elections are over sooner.
	searchInterval = 2
	// leaderSearchFactor makes a leader's searches rarer: a member may be down for days.
	leaderSearchFactor = 5
)

// locateAll is the body of a callLocate that also asks for the addresses from SearchAt.
// Only a leader's search sends it, because they may take long to resolve.
const locateAll = "\x01"

// SearchAt sets a function that returns further addresses at which to look for the other
// members. It is called for each search of this member or of its leader, possibly
// concurrently.
func (n *Node) SearchAt(addresses func(context.Context) []string) {
	n.discovery.searchAddresses.Store(&addresses)
}

func (d *discovery) furtherAddresses(ctx context.Context) []string {
	if more := d.searchAddresses.Load(); more != nil {
		return (*more)(ctx)
	}
	return nil
}

func (d *discovery) searchRegularly() {
	tick := time.NewTicker(searchInterval * d.config.ElectionTimeout)
	defer tick.Stop()
	for ticks := 1; ; ticks++ {
		select {
		case <-tick.C:
		case <-d.stopping:
			return
		}
		leader := d.leader()
		due := ticks%leaderSearchFactor == 0
		switch {
		case leader == 0 && len(d.servers()) > 1:
			d.search(nil)
		case leader == d.config.Member && due && slices.ContainsFunc(d.servers(), d.transport.IsUnreachable):
			d.search([]byte(locateAll))
		}
	}
}

// search asks at all addresses at once, and at each of them once. The body is that of
// callLocate.
func (d *discovery) search(body []byte) {
	ctx, cancel := context.WithTimeout(d.callCtx, 2*announceTimeout*d.config.ElectionTimeout)
	defer cancel()
	var (
		asked sync.Map
		calls sync.WaitGroup
		ask   func(addresses []string)
	)
	ask = func(addresses []string) {
		for _, address := range addresses {
			if _, done := asked.LoadOrStore(address, true); !done && address != d.address() {
				calls.Go(func() { ask(d.searchAddress(ctx, address, body)) })
			}
		}
	}
	ask(d.knownAddresses())
	ask(d.furtherAddresses(ctx))
	calls.Wait()
}

func (d *discovery) knownAddresses() []string {
	var addresses []string
	for _, s := range d.servers() {
		addresses = append(addresses, lastAddress(s.Address), d.addresses.resolve(s.ID, s.Address))
	}
	return addresses
}

// searchAddress exchanges addresses with the member at one, and returns those that it
// knows of the others.
func (d *discovery) searchAddress(ctx context.Context, address string, body []byte) []string {
	found, err := d.locate(ctx, 0, address, body)
	if err != nil || found.member == d.config.Member {
		return nil
	}
	d.learnAddress(ctx, found.member, found.address)
	_, _ = d.callAt(ctx, 0, address, callAnnounce, []byte(d.address())) // the next search repeats it
	return found.others
}

// location is the response to callLocate.
type location struct {
	member  uint64
	address string // the one that it advertises
	others  []string
}

// locate asks the member at an address who it is. Member 0 accepts any.
func (d *discovery) locate(ctx context.Context, member uint64, address string, body []byte) (location, error) {
	response, err := d.callAt(ctx, member, address, callLocate, body)
	if err != nil {
		return location{}, err
	}
	return decodeLocation(response)
}

func (d *discovery) handleLocate(ctx context.Context, body []byte) []byte {
	others := d.knownAddresses()
	if string(body) == locateAll {
		others = append(others, d.furtherAddresses(ctx)...)
	}
	return encodeLocation(location{d.config.Member, d.address(), others})
}

func encodeLocation(l location) []byte {
	b := storage.AppendText(storage.AppendUvarints(nil, l.member), l.address)
	for _, address := range l.others {
		b = storage.AppendText(b, address)
	}
	return b
}

func decodeLocation(b []byte) (location, error) {
	r := storage.Decoder{Rest: b}
	l := location{member: r.Uvarint(), address: r.Text()}
	for len(r.Rest) > 0 && !r.Bad {
		l.others = append(l.others, r.Text())
	}
	if r.Bad {
		return location{}, storage.ErrMessage
	}
	return l, nil
}
