// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/rand"
	"slices"
	"time"

	"github.com/cleatd/cleat/state"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleAwaits       = "an unused founder that has seen a cluster serves no second one"
	ruleServesAlone  = "an unused founder that awaits no cluster serves"
	ruleRefusalFinal = "an invited machine exits when a member refuses it"
)

const retriesJoin event = "cannot join the cluster; retrying every second"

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

// playApplicants lets an invited machine and an unused founder meet an obstacle. The
// founder may then change its owner on a failing disk.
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
	a.install()
	a.settings["join"], a.settings["cluster-token-file"] = joinOf(slices.Concat([]*machine{a.machine}, shuffled(d, c.members()))), clusterTokenFile
	if o == foreignToken {
		a.checkIndependence()
	} else {
		a.checkPatience(o)
	}
	c.checkRecovery()
	if change := c.plan.fleet.ownerChange; change != nil {
		a.serveAlone()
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

func (a *applicant) serves() bool { return a.ready && a.process.Running() }

// restart returns when the new process serves, has exited, or has asked all in join once.
func (a *applicant) restart() {
	pick(a.dice, a.kill, a.PowerOff)()
	a.startOnce()
	retries, done := false, a.process.Done()
	go func() { retries = a.cluster.awaitFrom(retriesJoin, done, a.machine) }()
	a.awaitExitOr(func() bool { return a.ready || retries })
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

// checkRefusal requires that a refusal is final, although other members do not respond,
// and that a disk error is not.
func (a *applicant) checkRefusal(o obstacle) {
	a.Disk.WriteFile("token", a.insist("invite"))
	a.settings["join"], a.settings["token-file"] = joinOf(shuffled(a.dice, a.cluster.members())), a.path("token")
	a.excuse(func(err error) bool { return isFinal(err) && !namesDiskError(err) })
	defer a.obstruct(o)()
	heal := a.failSync(1+a.IntN(6), func(string) bool { return a.has("data/joining") })
	a.restart()
	heal()
	a.restart()
	sleep(a.cluster.recovery(), a.process.Done())
	a.require(isFinal(a.process.Err()), ruleRefusalFinal)
	a.PowerOff()
}

// checkPatience requires that the founder waits for the cluster, also once that is out of
// reach.
func (a *applicant) checkPatience(o obstacle) {
	a.excuse(func(err error) bool { return isFinal(err) && (says(err, "has the name") || says(err, "token")) })
	heal := a.obstruct(o)
	a.restart()
	a.require(!a.serves(), ruleAwaits)
	a.kill()
	heal()
	defer a.block(a.cluster.members())()
	if a.oneIn(3) {
		delete(a.settings, "cluster-token-file")
	}
	a.restart()
	a.require(!a.serves(), ruleAwaits)
	a.kill()
}

// serveAlone requires that the founder serves once join no longer names the cluster.
func (a *applicant) serveAlone() {
	clear(a.settings)
	if !a.serves() {
		a.fleet.older = false
		a.restart()
	}
	a.require(a.serves(), ruleServesAlone)
}

// checkIndependence requires that the founder does not wait for a cluster with another
// token, wherever its first calls break.
func (a *applicant) checkIndependence() {
	a.Disk.WriteFile("cluster-token", rand.Text()+rand.Text())
	a.settings["cluster-token-file"] = a.path("cluster-token")
	heal := each(a.cluster.members(), func(m *machine) func() {
		return host.Inject(host.LinkFault{Links: []host.Link{{From: a.Machine, To: m.Machine}}, ResetAt: 1 + a.IntN(6)})
	})
	a.restart()
	heal()
	a.awaitExitOr(a.serves)
	a.require(a.serves(), ruleServesAlone)
}
