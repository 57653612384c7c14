// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// Faults of the fleet change the members while the cluster keeps its history. Most leave
// work for the operator, who begins it beside the other faults:
//
//	fault ─► member is condemned ─► removed ─► disk emptied ─► joins ─► healthy
//	         └─────────────────────── one job ───────────────────────────┘
//
// Nothing counts on a condemned member, and the other voters are always a majority. An
// episode ends when all jobs are done.
var fleetFaults = []*kind{
	lostDiskFault, lostLogFault, removalFault, exodusFault, promotionFault,
	{"bit rot", 1.2, rot}, repairFault,
	moveFault, rotationFault, upgradeFault, oldImageFault, namesakeFault,
}

const (
	ruleJobs      = "the documented steps repair a member"
	ruleRemoval   = "a member believes only a real removal"
	ruleQuorum    = "a removal does not take the quorum"
	ruleKept      = "the data of a former member stays until the new one has its history"
	ruleOutdated  = "a process with outdated data ends before it votes"
	ruleEvicts    = "a running member is not evicted"
	ruleUpgrades  = "the data format rises when all members read it"
	ruleReturns   = "a machine that replaces a member joins the same cluster"
	ruleKeptWhole = "the data of a former member is kept as a complete directory"
	ruleNoCopy    = "a new member is not reported as a copy"
	ruleListed    = "the member list has the present members, roles and addresses"
)

// Two log records are events of a join.
const (
	admits   event = "member admitted"
	admitted event = "admitted to the cluster"
)

const (
	stateFormsUnderFaults = "a cluster forms under faults"
	stateJoinInterrupted  = "a machine crashes while it joins"
	stateReplacedByToken  = "a machine replaces the member of its name"
	stateInvited          = "a removed member is replaced by invitation"
	stateRejoined         = "a removed member rejoins and deletes its old data"
	statePromoted         = "a permanent learner is promoted"
	stateRotRefused       = "a member refuses a corrupt file"
	stateSwapped          = "members swap their addresses"
	stateImageRefused     = "a member refuses an old image of its disk"
	stateNamesake         = "a namesake is refused"
	stateSuccession       = "a member changes the configuration after it has installed a checkpoint"
	stateUpgraded         = "the data format rises"
	stateKeyMissed        = "a machine misses a rotation of the cluster key"
	stateKeyRotated       = "the cluster key is rotated"
)

var fleetStates = []string{
	stateFormsUnderFaults, stateReplacedByToken, stateInvited, stateRejoined, statePromoted, stateRotRefused, stateSwapped,
	stateImageRefused, stateNamesake, stateUpgraded, stateKeyRotated, stateKeyMissed, stateJoinInterrupted, stateForkReported, stateForkDiverges, stateSuccession,
}

// fleet is what the operator remembers of the cluster.
type fleet struct {
	removals    []*removal // that have begun
	wiped       []uint64   // members whose disks were emptied
	moves       int        // faults that have changed addresses
	addresses   int        // handed out so far
	loneFounder files      // an image of the founder before anybody joined
	rotates     bool       // a rotation of the CA may have begun
	replacedKey string     // ID of a cluster key that was certainly rotated
	successor   *member    // the last voter that was left behind, and has installed a checkpoint

	quiet     quiet
	strays    int  // made so far
	namesakes int  // that run now
	ranTwice  bool // a member has, which may end the checks of package consensus
}

// machineFleet is what the operator remembers of a machine.
type machineFleet struct {
	job            *job          // nil: none
	condemned      uint64        // the last member that was given up
	stoppedCleanly *host.Process // the last one that has
	starts         int           // of members, up to their open log
	former         uint64        // the member that rejoins, until the new one has started
	moved          bool          // its address or its member has changed since the cluster formed
	asksFirst      *machine      // the first in its setting join, which may be itself; nil: the usual order
	upgraded       bool          // to the newest format
	older          bool          // its version lacks the newest format
	stray          bool
	unarchived     bool // it has no continuous backup
	corruption     corruption
	repairs        int      // that the machine has completed
	image          files    // of its data directory
	imaged         uint64   // the member in it
	imageKnows     []uint64 // the other members at that time
}

// job is the operator's work on one machine.
type job struct {
	*machine
	dice
	step string // what the operator waits for
	// latent: the member may respond although its data is corrupt or outdated, so cleat
	// cannot know that the quorum must do without it.
	latent bool
}

// begin starts a job on a machine that has none.
func (i *injection) begin(m *machine, work func(*job)) *job {
	return m.beginJob(newDice(i.seed, 1), work)
}

func (m *machine) beginJob(d dice, work func(*job)) *job {
	j := &job{machine: m, dice: d}
	m.fleet.job = j
	go func() {
		work(j)
		m.logf("the operator is done")
		m.fleet.job = nil
	}()
	return j
}

// until repeats a step until it succeeds. If it never does, awaitJobs reports that.
func (j *job) until(step string, try func() error) {
	j.logf("the operator waits until %s", step)
	for {
		j.step = step
		err := try()
		if err == nil {
			return
		}
		j.step = fmt.Sprintf("%s: %v", step, err)
		time.Sleep(j.duration(50*time.Millisecond, time.Second))
	}
}

// ask runs a command at a random member that serves.
func (c *cluster) ask(d dice, args ...string) (string, error) {
	for _, m := range shuffled(d, c.members()) {
		if m.running() != nil && m.ready {
			return m.command(args...)
		}
	}
	return "", errors.New("no member serves")
}

// command runs cleatctl for as long as an operator waits.
func (m *machine) command(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return m.cleatctl(ctx, args...)
}

// callSocket connects to the machine's Unix socket, which works with any CA.
func (m *machine) callSocket(timeout time.Duration, call func(context.Context, *grpc.ClientConn) error) error {
	conn, err := grpc.NewClient("unix://"+m.path("socket"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return call(ctx, conn)
}

// awaitJobs requires that the operator's work ends once nothing else is broken. Jobs may
// have to wait for each other, and a replacement for the silence of the former member.
func (c *cluster) awaitJobs() {
	busy := func() []*machine {
		return slices.DeleteFunc(c.members(), func(m *machine) bool { return m.fleet.job == nil })
	}
	limit := time.Duration(1+len(busy()))*c.recovery() + 45*c.plan.timeout
	for end := time.Now().Add(limit); len(busy()) > 0; time.Sleep(100 * time.Millisecond) {
		if m := busy()[0]; time.Now().After(end) {
			c.failf(ruleJobs, "%s after the last fault, the operator of %s still waits until %s", limit, m, m.fleet.job.step)
			return
		}
	}
}

// intact reports whether the cluster can count on the machine's member.
func (m *machine) intact() bool { return m.member != nil && m.member.id != m.fleet.condemned }

// intactBut returns the intact members except one.
func (c *cluster) intactBut(but *machine) []*machine {
	return slices.DeleteFunc(c.members(), func(m *machine) bool { return m == but || !m.intact() })
}

// victim returns a member without a job that fits, if possible the fault's target. It
// returns nil if there is none.
func (i *injection) victim(fits func(*machine) bool) *machine {
	for _, m := range slices.Concat([]*machine{i.machine}, i.others()) {
		if m.role != agent && m.fleet.job == nil && m.intact() && fits(m) {
			return m
		}
	}
	return nil
}

// expendable reports whether cleat promises to survive the loss of the member.
func (m *machine) expendable() bool { return m.cluster.isMajority(m.cluster.intactBut(m)) }
