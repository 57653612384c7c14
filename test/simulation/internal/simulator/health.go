// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// healthKey is what the simulator itself writes and reads.
const healthKey = "simulator/health"

// recovery is how long members may need to respond again after the last fault. A message
// on a connection that hangs takes ten election timeouts to fail.
func (c *cluster) recovery() time.Duration {
	return 15*time.Second + 25*c.plan.timeout + c.catchUp + max(0, c.renewed-host.Now())
}

// leadership is who leads in which term.
type leadership struct {
	machine *machine // nil: nobody
	term    uint64
}

// leadership returns the newest one.
func (c *cluster) leadership() (l leadership) {
	for _, m := range c.machines {
		if r := m.running(); r != nil && r.leads > l.term {
			l = leadership{m, r.leads}
		}
	}
	return l
}

// read makes a linearizable read at the machine.
func (m *machine) read(ctx context.Context) error {
	if !m.process.Running() {
		return fmt.Errorf("%s does not run: %v", m, m.process.Err())
	}
	_, err := pb.NewKVClient(m.cluster.probes[m]).Range(ctx, &pb.RangeRequest{Key: []byte(healthKey)}, grpc.WaitForReady(true))
	if err != nil {
		return fmt.Errorf("%s does not read: %w", m, err)
	}
	return nil
}

// commit makes a write at the machine. It deletes nothing, which a full disk allows.
func (m *machine) commit(ctx context.Context) error {
	_, err := pb.NewKVClient(m.cluster.probes[m]).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(healthKey)}, grpc.WaitForReady(true))
	if err != nil {
		return fmt.Errorf("%s does not commit: %w", m, err)
	}
	return nil
}

// awaitHealth waits until machines serve reads, and the voters among them vote.
func (c *cluster) awaitHealth(ctx context.Context, machines []*machine) error {
	return eventually(ctx, 3*time.Second, func(ctx context.Context) error {
		for _, m := range machines {
			if err := m.read(ctx); err != nil {
				return err
			}
			if r := m.running(); m.role == voter && (r == nil || !slices.Contains(r.voters(), r.id)) {
				return fmt.Errorf("%s is no voter", m)
			}
		}
		return nil
	})
}

// voters returns the voters in the newest configuration of the member's log.
func (m *member) voters() (ids []uint64) {
	for _, known := range m.node.Members() {
		if !known.Learner {
			ids = append(ids, known.ID)
		}
	}
	return ids
}

// bareMajority returns few intact machines that are a majority in every member's newest
// configuration, or nil if there are none without the lost one.
func (c *cluster) bareMajority(lost *machine, d dice) []*machine {
	chosen := shuffled(d, c.intactBut(lost))
	if !c.isMajority(chosen) {
		return nil
	}
	for i := range slices.Backward(chosen) {
		if fewer := slices.Delete(slices.Clone(chosen), i, i+1); c.isMajority(fewer) {
			chosen = fewer
		}
	}
	return chosen
}

// isMajority reports whether machines are a majority in every member's newest
// configuration, and stay one if other learners that wait for their vote get it.
func (c *cluster) isMajority(machines []*machine) bool {
	has := func(machines []*machine, id uint64) bool {
		return slices.ContainsFunc(machines, func(m *machine) bool { return m.member != nil && m.member.id == id })
	}
	permanent := slices.DeleteFunc(c.members(), func(m *machine) bool { return m.role != learner })
	for _, m := range c.members() {
		if m.member == nil {
			continue
		}
		in, out := 0, 0
		for _, known := range m.member.node.Members() {
			switch chosen := has(machines, known.ID); {
			case known.Learner && (chosen || has(permanent, known.ID)):
			case chosen:
				in++
			default:
				out++
			}
		}
		if out > 0 && in <= out {
			return false
		}
	}
	return len(machines) > 0
}

// checkMajority requires a commit and a linearizable read at each of the machines.
func (c *cluster) checkMajority(machines []*machine) {
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	for _, m := range machines {
		err := eventually(ctx, 3*time.Second, func(ctx context.Context) error {
			if err := m.commit(ctx); err != nil {
				return err
			}
			return m.read(ctx)
		})
		if err != nil {
			c.failf(ruleMajority, "%s after %v were healed: %v", c.recovery(), machines, err)
		}
	}
	c.reach(stateBareMajority)
}

// checkRecovery requires that all machines work again.
func (c *cluster) checkRecovery() {
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	if err := c.awaitHealth(ctx, c.machines); err != nil {
		c.failf(ruleRecovers, "%s after the last fault: %v", c.recovery(), err)
	}
}

// checkCalm requires that everything works while nothing is broken.
func (c *cluster) checkCalm(length time.Duration) {
	time.Sleep(5*time.Second + 10*c.plan.timeout) // connections that hang time out
	before := c.leadership()
	c.logf("calm for %s", length)
	for _, text := range c.workload.FailuresDuring(func() { time.Sleep(length) }) {
		c.fail(ruleResponses, text)
	}
	if now := c.leadership(); now != before {
		c.failf(ruleLeads, "%v led in term %d, and now %v leads in term %d", before.machine, before.term, now.machine, now.term)
	}
}
