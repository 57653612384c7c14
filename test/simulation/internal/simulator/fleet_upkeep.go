// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/state"
)

var (
	upgradeFault     = &kind{"upgrade", 0.6, upgrade} // a run with it begins with an older data format
	keyRotationFault = &kind{"key rotation", 0, rotateKeyMeanwhile}
	rotationFault    = &kind{"rotation", 0.6, rotate}
)

// drawUpkeep gives some runs an older format, and certificates that expire during most
// outages. Those need clocks that agree.
func (p *plan) drawUpkeep() {
	d := newDice(p.seed, 31)
	if slices.Contains(p.kinds, upgradeFault) {
		p.oldFormat = drawOldFormat(d)
	}
	if (slices.Contains(p.kinds, rotationFault) || slices.Contains(p.kinds, moveFault)) && d.oneIn(2) {
		p.agents = 0 // with agents, no rotation ends and one address stays
	}
	if d.oneIn(8) || p.wants("short certificates") {
		p.certificateLife, p.drift = d.duration(8*time.Second, time.Minute).Round(time.Second), 0
	}
}

// drawOldFormat returns a format from which a rolling upgrade is supported.
func drawOldFormat(d dice) uint32 {
	return uint32(state.MinFormat + d.IntN(state.Format-state.MinFormat))
}

// NewestFormat is that of the version which the machine has installed.
func (p probe) NewestFormat() uint32 {
	if p.fleet.older {
		return state.Format - 1
	}
	if p.fleet.upgraded {
		return state.Format
	}
	return p.cluster.plan.oldFormat
}

// upgrade restarts members with the new version, one after the other. Sometimes the last
// one goes back to the old version, and is upgraded again if it is too late for that.
func upgrade(i *injection) func() {
	healed := make(chan struct{})
	group := slices.Concat([]*machine{i.machine}, i.others())
	group = group[:min(len(group), pick(i.dice, 1, 2, len(group), len(group)))]
	go func() {
		for n, m := range group {
			m.fleet.upgraded = n < len(group)-1 || m.fleet.job != nil || !i.oneIn(3)
			if !m.fleet.upgraded {
				m.excuse(m.upgradeIfTooOld)
			}
			m.terminate()
			if !sleep(i.duration(time.Millisecond, 4*time.Second), healed) {
				return
			}
		}
	}()
	return func() { close(healed) }
}

// finishUpgrade upgrades the remaining members of a healthy cluster.
func (c *cluster) finishUpgrade() {
	if c.plan.oldFormat == 0 {
		return
	}
	c.plan.oldFormat = 0
	for _, m := range c.members() {
		if r := m.running(); r != nil && r.state.MaxFormat() < state.Format {
			m.terminate()
			<-m.process.Done()
			m.start()
		}
	}
	c.checkRecovery()
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	err := eventually(ctx, time.Second, func(context.Context) error {
		for _, m := range c.members() {
			if format := m.member.state.Format(); format != state.Format {
				return fmt.Errorf("%s has format %d", m, format)
			}
		}
		return nil
	})
	if err != nil {
		c.fail(ruleUpgrades, err.Error())
	}
	c.reach(stateUpgraded)
}

// upgradeIfTooOld follows the advice of a member that has exited.
func (m *machine) upgradeIfTooOld(exit error) bool {
	if !says(exit, "install a newer cleatd") {
		return false
	}
	m.fleet.upgraded = true
	time.AfterFunc(time.Second, m.start)
	return true
}

// rotate replaces the cluster key or a certificate of the CA. Commands may fail, and a
// rotation may stay unfinished: the cluster has to work at every step.
func rotate(i *injection) func() {
	c, healed, done := i.cluster, make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		if i.oneIn(3) {
			c.rotateKey(i.dice)
			return
		}
		old := c.issueBeforeRotation(i.dice)
		c.fleet.rotates = true
		_, _ = c.ask(i.dice, "ca", "rotate", pick(i.dice, "--root", "--intermediate"), "--no-wait")
		for sleep(i.duration(100*time.Millisecond, 3*time.Second), healed) {
			if i.endRotation(old) {
				return
			}
		}
	}()
	return func() {
		close(healed)
		<-done
	}
}

// endRotation drops one of the two CAs. That would cut off agents, and end invitations.
// old is a certificate from before the rotation, or nil.
func (i *injection) endRotation(old *revocation) (over bool) {
	c, d := i.cluster, i.dice
	if c.plan.agents > 0 || slices.ContainsFunc(c.members(), func(m *machine) bool { return m.fleet.job != nil }) {
		return false
	}
	if d.oneIn(8) {
		_, _ = c.ask(d, "ca", "rotate", "--abort", "--no-wait")
		return false
	}
	return says(i.finishRotation(old), "none is in progress")
}
