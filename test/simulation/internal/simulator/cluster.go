// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/result"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// cluster is the machines of a run with their clients and checkers.
type cluster struct {
	plan     *plan
	journal  *journal
	settings map[string]string // of all machines
	machines []*machine
	workload *workload.Workload // nil until the first entry is applied

	consensus     *consensus.Checker
	messageFaults []*messageFault

	certificates map[string]*issuance          // by user
	probes       map[*machine]*grpc.ClientConn // with which the simulator checks health
	sockets      int                           // made so far
	dirs         int                           // the same
	armed        []*armed
	lastTarget   *machine
	staying      []func()      // heal the faults that stay during the checks
	backlog      int           // bytes that were written during outages
	catchUp      time.Duration // that members may need for these, under the faults that stay
	renewed      time.Duration // when members have replaced what they issued by a wrong clock
	fleet        fleet
	seats        *seats // nil: the setting voters is not set
	pressure     pressure
	corrupted    *machine // whose data the simulator changes
	tie          tie
	diverged     *member // that applies another command than the others

	firstCluster uint64 // the ID of the one that the workload knows
	backups      *backups
	chains       *chains  // nil: no continuous backup
	spare        *machine // for copies of data directories
	spareInUse   bool
	witness      *witness // nil until the disasters begin
	copies       int      // recovered so far

	home            uint64             // the ID of the cluster that has formed; zero until then
	admissions      map[memberID]int64 // the revision of a member's cluster before its first start
	origins         map[uint64]bool    // the clusters of which a member has started
	outside         *outsideCA         // nil: none
	site            *site              // nil: none
	revocations     revocations
	clientsFinished bool

	report result.Report
	ended  chan struct{} // closed at the end, or at the first violation
}

func newCluster(p *plan, log io.Writer) *cluster {
	backups := drawBackups(p)
	c := &cluster{
		backups: backups, chains: drawChains(p, backups), outside: newOutsideCA(p), admissions: map[memberID]int64{}, origins: map[uint64]bool{},
		plan: p, journal: newJournal(log), certificates: map[string]*issuance{}, probes: map[*machine]*grpc.ClientConn{}, ended: make(chan struct{}),
		report: result.Report{Seed: p.seed, Focus: p.focus.name, Plan: p.String(), Reached: map[string]int{}},
		settings: map[string]string{
			"election-timeout": p.timeout.String(), "raft-log": p.logStore, "bcrypt-cost": "4", repairsPerDay: fmt.Sprint(p.repairsPerDay), "reserve-bytes": "262144",
			"watch-progress-interval": "2s",
		},
	}
	c.consensus = consensus.New(consensus.Config{Fail: c.fail, Reach: c.reach, Outside: host.Outside, Now: host.Now, Loyalty: p.timeout / 2})
	if p.certificateLife > 0 {
		c.settings["cert-ttl"] = p.certificateLife.String()
	}
	for _, state := range slices.Concat(rareStates, corruptionStates, spaceStates, backupStates, chainStates, disasterStates, fleetStates, repairStates, seatStates, revocationStates, siteStates, consensus.States, workload.States) {
		c.report.Reached[state] = 0
	}
	p.space.configure(c.settings)
	p.tuning.configure(c.settings)
	return c
}

// run forms the cluster and plays all episodes.
func (c *cluster) run() {
	defer c.end()
	c.logf("%s", c.plan)
	go c.watchChains()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if err := c.form(ctx); err != nil {
		c.failf(ruleForms, "%v", err)
	}
	c.settleHome()
	c.beginRevocations()
	if c.plan.fleet.fork != nil {
		c.playFork()
		return
	}
	c.limitSeats()
	c.openSite()
	c.limitSpace()
	c.workload.Start()
	for _, e := range c.plan.episodes {
		c.play(e)
	}
	c.finishUpgrade()
	c.liftSpaceLimits()
	c.finishClients()
	c.checkLedger()
	c.closeSite()
	c.checkBounds(c.members())
	c.checkBackups()
	c.checkAgentFailover()
	if t := c.plan.tuning; t.hashInterval == 0 && t.retention == 0 { // disasters need writes, and the whole history
		c.playDisasters()
	}
	c.checkChains(c.members())
	c.checkCorruptionAlarm()
}

func (c *cluster) end() {
	select {
	case <-c.ended:
	default:
		close(c.ended)
	}
}

func (c *cluster) logf(format string, args ...any) { c.journal.printf("", format, args...) }

// fail reports a violation, and ends the run.
func (c *cluster) fail(rule, text string) {
	c.logf("VIOLATION %s: %s", rule, text)
	c.report.Violations = append(c.report.Violations, result.Violation{Rule: rule, Text: text})
	c.end()
}

func (c *cluster) failf(rule, format string, args ...any) { c.fail(rule, fmt.Sprintf(format, args...)) }

// reach counts a rare state.
func (c *cluster) reach(state string) {
	if _, listed := c.report.Reached[state]; !listed {
		panic("not among the rare states: " + state)
	}
	c.report.Reached[state]++
}

func (c *cluster) addMachine(role memberRole) *machine {
	name := fmt.Sprint(string(role[0]), len(c.probes)+1)
	m := &machine{Machine: host.NewMachine(name), cluster: c, role: role, settings: map[string]string{}, excuses: map[*excuse]bool{}}
	d := newDice(c.plan.seed, 100+uint64(len(c.machines)))
	m.SetClock(1+c.plan.drift*(2*d.Float64()-1), 0)
	c.machines = append(c.machines, m)
	c.probes[m] = m.connect("root")
	return m
}

// members returns the machines that are no agents.
func (c *cluster) members() []*machine {
	return slices.DeleteFunc(slices.Clone(c.machines), func(m *machine) bool { return m.role == agent })
}

// form starts the voters, and then invites learners and agents.
func (c *cluster) form(ctx context.Context) error {
	for range c.plan.voters {
		c.addMachine(voter)
	}
	voters := c.machines
	for range c.plan.learners {
		c.addMachine(learner)
	}
	for range c.plan.agents {
		c.addMachine(agent)
	}
	// A fault must not start the others: a learner would not read the token that it gets later.
	var release []func()
	for _, m := range c.machines[len(voters):] {
		release = append(release, m.hold())
	}
	c.startVoters(voters)
	err := c.awaitHealth(ctx, voters)
	for i, m := range c.machines[len(voters):] {
		switch {
		case err != nil:
		case m.role == learner:
			err = c.invite(ctx, m)
			release[i]()
		default:
			release[i]()
			if err = c.logIn(ctx, m); err == nil {
				err = c.logInTenant(ctx, m)
			}
		}
	}
	if err != nil {
		return err
	}
	return c.awaitHealth(ctx, c.machines)
}

// invite gives a machine with an empty disk the settings to join as a learner.
func (c *cluster) invite(ctx context.Context, m *machine) error {
	token, err := c.token(ctx, "invite", "--learner")
	if err != nil {
		return err
	}
	m.Disk.WriteFile("token", token)
	m.settings["join"], m.settings["token-file"] = c.machines[0].settings["join"], m.path("token")
	return nil
}

// logIn makes a new machine an agent, with a port on which everybody is root.
func (c *cluster) logIn(ctx context.Context, m *machine) error {
	token, err := c.token(ctx, "token", "create", "--client", "root")
	if err != nil {
		return err
	}
	for m.start(); !m.ready && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	if _, err := m.cleatctl(ctx, "login", "--agent", "--token", token, c.machines[0].address(caPort)); err != nil {
		return err
	}
	m.settings["listen-agent"] = "root@" + agentAddress
	m.terminate()
	<-m.process.Done()
	m.start()
	return nil
}
