// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
)

// messageFaults hit whole requests between members, by their kind. A fault of a link
// rarely hits the few requests of an election or a checkpoint, and never only entries.
var messageFaults = []*kind{
	{"repeated requests", 1, repeatRequests},
	{"late requests", 1, func(i *injection) func() { return holdMessages(i, requests, i.oneIn(4)) }},
	{"lost requests", 0.5, func(i *injection) func() {
		return i.hitMessages(requests, func(*machine, consensus.Exchange) consensus.Fate { return consensus.Fate{Lost: true} })
	}},
	{"late replies", 1, func(i *injection) func() { return holdMessages(i, responses, false) }},
	{"lost replies", 1, func(i *injection) func() { return holdMessages(i, responses, true) }},
}

// direction says whether a fault comes before or after a request takes effect.
type direction bool

const requests, responses direction = true, false

type messageFault struct {
	machine   *machine // that sends the message on a stream, or makes the call; nil: all
	direction direction
	chances   map[consensus.Kind]float64 // that a request is hit
	dice      dice
	hit       func(from *machine, e consensus.Exchange) consensus.Fate
}

// intercept applies the faults to a request.
func (m *machine) intercept(e consensus.Exchange) (fate consensus.Fate) {
	for _, f := range m.cluster.messageFaults {
		concerned := (f.machine == nil || f.machine == m) && f.direction == direction(e.Unsent)
		if concerned && fate == (consensus.Fate{}) && f.dice.Float64() < f.chances[e.Kind] {
			fate = f.hit(m, e)
		}
	}
	return fate
}

// hitMessages hits some kinds of requests: few of the frequent ones, and most of the rare.
func (i *injection) hitMessages(d direction, hit func(*machine, consensus.Exchange) consensus.Fate) (heal func()) {
	often := func() float64 { return pick(i.dice, 0, 0.02, 0.1, 0.4) }
	rare := func() float64 { return pick(i.dice, 0, 0.5, 0.5, 1) }
	f := &messageFault{machine: pick(i.dice, i.machine, nil), direction: d, dice: i.dice, hit: hit, chances: map[consensus.Kind]float64{
		consensus.Heartbeat: often(), consensus.CommitNotice: often(), consensus.Entries: often(), consensus.Call: often(),
		consensus.Election: rare(), consensus.Checkpoint: rare(), consensus.Installation: rare(),
	}}
	if d == requests && i.oneIn(2) { // leaders are elected, but commit nothing
		f.chances = map[consensus.Kind]float64{consensus.Entries: 1}
	}
	return i.cluster.addMessageFault(f)
}

func (c *cluster) addMessageFault(f *messageFault) (heal func()) {
	c.messageFaults = append(c.messageFaults, f)
	return func() {
		c.messageFaults = slices.DeleteFunc(c.messageFaults, func(o *messageFault) bool { return o == f })
	}
}

// repeatRequests delivers requests again: at once, later, or when the fault ends.
func repeatRequests(i *injection) func() {
	over := make(chan struct{})
	return together(func() { close(over) }, i.hitMessages(responses, func(_ *machine, e consensus.Exchange) consensus.Fate {
		if e.Repeat != nil {
			delay := pick(i.dice, 0, 0, i.duration(time.Millisecond, i.scale(1, 30)))
			go func() {
				sleep(delay, over)
				e.Repeat()
			}()
		}
		return consensus.Fate{}
	}))
}

// holdMessages delays messages, and then delivers or loses them.
func holdMessages(i *injection, d direction, lost bool) func() {
	over := make(chan struct{})
	return together(func() { close(over) }, i.hitMessages(d, func(*machine, consensus.Exchange) consensus.Fate {
		if lost && d == responses && !i.oneIn(4) {
			return consensus.Fate{Lost: true}
		}
		held, longest := make(chan struct{}), i.scale(0.1, 10)
		delay := i.duration(longest/30, longest)
		go func() {
			sleep(delay, over)
			close(held)
		}()
		return consensus.Fate{Held: held, Lost: lost}
	}))
}
