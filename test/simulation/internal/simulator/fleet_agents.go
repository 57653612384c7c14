// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleAgentFinds = "an agent serves if it reaches any member with a quorum"

// agentPatience covers an agent's check of its member and the search for another, by the
// slowest clock.
const agentPatience = 40 * time.Second

// agentRedial covers the dial of an avoided member, by the agent's clock. An agent whose
// connection breaks must not wait for its next check.
const agentRedial = 5 * time.Second

// agentRefresh is when every agent has read the list of members for the second time.
const agentRefresh = 30 * time.Second

// agentsKnow reports whether every agent has a member's address among its endpoints. One that has
// read the list of members while that member was removed lacks it until it reads the list again.
func (c *cluster) agentsKnow(m *machine) bool {
	for _, a := range allBut(c.machines, c.members()...) {
		bundles, _ := filepath.Glob(a.path("data/agent/users/*/bundle.json")) // the pattern is valid
		for _, path := range bundles {
			text, err := os.ReadFile(path)
			if err != nil || !strings.Contains(string(text), "https://"+m.address(clientPort)) {
				return false
			}
		}
	}
	return true
}

// checkAgentFailover leaves an agent one useful member, then only the others, and then the
// first one again. It needs an agent that knows all addresses.
func (c *cluster) checkAgentFailover() {
	d, members := newDice(c.plan.seed, 34), c.members()
	agents, m := allBut(c.machines, members...), pick(d, members...)
	if !m.expendable() {
		m = members[len(members)-1] // a learner, if there is one
	}
	changed := c.fleet.moves > 0 || len(c.fleet.removals) > 0 || c.fleet.rotates || c.plan.certificateLife > 0
	if len(agents) == 0 || changed || c.plan.tuning.hashInterval > 0 || !m.expendable() || !d.oneIn(3) && c.plan.focus.name != "watches" {
		return
	}
	time.Sleep(agentRefresh - min(agentRefresh, host.Now())) // the agent may be older than a learner
	a, others := pick(d, agents...), allBut(members, m)
	if !d.oneIn(4) { // the member reaches each deadline before the agent
		m.SetClock(1+c.plan.drift, 0)
		a.SetClock(1-c.plan.drift, 0)
	}
	refused := host.LinkFault{Links: linksBetween([]*machine{a}, others), Reset: 1}
	isolated := host.LinkFault{Links: linksBetween([]*machine{m}, others), Cut: true}
	redial := time.Duration(float64(agentRedial)/(1-c.plan.drift)) + 4*c.plan.timeout
	patience := []time.Duration{agentPatience, agentPatience, redial}
	for step, f := range []host.LinkFault{refused, isolated, refused} {
		a.logf("step %d of the failover from and to %s", step+1, m)
		heal := host.Inject(f)
		ctx, cancel := context.WithTimeout(context.Background(), patience[step])
		if err := eventually(ctx, time.Second, a.read); err != nil {
			c.failf(ruleAgentFinds, "in step %d of the failover from and to %s: %v", step+1, m, err)
		}
		cancel()
		heal()
		c.checkRecovery()
	}
}
