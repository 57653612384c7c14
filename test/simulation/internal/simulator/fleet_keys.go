// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleSharesKey = "all members get the cluster key"

// keyRotation says when a run with a fork rotates the cluster key.
type keyRotation string

const (
	whileForming keyRotation = "while the cluster forms"
	onceFormed   keyRotation = "once it has formed"
)

func rotateKeyMeanwhile(i *injection) func() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		i.cluster.rotateKey(i.dice)
	}()
	return func() { <-done }
}

func (c *cluster) rotateKey(d dice) {
	if _, err := c.ask(d, "ca", "key", "rotate", "--wait", "2s"); err == nil { // it may fail
		c.reach(stateKeyRotated)
	}
}

// rotateKeyWithout rotates the key while another machine is frozen or down. That one may
// return with a disk that cannot store a key at first.
func (m *machine) rotateKeyWithout(absent *machine, d dice) {
	m.logf("KEY ROTATION without %s", absent)
	returns := pick(d, absent.freeze, func() func() { return down(absent, pick(d, absent.kill, absent.PowerOff)) })()
	old, _ := m.clusterKey() // without it, the members are only compared with each other
	// While the cluster forms, the quorum may need the absent machine.
	if _, err := m.command("ca", "key", "rotate", "--wait", "1s"); err == nil {
		m.cluster.fleet.replacedKey = old.GetId()
		m.cluster.reach(stateKeyMissed)
	}
	time.Sleep(d.duration(10*time.Millisecond, m.cluster.plan.timeout))
	if !d.oneIn(3) {
		defer absent.breakDisk(host.DiskFault{Path: "cluster.key", Fails: pick(d, diskErrors...), SyncsOnly: d.oneIn(2)})()
	}
	returns()
	time.Sleep(d.duration(m.cluster.plan.timeout, 4*m.cluster.plan.timeout))
}

// rotateKeyWhileForming leaves out a machine that the founder's cluster has just admitted.
func (c *cluster) rotateKeyWhileForming(founder *machine) (check func()) {
	d := newDice(c.plan.seed, 38)
	if c.plan.fleet.keyRotation != whileForming {
		return nothing
	}
	over := make(chan struct{})
	var rotating sync.WaitGroup
	rotating.Go(func() {
		if m := c.await(trigger{event: admitted, count: pick(d, 1, 2)}, over); m != nil && m != founder {
			founder.rotateKeyWithout(m, d)
		}
	})
	return func() {
		close(over)
		rotating.Wait()
		c.checkClusterKey()
	}
}

// playKeyRotation leaves out a follower of a healthy cluster.
func (c *cluster) playKeyRotation(d dice) {
	absent := c.resolve(follower, d)
	pick(d, allBut(c.members(), absent)...).rotateKeyWithout(absent, d)
	c.checkClusterKey()
	c.checkRecovery()
}

// checkClusterKey requires that all members have opened the CA with the newest key.
func (c *cluster) checkClusterKey() {
	c.requireSoon(ruleSharesKey, func() error {
		first := ""
		for _, m := range c.members() {
			key, err := m.clusterKey()
			if key.GetId() == "" || key.Id == c.fleet.replacedKey || key.Locked != "" || first != "" && key.Id != first {
				return fmt.Errorf("%s has {%v}, and others the key %q; error: %v", m, key, first, err)
			}
			first = key.Id
		}
		return nil
	})
}

func (m *machine) clusterKey() (key *admin.ClusterKey, err error) {
	err = m.callSocket(5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
		s, err := admin.NewAdminClient(conn).Status(ctx, new(admin.StatusRequest))
		key = s.GetClusterKey()
		return err
	})
	return key, err
}
