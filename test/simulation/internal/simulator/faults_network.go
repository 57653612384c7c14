// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

var networkFaults = []*kind{
	{"isolation", 1.5, func(i *injection) func() { return cut(i.across(0, true)) }},
	{"partition", 2, func(i *injection) func() { return cut(i.across(i.companions(), true)) }},
	{"one-way partition", 1, func(i *injection) func() { return cut(i.across(i.companions(), false)) }},
	{"cut links", 1.5, func(i *injection) func() { return cut(i.someLinks()) }},
	{"slow links", 1, func(i *injection) func() {
		return host.Inject(host.LinkFault{Links: i.someLinks(), Delay: i.scale(0.002, 0.5)})
	}},
	{"slow uplink", 0.5, func(i *injection) func() { return i.cluster.slowUplink(i.machine, i.dice) }},
	{"packet loss", 0.5, func(i *injection) func() {
		return host.Inject(host.LinkFault{Links: i.someLinks(), Loss: 0.3 * i.size})
	}},
	// The request or its response is lost, and cleat repeats some requests.
	{"broken connections", 1.5, func(i *injection) func() {
		return host.Inject(host.LinkFault{Links: i.someLinks(), Reset: 0.01 + 0.3*i.size*i.size})
	}},
	// Other connections overtake the late one, whose sender may have given up.
	{"late messages", 1.5, func(i *injection) func() {
		return host.Inject(host.LinkFault{Links: i.someLinks(), Stall: pick(i.dice, 0.01, 0.05, 0.2), Late: i.scale(0.1, 10)})
	}},
}

func cut(links []host.Link) func() { return host.Inject(host.LinkFault{Links: links, Cut: true}) }

// The time of a byte on a slow uplink: 1 to 4 Mbit/s. One connection can then fill its queue
// for at least half a second.
const slowestUplink, fastestUplink = 8 * time.Microsecond, 2 * time.Microsecond

// slowUplink puts all that a machine sends to other members into one queue.
func (c *cluster) slowUplink(m *machine, d dice) (heal func()) {
	f := host.LinkFault{ByteTime: d.duration(fastestUplink, slowestUplink), Queued: true, Delay: pick(d, 0, c.plan.timeout/30)}
	for _, to := range allBut(c.members(), m) {
		f.Links = append(f.Links, host.Link{From: m.Machine, To: to.Machine})
	}
	return host.Inject(f)
}

// companions returns how many other machines are on the machine's side of a partition.
func (i *injection) companions() int { return i.IntN(1 + len(i.cluster.machines)/2) }

// across returns the links between the rest and a group with the machine, in both
// directions or in a random one.
func (i *injection) across(companions int, both bool) (links []host.Link) {
	others := i.others()
	companions = min(companions, len(others))
	group, rest := slices.Concat(others[:companions], []*machine{i.machine}), others[companions:]
	outward := i.oneIn(2)
	for _, in := range group {
		for _, out := range rest {
			if both || outward {
				links = append(links, host.Link{From: in.Machine, To: out.Machine})
			}
			if both || !outward {
				links = append(links, host.Link{From: out.Machine, To: in.Machine})
			}
		}
	}
	return links
}

// someLinks returns a random part of the machine's links, or of all links.
func (i *injection) someLinks() (links []host.Link) {
	everywhere, share := i.oneIn(3), pick(i.dice, 0.3, 0.6, 1)
	for _, from := range i.cluster.machines {
		for _, to := range i.cluster.machines {
			if from != to && (everywhere || from == i.machine || to == i.machine) && i.Float64() < share {
				links = append(links, host.Link{From: from.Machine, To: to.Machine})
			}
		}
	}
	return links
}
