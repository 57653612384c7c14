// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// These faults hit between the admission of a machine and its first second as a member.
var (
	admitterFault = &kind{"new address of the admitter", 0, moveAdmitter}
	reloadFault   = &kind{"reloads", 0, reloadBesideNewcomer}
)

// newcomerGrace is the second for which a member tolerates an unknown process, by the
// fastest clock.
const newcomerGrace = 700 * time.Millisecond

// moveAdmitter moves a member as soon as the machine that it admits has the response.
func moveAdmitter(i *injection) func() {
	if i.cluster.await(trigger{event: admitted, count: 1}, after(i.cluster.plan.timeout)) != nil {
		i.readdress(i.machine, 1, false)()
	}
	return nothing
}

// reloadBesideNewcomer reloads the other members just after a machine was admitted. Each
// reload makes them look for other clusters.
func reloadBesideNewcomer(i *injection) func() {
	c, newcomer, former, end := i.cluster, i.machine, i.machine.member, host.Now()+newcomerGrace
	isNewcomer := func(o *admin.OtherCluster) bool {
		m := newcomer.member
		return m != nil && (former == nil || m.id != former.id) && o.MemberId == m.id && o.Relation == "copy"
	}
	for _, m := range slices.Repeat(i.others(), 2) {
		time.Sleep(i.duration(20*time.Millisecond, 150*time.Millisecond))
		for n := 0; n < 2 && host.Now() < end && m.intact() && m.reload(); n++ {
			time.Sleep(i.duration(2*time.Millisecond, 20*time.Millisecond))
		}
		if host.Now() < end && slices.ContainsFunc(m.otherClusters(), isNewcomer) && host.Now() < end {
			c.failf(ruleNoCopy, "%s reports %s, which was admitted less than %s ago", m, newcomer, newcomerGrace)
		}
	}
	return nothing
}

// reloadWhileForming injects reloads after the admission of one of the first voters.
func (c *cluster) reloadWhileForming(d dice) (stop func()) {
	over := make(chan struct{})
	var injecting sync.WaitGroup
	if c.plan.fleet.forming != atOnce && d.oneIn(2) {
		f := fault{kind: reloadFault, trigger: trigger{event: admitted, count: pick(d, 1, 2)}, target: source, seed: d.Uint64()}
		injecting.Go(func() { c.inject(f, over) })
	}
	return together(func() { close(over) }, injecting.Wait)
}
