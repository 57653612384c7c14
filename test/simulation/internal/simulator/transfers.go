// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleTransfers = "a leadership transfer loses no write, and delays none for long"

// checkTransfers moves the leadership among healthy members, and then tries to move it to
// one that is not. All must have been well for a while.
func (c *cluster) checkTransfers(d dice) {
	voters := slices.DeleteFunc(c.members(), func(m *machine) bool { return m.role != voter })
	if len(voters) < 3 {
		return
	}
	c.whileWriting(c.members(), 20*time.Millisecond, d, func() {
		for range 4 {
			asked, to := pick(d, c.members()...), pick(d, voters...)
			// A leader whose disk was slow may hand over on its own at the same time.
			ctx, cancel := context.WithTimeout(context.Background(), 5*c.plan.timeout)
			err := eventually(ctx, 5*c.plan.timeout, func(context.Context) error { return asked.transferTo(to, 5*c.plan.timeout) })
			cancel()
			if err != nil {
				c.failf(ruleTransfers, "%s does not move the leadership to %s: %v", asked, to, err)
			}
			time.Sleep(d.duration(10*time.Millisecond, 50*time.Millisecond))
		}
	})
	from, timeout := c.leadership().machine, c.plan.timeout
	if from == nil { // during such a handover
		return
	}
	to := pick(d, slices.DeleteFunc(voters, func(m *machine) bool { return m == from })...)
	i := &injection{dice: d, cluster: c, machine: to}
	c.logf("%s fails, and is to lead", to)
	hang := func(i *injection) func() { return i.stall(to, host.DiskFault{Hangs: true}) }
	heal := pick(d, hang, hang, hang, hang, hang, pause)(i)
	c.whileWriting([]*machine{from}, timeout/4, d, func() {
		for range 5 {
			_ = from.transferTo(to, 2*timeout) // it fails
			time.Sleep(d.duration(timeout/10, timeout))
		}
	})
	heal()
	c.checkRecovery()
}

// transferTo asks the machine's member to move the leadership.
func (m *machine) transferTo(to *machine, timeout time.Duration) error {
	done, asked := make(chan error, 1), m.member
	m.logf("transfer to %s", to)
	asked.process.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout) // by the member's clock
		defer cancel()
		done <- asked.node.TransferLeadership(ctx, to.member.id)
	})
	select {
	case err := <-done:
		return err
	case <-asked.process.Done():
		return asked.process.Err()
	}
}

// whileWriting requires that all writes at machines succeed until do returns. A transfer
// holds writes back for two election timeouts at most.
func (c *cluster) whileWriting(machines []*machine, interval time.Duration, d dice, do func()) {
	over := make(chan struct{})
	var writers sync.WaitGroup
	for _, m := range machines {
		writers.Go(func() {
			for sleep(d.duration(interval/20, 2*interval), over) {
				ctx, cancel := context.WithTimeout(context.Background(), 5*c.plan.timeout)
				if err := m.commit(ctx); err != nil {
					c.failf(ruleTransfers, "%v", err)
				}
				cancel()
			}
		})
	}
	do()
	close(over)
	writers.Wait()
}
