// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"sync"
	"time"
)

// play injects the faults of an episode, heals them, and checks that the cluster recovers.
func (c *cluster) play(e episode) {
	c.prepareStrays(e)
	if e.outage.kind != nil {
		c.leaveBehind(e.outage)
	}
	c.logf("episode of %s", e.length)
	over := make(chan struct{})
	var faults sync.WaitGroup
	for _, f := range e.faults {
		c.report.Faults = append(c.report.Faults, f.String())
		faults.Go(func() { c.inject(f, over) })
	}
	faults.Go(c.fillDisks)
	healed := make(chan struct{})
	go c.revokeDuring(e, healed)
	time.Sleep(e.length)
	var majority []*machine
	var releases []func()
	d := newDice(c.plan.seed, uint64(e.length))
	if e.bareMajority {
		majority, releases = c.loseMinority(e, d)
	}
	close(over)
	faults.Wait()
	close(healed)
	if majority != nil {
		c.publishAddresses(majority, d)
		c.checkMajority(majority)
	}
	for _, release := range releases {
		release()
	}
	c.publishAddresses(c.members(), d)
	c.awaitJobs()
	c.settleSeats()
	c.checkSpace()
	c.checkRecovery()
	c.checkMemberList()
	together(c.staying...)()
	c.staying = nil
	c.checkLedger()
	if e.outage.kind != nil {
		c.checkBounds(c.members())
	}
	if e.calm > 0 {
		c.checkCalm(e.calm)
		if d := newDice(c.plan.seed, uint64(e.calm)); e.drills == nil && d.oneIn(3) || c.plan.wants("slow followers") {
			c.checkSlowFollowers(d)
		}
	}
	for _, drill := range e.drills {
		drill(c, d)
	}
}

// loseAllBut keeps all other members down, unless there is no majority.
func (c *cluster) loseAllBut(majority []*machine, d dice) (releases []func()) {
	c.logf("only %v are healed", majority)
	for _, m := range c.members() {
		if majority != nil && !slices.Contains(majority, m) {
			releases = append(releases, m.hold())
			pick(d, m.kill, m.PowerOff)()
		}
	}
	return releases
}

// injection is a fault that has begun.
type injection struct {
	fault
	dice
	cluster *cluster
	machine *machine
}

// inject waits for the time and the trigger of a fault, and heals it when it or the
// episode is over.
func (c *cluster) inject(f fault, over <-chan struct{}) {
	if !sleep(f.begins, over) {
		return
	}
	i := &injection{fault: f, dice: newDice(f.seed, 0), cluster: c}
	if f.trigger.event != "" {
		i.machine = c.await(f.trigger, over)
		if i.machine == nil || !sleep(0, over) {
			return
		}
	}
	if f.target != source {
		i.machine = c.resolve(f.target, i.dice)
	}
	if !f.stays {
		c.lastTarget = i.machine
	}
	i.machine.logf("FAULT %s", f)
	heal := f.kind.inject(i)
	if f.stays {
		c.staying = append(c.staying, heal)
		return
	}
	sleep(f.lasts, over)
	i.machine.logf("HEAL %d", f.number)
	heal()
}

// sleep returns false if over is closed first.
func sleep(d time.Duration, over <-chan struct{}) bool {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-over:
		}
	}
	select {
	case <-over:
		return false
	default:
		return true
	}
}

func (c *cluster) resolve(r role, d dice) *machine {
	members, leads := c.members(), c.leadership().machine
	switch {
	case r == leader && leads != nil:
		return leads
	case r == previous && c.lastTarget != nil:
		return c.lastTarget
	case r == follower && len(members) > 1:
		return pick(d, slices.DeleteFunc(members, func(m *machine) bool { return m == leads })...)
	case (r == leader || r == follower) && len(members) > 0: // faults and drills for these roles need a member
		return pick(d, members...)
	}
	return pick(d, c.machines...)
}

// others returns the other machines in a random order.
func (i *injection) others() []*machine {
	return slices.DeleteFunc(shuffled(i.dice, i.cluster.machines), func(m *machine) bool { return m == i.machine })
}
