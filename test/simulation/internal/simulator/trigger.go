// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// event is something that a member does. Most bugs need a fault in the few milliseconds
// around one, which a fault at a random time almost never hits.
type event string

const (
	logs    event = "log record"
	elected event = "election"
	starts  event = "start"

	campaigns    = event(consensus.Campaigns)
	votes        = event(consensus.Votes)
	appends      = event(consensus.Appends)
	proposes     = event(consensus.Proposes)
	acknowledges = event(consensus.Acknowledges)
	loses        = event(consensus.Loses)
	overwrites   = event(consensus.Overwrites)
	empties      = event(consensus.Empties)
	truncates    = event(consensus.Truncates)
	configures   = event(consensus.Configures)
	persists     = event(consensus.Persists)
	sends        = event(consensus.Sends)
	streams      = event(consensus.Streams)
	receives     = event(consensus.Receives)
	installs     = event(consensus.Installs)
	installed    = event(consensus.Installed)
	shortens     = event(consensus.Shortens)
)

var events = []event{
	logs, logs, elected, elected, starts, campaigns, votes, appends, appends, acknowledges, overwrites, truncates, configures,
	persists, sends, streams, receives, installs, installed,
}

// trigger is the event at which a fault begins. The zero value is none.
type trigger struct {
	event event
	count int
	delay time.Duration
	stall time.Duration // of the goroutine that has reached the event
}

func (t trigger) String() string {
	if t.event == "" {
		return ""
	}
	return fmt.Sprintf(" and %s after %s %d", t.delay.Round(time.Microsecond), t.event, t.count)
}

// armed is a trigger that waits.
type armed struct {
	trigger
	fired chan *machine // gets the source of the event
}

// emit fires the triggers that wait for an event. The source waits for an instant, so
// that a fault without a delay comes before its next step.
func (c *cluster) emit(source *machine, e event) {
	if source.atSite { // the faults are for the cluster
		return
	}
	if e == starts || e == installs {
		source.interrupted = host.Now()
	}
	var stall time.Duration
	c.armed = slices.DeleteFunc(c.armed, func(a *armed) bool {
		if a.event == e {
			a.count--
		}
		if a.count == 0 {
			a.fired <- source
			stall = max(stall, a.stall, time.Nanosecond)
		}
		return a.count == 0
	})
	if stall <= time.Nanosecond {
		time.Sleep(stall)
		return
	}
	if source.stalled != nil { // the earlier goroutine now overtakes this one
		close(source.stalled)
	}
	source.stalled = make(chan struct{})
	source.stalls++
	sleep(stall, source.stalled)
	source.stalls--
}

// await returns the source of a trigger's event, or nil if over is closed first.
func (c *cluster) await(t trigger, over <-chan struct{}) *machine {
	a := &armed{t, make(chan *machine, 1)}
	c.armed = append(c.armed, a)
	select {
	case source := <-a.fired:
		time.Sleep(t.delay)
		return source
	case <-over:
		c.armed = slices.DeleteFunc(c.armed, func(o *armed) bool { return o == a })
		return nil
	}
}

// awaitFrom waits for an event of one of some machines. It returns false if over is closed first.
func (c *cluster) awaitFrom(e event, over <-chan struct{}, sources ...*machine) bool {
	for {
		if m := c.await(trigger{event: e, count: 1}, over); m == nil || slices.Contains(sources, m) {
			return m != nil
		}
	}
}

// awaits reports whether a trigger waits for an event.
func (c *cluster) awaits(e event) bool {
	return slices.ContainsFunc(c.armed, func(a *armed) bool { return a.event == e })
}
