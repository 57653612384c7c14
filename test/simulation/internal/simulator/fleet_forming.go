// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// forming is a way in which the voters become a cluster.
type forming string

const (
	atOnce           forming = "" // with equal settings and a cluster token
	oneByOne         forming = "with equal settings, in any order"
	fromEmptyFounder forming = "from a founder that has stored nothing"
	fromUsedFounder  forming = "from a founder that has data"
)

// bootstraps reports whether the voters found their cluster without init. A single one does not, because
// no other machine could tell it of an earlier cluster.
func (p *plan) bootstraps() bool {
	return p.voters > 1 && (p.fleet.forming == atOnce || p.fleet.forming == oneByOne)
}

const clusterTokenFile = host.Root + "/cluster-token"

// joinWrites is about how often a machine changes its disk until it has joined.
const joinWrites = 60

// startVoters returns when each voter has joined. They get the same setting join.
func (c *cluster) startVoters(voters []*machine) {
	if err := os.WriteFile(clusterTokenFile, []byte(rand.Text()+rand.Text()), 0o600); err != nil {
		panic(err)
	}
	for _, m := range allBut(c.members(), voters...) { // a learner may become the only member that can admit others
		m.settings["cluster-token-file"] = clusterTokenFile
	}
	d, founder, way := newDice(c.plan.seed, 32), voters[0], c.plan.fleet.forming
	grows := way == fromEmptyFounder || way == fromUsedFounder
	if grows {
		founder.runAlone(d)
		founder.settings["join"] = joinOf(voters)
	}
	for _, m := range voters {
		m.beginJob(newDice(d.Uint64(), 0), func(j *job) {
			defer j.interruptJoin()()
			if grows && m != founder {
				j.joinFounder(founder, voters)
			}
			m.settings["join"], m.settings["cluster-token-file"] = joinOf(voters), clusterTokenFile
			if grows && (j.oneIn(3) || !m.reload()) {
				m.kill()
			}
			if way == oneByOne {
				time.Sleep(j.duration(time.Millisecond, time.Second))
			}
			m.start()
			if !grows && !c.plan.bootstraps() {
				j.foundAlone()
			}
			j.awaitVote(founder)
		})
	}
	defer c.rotateKeyWhileForming(founder)()
	defer c.reloadWhileForming(d)()
	time.Sleep(time.Nanosecond) // a fault must not start a machine that has no settings
	c.formUnderFaults()
	c.awaitJobs()
}

func (j *job) foundAlone() {
	j.until("it has founded a cluster", func() error { return j.found(new(admin.InitRequest)) })
}

func (j *job) awaitVote(founder *machine) {
	j.until("it has joined", func() error {
		if r := j.running(); r == nil || j.clusterID() != founder.clusterID() || !slices.Contains(r.voters(), r.id) {
			return fmt.Errorf("it is no voter of the cluster of %s: %v", founder, j.refused)
		}
		return nil
	})
}

// runAlone starts the founder. If it gets data, the operator takes an image of its disk.
func (m *machine) runAlone(d dice) {
	m.logf("the cluster grows %s", m.cluster.plan.fleet.forming)
	m.settings["cluster-token-file"] = clusterTokenFile
	m.start()
	j := &job{machine: m, dice: d}
	j.foundAlone()
	if m.cluster.plan.fleet.forming == fromUsedFounder {
		heal := j.failSync(pick(d, 1, 1, 2, 3), func(path string) bool { return path == "" || strings.HasPrefix(path, "early") })
		j.until("it has data", func() error {
			_, err := m.command("cert", "issue", "early", "--force", "--out", m.path("early"))
			return err
		})
		heal()
		m.checkIdentity("early/early.key")
		m.cluster.fleet.loneFounder = readFiles(m.path("data"))
	}
}

func (j *job) awaitReady() {
	for j.step = "it is ready"; !j.process.Running() || !j.ready; {
		time.Sleep(10 * time.Millisecond)
	}
}

// joinFounder adds a machine, which may wait without settings first: by the cluster token, by an
// invitation in its settings, or by cleatctl join.
func (j *job) joinFounder(founder *machine, voters []*machine) {
	const byClusterToken, bySettings, byCommand = 0, 1, 2
	way, token := pick(j.dice, byClusterToken, bySettings, bySettings, byCommand), ""
	if way == byCommand || !j.oneIn(3) {
		j.start()
		j.awaitReady()
	}
	time.Sleep(j.duration(time.Millisecond, j.cluster.plan.timeout))
	if way != byClusterToken {
		j.until("there is an invitation", func() error {
			output, err := founder.command("invite")
			token = tokenPattern.FindString(output)
			return err
		})
	}
	switch way {
	case byCommand:
		j.joinByCommand(founder, token)
		return
	case bySettings:
		j.Disk.WriteFile("token", token)
		order := append(allBut(voters, founder), founder) // those before it may be outside the cluster
		if j.oneIn(4) {
			order = shuffled(j.dice, order)
		}
		j.settings["join"], j.settings["token-file"] = joinOf(allBut(order, j.machine)), j.path("token")
	default:
		j.settings["join"], j.settings["cluster-token-file"] = joinOf(voters), clusterTokenFile
	}
	if j.oneIn(2) || !j.reload() {
		j.kill()
	}
	j.start()
	j.awaitVote(founder)
}

// joinByCommand joins a machine that waits, or one that has founded a cluster by mistake, whose data
// must be kept. That cluster would save backups, and their checks know only one.
func (j *job) joinByCommand(founder *machine, token string) {
	if c := j.cluster; c.backups.every == 0 && c.chains == nil && !j.oneIn(3) {
		j.foundAlone()
	}
	former := j.member
	args := []string{"join", "--no-wait", "--token", token}
	j.until("cleatctl join succeeds", func() error {
		if j.clusterID() == founder.clusterID() {
			return nil
		}
		_, err := j.command(append(args, founder.address(peerPort))...)
		if says(err, "give up this member's data") {
			args = append(args, "--discard")
		}
		return errors.Join(err, errors.New("it has not joined"))
	})
	j.awaitVote(founder)
	if former != nil && !j.holdsData(former.id) {
		j.cluster.failf(ruleKept, "%s has deleted the data of member %x", j.machine, former.id)
	}
}

// interruptJoin lets the machine crash before some of its next writes, or of those during
// which a temporary directory exists. A second crash may hit the start that finishes the join.
// Or one sync fails instead.
func (j *job) interruptJoin() (disarm func()) {
	var disarms []func()
	dir, writes := pick(j.dice, "", "", "data/kept.new", "data/kept.new", "data/joining"), joinWrites
	if dir != "" {
		writes /= 4
	}
	exists := func(string) bool { return j.has(dir) }
	for at := 0; len(disarms) < 2 && j.IntN(5) < 3; {
		at += 1 + j.IntN(writes)
		crash := pick(j.dice, j.kill, j.PowerOff)
		disarms = append(disarms, j.Disk.BeforeChange(at, exists, func() {
			j.logf("it crashes before a write")
			j.cluster.reach(stateJoinInterrupted)
			time.AfterFunc(time.Millisecond, j.start)
			crash()
		}))
	}
	if len(disarms) == 0 && !j.oneIn(3) {
		disarms = append(disarms, j.failSync(1+j.IntN(writes/2), exists))
	}
	return together(append(disarms, j.checkKept)...)
}

// failSync makes the n-th sync of the matching files fail. systemd must restart cleatd then.
func (j *job) failSync(n int, matches func(path string) bool) (disarm func()) {
	heal, f := nothing, host.DiskFault{Fails: pick(j.dice, diskErrors...), SyncsOnly: true, Once: true}
	disarm = j.Disk.BeforeSync(n, matches, func() { heal = j.breakDisk(f) })
	return together(disarm, func() { heal() })
}

// formUnderFaults injects ordinary faults while the voters start, in some runs.
func (c *cluster) formUnderFaults() {
	d, p := newDice(c.plan.seed, 30), *c.plan
	if !d.oneIn(3) && !p.wants("forming") {
		return
	}
	p.kinds = shuffled(d, slices.Concat(processFaults, networkFaults, diskFaults))[:4]
	length, over := d.duration(time.Second, 4*time.Second), make(chan struct{})
	var faults sync.WaitGroup
	for n := range 2 + d.IntN(10) {
		if f := p.drawFault(d, 1000+n, length, 0.7); !p.leftOut[f.number] {
			c.report.Faults = append(c.report.Faults, f.String())
			faults.Go(func() { c.inject(f, over) })
		}
	}
	time.Sleep(length)
	close(over)
	faults.Wait()
	c.reach(stateFormsUnderFaults)
}
