// SPDX-License-Identifier: Apache-2.0

// Package testnetwork gives each member of a cluster a network namespace, and breaks the network
// between them. It needs root, ip, tc and nft.
package testnetwork

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Network is a namespace for each member, joined by a bridge in another. The
// addresses are from the range for benchmarks (RFC 2544) and are not routed.
type Network struct {
	t          *testing.T
	hub        string   // the namespace of the bridge
	namespaces []string // of the members

	mu   sync.Mutex
	cuts map[Direction]int // number of faults that cut it
	loss []int             // percentage of packets to each member that is dropped
}

// Direction is one direction between two members.
type Direction struct{ From, To int }

// networkCount makes the names of the networks of one process unique.
var networkCount atomic.Int32

// namePrefix begins the names of namespaces. The process ID follows.
const namePrefix = "cleat-network-"

// New returns a network that is removed with the test. Members are numbered from 0.
func New(t *testing.T, members int) *Network {
	t.Helper()
	removeLeftovers(t)
	n := &Network{t: t, cuts: map[Direction]int{}, loss: make([]int, members)}
	prefix := fmt.Sprintf("%s%d-%d-", namePrefix, os.Getpid(), networkCount.Add(1))
	n.hub = prefix + "hub"
	n.addNamespace(n.hub)
	ip(t, "-n", n.hub, "link", "add", "bridge", "type", "bridge")
	ip(t, "-n", n.hub, "link", "set", "bridge", "up")
	for place := range members {
		name, port := fmt.Sprint(prefix, place), bridgePort(place)
		n.addNamespace(name)
		n.namespaces = append(n.namespaces, name)
		ip(t, "-n", n.hub, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", name)
		ip(t, "-n", n.hub, "link", "set", port, "master", "bridge", "up")
		ip(t, "-n", name, "link", "set", "lo", "up")
		ip(t, "-n", name, "addr", "add", Address(place)+"/24", "dev", "eth0")
		ip(t, "-n", name, "link", "set", "eth0", "up")
	}
	return n
}

func (n *Network) addNamespace(name string) {
	n.t.Helper()
	ip(n.t, "netns", "add", name)
	n.t.Cleanup(func() { ip(n.t, "netns", "del", name) })
}

func bridgePort(member int) string { return fmt.Sprint("port", member) }

// Attach connects the test's own namespace to the bridge, so that its programs reach the members.
// It is for tests under package isolate, and must not be called in the machine's namespace.
func (n *Network) Attach() {
	n.t.Helper()
	const link = "members"
	self := len(n.namespaces)
	ip(n.t, "link", "add", link, "type", "veth", "peer", "name", bridgePort(self), "netns", n.hub)
	n.t.Cleanup(func() { ip(n.t, "link", "del", link) })
	ip(n.t, "-n", n.hub, "link", "set", bridgePort(self), "master", "bridge", "up")
	ip(n.t, "addr", "add", Address(self)+"/24", "dev", link)
	ip(n.t, "link", "set", link, "up")
}

// Namespace returns the name of a member's namespace, for ip netns exec.
func (n *Network) Namespace(member int) string { return n.namespaces[member] }

// Address returns the IP address of a member.
func Address(place int) string { return fmt.Sprint("198.18.0.", place+1) }

func ip(t testing.TB, args ...string) string {
	t.Helper()
	output, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		t.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, output)
	}
	return string(output)
}

// Cut drops all packets in the given directions until undo.
func (n *Network) Cut(directions ...Direction) (undo func()) {
	n.changeCuts(directions, 1)
	return func() { n.changeCuts(directions, -1) }
}

func (n *Network) changeCuts(directions []Direction, by int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, w := range directions {
		n.cuts[w] += by
	}
	for _, w := range directions {
		n.applyLocked(w.To)
	}
}

// DropPackets drops a percentage of the packets to the members until undo.
func (n *Network) DropPackets(percent int, members ...int) (undo func()) {
	set := func(percent int) {
		n.mu.Lock()
		defer n.mu.Unlock()
		for _, m := range members {
			n.loss[m] = percent
			n.applyLocked(m)
		}
	}
	set(percent)
	return func() { set(0) }
}

// Throttle limits what a member receives to a rate such as "8mbit" until undo. Packets queue for at
// most 50 ms.
func (n *Network) Throttle(member int, rate string) (undo func()) {
	qdisc := func(verb string, args ...string) {
		command := []string{"netns", "exec", n.hub, "tc", "qdisc", verb, "dev", bridgePort(member), "root"}
		ip(n.t, append(command, args...)...)
	}
	qdisc("add", "tbf", "rate", rate, "burst", "64k", "latency", "50ms")
	return func() { qdisc("del") }
}

// applyLocked replaces the firewall rules of a member's namespace.
func (n *Network) applyLocked(member int) {
	var rules strings.Builder
	fmt.Fprintln(&rules, "table inet faults\ndelete table inet faults\ntable inet faults { chain input {")
	fmt.Fprintln(&rules, "type filter hook input priority 0; policy accept;")
	for w, faults := range n.cuts {
		if w.To == member && faults > 0 {
			fmt.Fprintln(&rules, "ip saddr", Address(w.From), "drop")
		}
	}
	if n.loss[member] > 0 {
		fmt.Fprintln(&rules, "iifname eth0 numgen random mod 100 <", strconv.Itoa(n.loss[member]), "drop")
	}
	fmt.Fprintln(&rules, "}\n}")
	c := exec.Command("ip", "netns", "exec", n.namespaces[member], "nft", "-f", "-")
	c.Stdin = strings.NewReader(rules.String())
	if output, err := c.CombinedOutput(); err != nil {
		n.t.Errorf("nft: %v: %s", err, output)
	}
}

// Between returns both directions between two members.
func Between(a, b int) []Direction { return []Direction{{a, b}, {b, a}} }

// AllOf returns all directions from and to a member.
func (n *Network) AllOf(member int) []Direction { return append(n.Into(member), n.OutOf(member)...) }

// Into returns the directions from the other members to a member.
func (n *Network) Into(member int) (directions []Direction) {
	for other := range n.namespaces {
		if other != member {
			directions = append(directions, Direction{other, member})
		}
	}
	return directions
}

// OutOf returns the directions from a member to the others.
func (n *Network) OutOf(member int) (directions []Direction) {
	for _, w := range n.Into(member) {
		directions = append(directions, Direction{w.To, w.From})
	}
	return directions
}

// removeLeftovers removes the namespaces of killed tests.
func removeLeftovers(t *testing.T) {
	t.Helper()
	for line := range strings.Lines(ip(t, "netns", "list")) {
		if name, _, _ := strings.Cut(strings.TrimSpace(line), " "); testprocess.IsLeftover(namePrefix, name) {
			_ = exec.Command("ip", "netns", "del", name).Run() // another test may have removed it
		}
	}
}
