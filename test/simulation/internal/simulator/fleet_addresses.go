// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

var moveFault = &kind{"new addresses", 0.8, move}

// move gives some members, or all, new addresses or those of each other. An agent needs
// one member that stays.
func move(i *injection) func() {
	c := i.cluster
	if c.fleet.namesakes > 0 { // it replaces a member at whose address a new machine responds
		return nothing
	}
	group := slices.DeleteFunc(slices.Concat([]*machine{i.machine}, i.others()), func(m *machine) bool {
		return m.role == agent || c.plan.agents > 0 && m == c.machines[0]
	})
	group = group[:min(len(group), pick(i.dice, 1, 2, 2, 3, len(group), len(group)))]
	c.fleet.moves++
	restart := each(group, func(m *machine) func() {
		m.fleet.moved = true
		return down(m, pick(i.dice, m.kill, m.PowerOff))
	})
	if len(group) > 1 && i.oneIn(2) {
		for _, m := range group[1:] {
			m.Address, group[0].Address = group[0].Address, m.Address
		}
		c.reach(stateSwapped)
	} else {
		for _, m := range group {
			m.Address = c.newAddress()
		}
	}
	for _, m := range group {
		m.logf("the address is now %s", m.Address)
	}
	if i.oneIn(2) {
		return restart
	}
	restart()
	return nothing
}

// newAddress returns an unused address of the networks for documentation (RFC 5737).
func (c *cluster) newAddress() netip.Addr {
	for {
		c.fleet.addresses++
		a := netip.AddrFrom4([4]byte{198, 51, 100, byte(1 + c.fleet.addresses%250)})
		if !slices.ContainsFunc(c.machines, func(m *machine) bool { return m.Address == a }) {
			return a
		}
	}
}

// joinList returns the setting join with the present addresses of all members.
func (c *cluster) joinList() string {
	var join []string
	for _, m := range c.members() {
		join = append(join, m.address(peerPort))
	}
	return strings.Join(join, ",")
}

// followAddresses restarts a machine that looks for the cluster, if its setting join is
// outdated.
func (j *job) followAddresses() {
	if join := j.cluster.joinList(); j.settings["join"] != join {
		j.settings["join"] = join
		j.kill()
		j.start()
	}
}

// publishAddresses does what docs/three-machines.md asks for, so that some members find
// each other: nothing if one of them has kept its address, and otherwise it lists the new
// addresses on one of them. One that was down while the others found each other needs them too.
func (c *cluster) publishAddresses(among []*machine, d dice) {
	among = slices.DeleteFunc(slices.Clone(among), func(m *machine) bool { return !m.intact() || m.fleet.job != nil })
	stays := slices.ContainsFunc(among, func(m *machine) bool { return !m.fleet.moved })
	if stays || len(among) == 0 || c.fleet.moves == 0 {
		return
	}
	told := []*machine{pick(d, among...)}
	if len(among) == len(c.members()) && c.leadership().machine != nil {
		told = among
	}
	for _, m := range told {
		m.logf("the operator lists all addresses in join")
		m.settings["join"] = c.joinList()
		if !m.reload() {
			m.kill()
			m.start()
		}
	}
}

// reload reports whether the member has read its settings again.
func (m *machine) reload() bool {
	if !m.process.Running() || !m.ready {
		return false
	}
	p := m.Start(nil, func(*host.Process) error {
		conn, err := grpc.NewClient("unix://"+m.path("socket"), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return err
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, err = admin.NewAdminClient(conn).Reload(ctx, new(admin.ReloadRequest))
		return err
	})
	<-p.Done()
	m.logf("reload: %v", p.Err())
	return p.Err() == nil
}
