// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/rand"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleInitRefuses  = "init refuses where another cluster may be meant"
	ruleInitServes   = "a machine serves after init"
	ruleShowsRefusal = "the status of an invited machine shows that a member has refused it"
)

// applicant is a machine outside a healthy cluster that asks to get in. It never becomes a
// member, so the cluster stays as it is.
type applicant struct {
	*job
	contact *member // the only one that it reaches
}

// obstacle is a reason for which an applicant is not admitted.
type obstacle string

const (
	noQuorum     obstacle = "a member without a quorum"
	lockedCA     obstacle = "a locked CA"
	lateLock     obstacle = "a CA that is locked during the admission"
	newerFormat  obstacle = "a newer format"
	takenName    obstacle = "a member with its name"
	foreignToken obstacle = "another cluster token"
)

// playApplicants lets an invited machine and one with a cluster token meet an obstacle. The
// second then founds a cluster of its own, and may change its owner on a failing disk.
func (c *cluster) playApplicants(d dice) {
	o, contact := c.plan.fleet.obstacle, c.resolve(follower, d).running()
	if contact == nil || !contact.isSteady() || contact.state.Format() < state.Format {
		return
	}
	c.logf("APPLICANTS meet %s at %s", o, contact.machine)
	if o == lockedCA || o != noQuorum && o != foreignToken && d.oneIn(2) {
		c.newApplicant(contact, d).checkRefusal(o)
	}
	a := c.newApplicant(contact, d)
	a.checkPatience(o)
	c.checkRecovery()
	a.install()
	if change := c.plan.fleet.ownerChange; change != nil {
		change(a)
	}
	if a.has("data/agent") && d.oneIn(2) {
		a.changeUser()
	}
	a.PowerOff()
}

func (c *cluster) newApplicant(contact *member, d dice) *applicant {
	s := c.newStray(contact.machine)
	s.settings, s.fleet.older = map[string]string{}, c.plan.fleet.obstacle == newerFormat
	s.fleet.unarchived = true // backups in its target would prevent every founding
	return &applicant{&job{machine: s, dice: d}, contact}
}

// isSteady is false if an earlier fault has ended the member, or is about to.
func (m *member) isSteady() bool { return m.machine.running() == m && m.machine.ready }

// require reports a violation, unless the contact may have failed to respond.
func (a *applicant) require(holds bool, rule string) {
	if !holds && a.contact.isSteady() {
		a.cluster.failf(rule, "%s has met %s; it serves: %t, and has exited with: %v", a.machine, a.cluster.plan.fleet.obstacle, a.serves(), a.process.Err())
	}
}

// serves reports whether the machine runs a member or an agent.
func (a *applicant) serves() bool {
	return a.ready && a.process.Running() && (a.running() != nil || a.has("data/agent"))
}

// restart returns when the new process is ready, or has exited.
func (a *applicant) restart() {
	pick(a.dice, a.kill, a.PowerOff)()
	a.startOnce()
	a.awaitExitOr(func() bool { return a.ready })
}

// apply restarts the machine, and returns what it waits for once it has asked all in join.
func (a *applicant) apply() (n *admin.Notice) {
	a.restart()
	a.awaitExitOr(func() bool {
		time.Sleep(100 * time.Millisecond) // to save CPU time
		n = a.waitsFor()
		return a.serves() || n != nil && !strings.Contains(n.What, "is looking for its cluster")
	})
	return n
}

// awaitExitOr returns false if the process runs for long without the condition.
func (a *applicant) awaitExitOr(condition func() bool) bool {
	for end := host.Now() + stopTimeout; !condition() && sleep(10*time.Millisecond, a.process.Done()); {
		if host.Now() > end {
			return false
		}
	}
	return true
}

// obstruct puts the obstacle in place.
func (a *applicant) obstruct(o obstacle) (heal func()) {
	m := a.contact.machine
	others, lift := allBut(a.cluster.members(), m), nothing
	lock := func() {
		a.insist("ca", "lock")
		lift = func() { a.insist("ca", "unlock") }
	}
	switch o {
	case noQuorum:
		lift = cut(linksBetween([]*machine{m}, others))
	case lockedCA:
		lock()
	case lateLock:
		lift = a.Disk.BeforeChange(1, func(string) bool { return a.has("data/joining") }, lock)
	case takenName:
		a.settings["name"], lift = m.Name, func() { delete(a.settings, "name") }
	case foreignToken:
		a.Disk.WriteFile("cluster-token", rand.Text()+rand.Text())
		a.settings["cluster-token-file"] = a.path("cluster-token")
	}
	return together(a.block(others), func() { lift() })
}

// block resets all connections between the applicant and some machines.
func (a *applicant) block(machines []*machine) (heal func()) {
	return host.Inject(host.LinkFault{Links: linksBetween([]*machine{a.machine}, machines), Reset: 1})
}

// insist repeats a command at the contact, and returns the token that it prints, if any.
func (a *applicant) insist(args ...string) (token string) {
	a.cluster.requireSoon(ruleResponses, func() error {
		output, err := a.contact.machine.command(args...)
		token = tokenPattern.FindString(output)
		return err
	})
	return token
}

// checkRefusal requires that the machine reports a refusal, although other members do not respond,
// and that it does not take a disk error for one.
func (a *applicant) checkRefusal(o obstacle) {
	a.Disk.WriteFile("token", a.insist("invite"))
	a.settings["join"], a.settings["token-file"] = joinOf(shuffled(a.dice, a.cluster.members())), a.path("token")
	defer a.obstruct(o)()
	heal := a.failSync(1+a.IntN(6), func(string) bool { return a.has("data/joining") })
	n := a.apply()
	a.require(!isRefusal(n) || !namesDiskError(n.What), ruleFailedStart)
	heal()
	a.apply()
	a.require(a.awaitAny(a.cluster.recovery(), func() bool { return isRefusal(a.waitsFor()) }), ruleShowsRefusal)
	a.checkHasNothing()
	a.PowerOff()
}

// checkPatience requires that a machine which is the first in join founds no cluster, also once
// the others are out of reach, and not even on request.
func (a *applicant) checkPatience(o obstacle) {
	members := a.cluster.members()
	a.settings["join"], a.settings["cluster-token-file"] = joinOf(slices.Concat([]*machine{a.machine}, shuffled(a.dice, members))), clusterTokenFile
	check := func() {
		a.require(a.apply() != nil, ruleWaits)
		a.require(says(a.sendInit(new(admin.InitRequest)), "--force-new-cluster"), ruleInitRefuses)
		a.checkHasNothing()
		a.kill()
	}
	heal := a.obstruct(o)
	check()
	heal()
	if a.oneIn(3) { // only the response of a member is left as a reason
		delete(a.settings, "cluster-token-file")
	} else {
		defer a.block(members)()
	}
	check()
}
