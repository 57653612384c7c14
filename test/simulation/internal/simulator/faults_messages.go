// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
)

// messageFaults hit whole requests between members, after they have taken effect. A fault
// of a link rarely hits the few requests of an election or a checkpoint.
var messageFaults = []*kind{
	{"repeated requests", 1.5, repeatRequests},
	{"lost replies", 1.5, func(i *injection) func() { return holdReplies(i, true) }},
	{"late replies", 1.5, func(i *injection) func() { return holdReplies(i, false) }},
}

type messageFault struct {
	machine *machine                   // that replies on a stream, or makes a call; nil: all
	chances map[consensus.Kind]float64 // that a request is hit
	dice    dice
	hit     func(consensus.Exchange) consensus.Fate
}

// intercept applies the faults to a request.
func (m *machine) intercept(e consensus.Exchange) (fate consensus.Fate) {
	for _, f := range m.cluster.messageFaults {
		if fate == (consensus.Fate{}) && (f.machine == nil || f.machine == m) && f.dice.Float64() < f.chances[e.Kind] {
			fate = f.hit(e)
		}
	}
	return fate
}

// hitMessages hits some kinds of requests: few of the frequent ones, and most of the rare.
func (i *injection) hitMessages(hit func(consensus.Exchange) consensus.Fate) (heal func()) {
	often := func() float64 { return pick(i.dice, 0, 0.02, 0.1, 0.4) }
	rare := func() float64 { return pick(i.dice, 0, 0.5, 0.5, 1) }
	f := &messageFault{machine: pick(i.dice, i.machine, nil), dice: i.dice, hit: hit, chances: map[consensus.Kind]float64{
		consensus.Heartbeat: often(), consensus.CommitNotice: often(), consensus.Entries: often(), consensus.Call: often(),
		consensus.Election: rare(), consensus.Checkpoint: rare(), consensus.Installation: rare(),
	}}
	c := i.cluster
	c.messageFaults = append(c.messageFaults, f)
	return func() {
		c.messageFaults = slices.DeleteFunc(c.messageFaults, func(o *messageFault) bool { return o == f })
	}
}

// repeatRequests delivers requests again: at once, later, or when the fault ends.
func repeatRequests(i *injection) func() {
	over := make(chan struct{})
	return together(func() { close(over) }, i.hitMessages(func(e consensus.Exchange) consensus.Fate {
		if e.Repeat != nil {
			delay := pick(i.dice, 0, i.duration(time.Millisecond, i.scale(1, 30)))
			go func() {
				sleep(delay, over)
				e.Repeat()
			}()
		}
		return consensus.Fate{}
	}))
}

// holdReplies delays replies, and then delivers or loses them.
func holdReplies(i *injection, lost bool) func() {
	over := make(chan struct{})
	return together(func() { close(over) }, i.hitMessages(func(consensus.Exchange) consensus.Fate {
		if lost && !i.oneIn(4) {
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
