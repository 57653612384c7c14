// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// network is a namespace for each member, joined by a bridge in another. The
// addresses are from the range for benchmarks (RFC 2544) and are not routed.
type network struct {
	t          *testing.T
	namespaces []string // of the members

	mu   sync.Mutex
	cuts map[direction]int // number of faults that cut it
	loss []int             // percentage of packets to each member that is dropped
}

// direction is one direction between two members.
type direction struct{ from, to int }

// networkCount makes the names of the networks of one process unique.
var networkCount atomic.Int32

func newNetwork(t *testing.T, members int) *network {
	t.Helper()
	removeLeftovers(t)
	n := &network{t: t, cuts: map[direction]int{}, loss: make([]int, members)}
	prefix := fmt.Sprintf("%s%d-%d-", namePrefix, os.Getpid(), networkCount.Add(1))
	hub := prefix + "hub"
	n.addNamespace(hub)
	ip(t, "-n", hub, "link", "add", "bridge", "type", "bridge")
	ip(t, "-n", hub, "link", "set", "bridge", "up")
	for place := range members {
		name, port := fmt.Sprint(prefix, place), fmt.Sprint("port", place)
		n.addNamespace(name)
		n.namespaces = append(n.namespaces, name)
		ip(t, "-n", hub, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", name)
		ip(t, "-n", hub, "link", "set", port, "master", "bridge", "up")
		ip(t, "-n", name, "link", "set", "lo", "up")
		ip(t, "-n", name, "addr", "add", address(place)+"/24", "dev", "eth0")
		ip(t, "-n", name, "link", "set", "eth0", "up")
	}
	return n
}

func (n *network) addNamespace(name string) {
	n.t.Helper()
	ip(n.t, "netns", "add", name)
	n.t.Cleanup(func() { ip(n.t, "netns", "del", name) })
}

// address returns the IP address of a member.
func address(place int) string { return fmt.Sprint("198.18.0.", place+1) }

func ip(t testing.TB, args ...string) string {
	t.Helper()
	output, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		t.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, output)
	}
	return string(output)
}

// cut drops all packets in the given directions until undo.
func (n *network) cut(directions ...direction) (undo func()) {
	n.changeCuts(directions, 1)
	return func() { n.changeCuts(directions, -1) }
}

func (n *network) changeCuts(directions []direction, by int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, w := range directions {
		n.cuts[w] += by
	}
	for _, w := range directions {
		n.applyLocked(w.to)
	}
}

// dropPackets drops a percentage of the packets to the members until undo.
func (n *network) dropPackets(percent int, members ...int) (undo func()) {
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

// applyLocked replaces the firewall rules of a member's namespace.
func (n *network) applyLocked(member int) {
	var rules strings.Builder
	fmt.Fprintln(&rules, "table inet faults\ndelete table inet faults\ntable inet faults { chain input {")
	fmt.Fprintln(&rules, "type filter hook input priority 0; policy accept;")
	for w, faults := range n.cuts {
		if w.to == member && faults > 0 {
			fmt.Fprintln(&rules, "ip saddr", address(w.from), "drop")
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

// between returns both directions between two members.
func between(a, b int) []direction { return []direction{{a, b}, {b, a}} }

// allOf returns all directions from and to a member.
func (n *network) allOf(member int) []direction { return append(n.into(member), n.outOf(member)...) }

func (n *network) into(member int) (directions []direction) {
	for other := range n.namespaces {
		if other != member {
			directions = append(directions, direction{other, member})
		}
	}
	return directions
}

func (n *network) outOf(member int) (directions []direction) {
	for _, w := range n.into(member) {
		directions = append(directions, direction{w.to, w.from})
	}
	return directions
}

// namePrefix begins the names of namespaces and directories. The process id
// follows.
const namePrefix = "cleat-faults-"

// removeLeftovers removes namespaces and mounts of killed tests. Data
// directories that a failed test has kept are not mounted and stay.
func removeLeftovers(t *testing.T) {
	t.Helper()
	for line := range strings.Lines(ip(t, "netns", "list")) {
		if name, _, _ := strings.Cut(strings.TrimSpace(line), " "); isLeftover(name) {
			_ = exec.Command("ip", "netns", "del", name).Run() // another test may have removed it
		}
	}
	mounts, err := os.ReadFile("/proc/mounts")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		dir := filepath.Dir(fields[1])
		if !isLeftover(filepath.Base(dir)) {
			continue
		}
		_ = syscall.Unmount(fields[1], syscall.MNT_DETACH) // another test may have unmounted it
		_ = os.RemoveAll(dir)                              // succeeds after the last of its mounts
	}
}

// isLeftover reports whether a name belongs to a process that does not exist
// any more.
func isLeftover(name string) bool {
	rest, found := strings.CutPrefix(name, namePrefix)
	pid, _, _ := strings.Cut(rest, "-")
	if !found {
		return false
	}
	_, err := os.Stat("/proc/" + pid)
	return os.IsNotExist(err)
}
