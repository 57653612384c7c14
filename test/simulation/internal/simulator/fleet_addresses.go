// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

var (
	moveFault       = &kind{"new addresses", 0.8, move}
	singleMoveFault = &kind{"new address", 0, func(i *injection) func() {
		i.readdress(i.machine, 1, false)()
		return nothing
	}}
)

// move gives some members, or all, new addresses or those of each other.
func move(i *injection) func() {
	all := len(i.cluster.machines)
	restart := i.readdress(i.machine, pick(i.dice, 1, 2, 2, 3, all, all), i.oneIn(2))
	if i.oneIn(2) {
		return restart
	}
	restart()
	return nothing
}

// readdress stops a group of members, beginning with first, and changes their addresses.
// An agent needs one member that stays, and must know its address.
func (i *injection) readdress(first *machine, count int, swap bool) (restart func()) {
	c := i.cluster
	if c.fleet.namesakes > 0 { // it replaces a member at whose address a new machine responds
		return nothing
	}
	if !c.agentsKnow(c.machines[0]) {
		return nothing
	}
	group := slices.DeleteFunc(slices.Concat([]*machine{first}, allBut(shuffled(i.dice, c.machines), first)), func(m *machine) bool {
		return m.role == agent || c.plan.agents > 0 && m == c.machines[0]
	})
	group = group[:min(len(group), count)]
	c.fleet.moves++
	restart = each(group, func(m *machine) func() {
		m.fleet.moved = true
		return down(m, pick(i.dice, m.kill, m.PowerOff))
	})
	if len(group) > 1 && swap {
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
	return restart
}

func allBut(machines []*machine, but ...*machine) []*machine {
	return slices.DeleteFunc(slices.Clone(machines), func(m *machine) bool { return slices.Contains(but, m) })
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
func (c *cluster) joinList() string { return joinOf(c.members()) }

// joinList returns the same list in the order of the machine's own settings.
func (m *machine) joinList() string {
	if first := m.fleet.asksFirst; first != nil {
		return joinOf(slices.Concat([]*machine{first}, allBut(m.cluster.members(), first)))
	}
	return m.cluster.joinList()
}

func joinOf(machines []*machine) string {
	var join []string
	for _, m := range machines {
		join = append(join, m.address(peerPort))
	}
	return strings.Join(join, ",")
}

// followAddresses restarts a machine that looks for the cluster, if its setting join is
// outdated.
func (j *job) followAddresses() {
	if join := j.joinList(); j.settings["join"] != join {
		j.settings["join"] = join
		j.kill()
		j.start()
	}
}

// publishAddresses does what docs/operate/addresses.md asks for, so that some members find
// each other: nothing if one of them has kept its address, and otherwise it lists the new
// addresses on one of them.
func (c *cluster) publishAddresses(among []*machine, d dice) {
	among = slices.DeleteFunc(slices.Clone(among), func(m *machine) bool { return !m.intact() || m.fleet.job != nil })
	stays := slices.ContainsFunc(among, func(m *machine) bool { return !m.fleet.moved })
	if stays || len(among) == 0 || c.fleet.moves == 0 {
		return
	}
	m := pick(d, among...)
	m.logf("the operator lists all addresses in join")
	m.settings["join"] = c.joinList()
	if !m.reload() {
		m.kill()
		m.start()
	}
}

// reload reports whether the member has read its settings again.
func (m *machine) reload() bool {
	if !m.process.Running() || !m.ready {
		return false
	}
	err := m.callSocket(5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := admin.NewAdminClient(conn).Reload(ctx, new(admin.ReloadRequest))
		return err
	})
	m.logf("reload: %v", err)
	return err == nil
}

// checkMemberList requires that the members of a healthy cluster soon list each other as
// they are, in the registry and in raft's configuration.
func (c *cluster) checkMemberList() {
	if c.fleet.moves == 0 && len(c.fleet.removals) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	err := eventually(ctx, time.Second, func(context.Context) error {
		for _, m := range c.members() {
			if err := m.member.compareList(c.members()); err != nil {
				return fmt.Errorf("%s %w", m, err)
			}
		}
		return nil
	})
	if err != nil {
		c.fail(ruleListed, err.Error())
	}
}

func (m *member) compareList(want []*machine) error {
	listed := m.node.Members()
	if records := m.state.Members(); len(records) != len(want) || len(listed) != len(want) {
		return fmt.Errorf("has the records %v and the configuration %v; want %v", records, listed, want)
	}
	for _, w := range want {
		if err := m.compareEntry(w); err != nil {
			return err
		}
	}
	return m.compareAlarms(want)
}

func (m *member) compareEntry(w *machine) error {
	listed := m.node.Members()
	record, _ := m.state.Member(w.member.id)
	if !slices.Equal(record.PeerURLs, []string{w.peerURL()}) {
		return fmt.Errorf("lists %s at %q; want %s", w, record.PeerURLs, w.Address)
	}
	if entry := (raft.Member{ID: w.member.id, Address: w.address(peerPort), Learner: w.role == learner}); !slices.Contains(listed, entry) {
		return fmt.Errorf("has the configuration %v; want %v for %s", listed, entry, w)
	}
	return nil
}
