// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/support/testage"
)

const (
	ruleChain     = "a continuous backup restores the states of one history"
	ruleArchived  = "a continuous backup reaches the last write"
	ruleOneChain  = "only a second history begins a second chain"
	ruleLostChain = "a chain with lost writes is left alone"
	ruleWindow    = "pruning keeps the window"

	stateChainGap    = "a chain has a gap"
	stateChainForked = "a cluster begins a second chain"
	stateChainPruned = "a chain is pruned"
)

var chainStates = []string{stateChainGap, stateChainForked, stateChainPruned}

// chainServer has the targets of continuous backups, as a file server would.
const chainServer = host.Root + "/chains"

// chains is the continuous backup of a run.
type chains struct {
	dice
	every, keep time.Duration
	shared      bool                // all members have the same target
	identity    *age.X25519Identity // nil: nothing is encrypted
	flaky       bool                // the server has outages
	outages     int                 // reasons for which the server is away
}

// drawChains returns nil for a run without a continuous backup.
func drawChains(p *plan, b *backups) *chains {
	d := newDice(p.seed, 73)
	if !p.uses(withChains) {
		return nil
	}
	c := &chains{
		dice: d, every: pick(d, time.Second, time.Second, 3*time.Second), keep: d.duration(2*time.Second, 30*time.Second),
		shared: !d.oneIn(4), flaky: d.oneIn(3),
	}
	if b.every == 0 && d.oneIn(2) { // the checks of snapshots do not decrypt
		c.identity = testage.NewIdentity()
	}
	if d.oneIn(2) && !p.keepsLog && !p.space.tight() && p.fleet.fork == nil && p.focus.name != "endurance" { // a tiny log leaves more gaps than pieces
		p.sizes.trailing = 4 << 20
	}
	// A short window makes idle members look at the target, which would hide a change that they miss.
	// A fork needs that look, because one side may continue the other's chain after a gap.
	if p.fleet.fork == nil && newDice(p.seed, 74).oneIn(3) {
		c.keep = 24 * time.Hour
	}
	must(os.Mkdir(chainServer, 0o700))
	return c
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// chainTarget is a directory of the server. A stray has that of its original.
func (m *machine) chainTarget() string {
	if m.cluster.chains.shared {
		return "all"
	} else if name := m.settings["name"]; name != "" {
		return "of-" + name
	}
	return "of-" + m.Name // its bare name would count as its disk
}

// archiveLog may set a shorter window than the settings allow.
func (m *machine) archiveLog(c *settings.Config) {
	if s := m.cluster.chains; s != nil && m.role != agent && m != m.cluster.spare && !m.atSite && !m.fleet.unarchived {
		c.ContinuousBackupTo, c.ContinuousBackupEvery, c.ContinuousBackupKeep = filepath.Join(chainServer, m.chainTarget()), s.every, s.keep
		c.BackupRecipients = m.cluster.backupRecipients()
	}
}

// backupRecipients returns the setting of all members that save snapshots or chains.
func (c *cluster) backupRecipients() []string {
	if c.chains != nil && c.chains.identity != nil {
		return []string{c.chains.identity.Recipient().String()}
	}
	return []string{settings.NoEncryption}
}

// unmount takes the server away. The targets then look empty, or fail with ENOTDIR.
func (s *chains) unmount() (mount func()) {
	s.outages++
	if s.outages == 1 {
		must(os.Rename(chainServer, chainServer+"-away"))
		if s.oneIn(2) {
			must(os.WriteFile(chainServer, nil, 0o600))
		}
	}
	return func() {
		s.outages--
		if s.outages == 0 {
			must(errors.Join(os.RemoveAll(chainServer), os.Rename(chainServer+"-away", chainServer)))
		}
	}
}

// watchChains causes the outages, and checks each pruning.
func (c *cluster) watchChains() {
	s := c.chains
	if s == nil {
		return
	}
	c.logf("continuous backup every %s for %s, shared: %t, encrypted: %t", s.every, s.keep, s.shared, s.identity != nil)
	for oldest := map[string]string{}; ; time.Sleep(time.Second) {
		dirs, _ := filepath.Glob(chainServer + "/*/cleat-*-chain*") // the patterns are valid
		for _, dir := range dirs {
			markers, _ := filepath.Glob(dir + "/*.verified")
			if was := oldest[dir]; was != "" && !slices.Contains(markers, was) {
				c.checkWindow(was, markers)
			}
			if len(markers) > 0 {
				oldest[dir] = markers[0]
			}
		}
		if s.flaky && s.oneIn(10) {
			length := s.duration(100*time.Millisecond, 15*time.Second)
			c.logf("the server of the chains is away for %s", length)
			time.AfterFunc(length, s.unmount())
		}
	}
}

var uptimePattern = regexp.MustCompile(`Z-u(\d+)-`)

// checkWindow requires a base from before the window. No uptime is ahead of the fastest clock.
func (c *cluster) checkWindow(gone string, markers []string) {
	c.reach(stateChainPruned)
	since := time.Duration(float64(host.Now())*(1+c.plan.drift)) - c.chains.keep
	if !slices.ContainsFunc(markers, func(name string) bool {
		uptime, err := time.ParseDuration(uptimePattern.FindStringSubmatch(name)[1] + "s")
		return err == nil && uptime < since
	}) {
		c.failf(ruleWindow, "%s is gone, and none of %q is from before the uptime %s", gone, markers, since)
	}
}
