// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// cluster is machines that accept writes and read each other's.
type cluster []*probed

// probed is a machine that has accepted a write.
type probed struct {
	*machine
	key     string // of that write
	content        // read after all writes
	members []*etcdserverpb.Member
}

// checkClusters lets the members settle, and checks rule 2.
func (f *fleet) checkClusters() {
	f.settle()
	if err := poll(*timeout, f.silentSplit); err != nil {
		f.t.Fatalf("rule 2: %v", err)
	}
}

// silentSplit returns an error if two clusters break rule 2 now.
func (f *fleet) silentSplit() error {
	clusters := f.writableClusters()
	for i, x := range clusters {
		for _, y := range clusters[:i] {
			switch {
			case x.listsMemberOf(y) || y.listsMemberOf(x):
				if !x.reportsFault() || !y.reportsFault() {
					return fmt.Errorf("%v and %v share a member and accept writes, and not both report a fault", y, x)
				}
			case x.hasAddressOf(y) || y.hasAddressOf(x):
				if !x.reportsFault() && !y.reportsFault() {
					return fmt.Errorf("%v and %v accept writes, and neither reports a fault", y, x)
				}
			}
		}
	}
	if len(clusters) != 1 {
		f.note("clusters that accept writes: %v", clusters)
	}
	return nil
}

// writableClusters writes at each member that has a leader, and groups those that
// succeed by what they read.
func (f *fleet) writableClusters() (clusters []cluster) {
	var accepted []*probed
	for _, m := range f.running() {
		key := "probe-" + rand.Text()
		if s, _ := m.status(); s.GetRaft().GetLeader() != 0 && m.put(key) == nil {
			accepted = append(accepted, &probed{machine: m, key: key})
		}
	}
	for _, p := range accepted {
		var err error
		p.content, err = p.read(false)
		if err != nil {
			continue
		}
		p.members, err = p.machine.members()
		if err != nil {
			continue
		}
		if i := slices.IndexFunc(clusters, func(c cluster) bool { return p.keys[c[0].key] }); i >= 0 {
			clusters[i] = append(clusters[i], p)
		} else {
			clusters = append(clusters, cluster{p})
		}
	}
	return clusters
}

func (c cluster) listsMemberOf(other cluster) bool {
	return anyPair(c, other, func(p, q *probed) bool {
		return slices.ContainsFunc(p.members, func(m *etcdserverpb.Member) bool { return hex(m.ID) == q.Member && isAt(m, q.host) })
	})
}

func (c cluster) hasAddressOf(other cluster) bool {
	return anyPair(c, other, func(p, q *probed) bool {
		return slices.Contains(p.join, q.host) || slices.ContainsFunc(p.members, func(m *etcdserverpb.Member) bool { return isAt(m, q.host) })
	})
}

func (c cluster) reportsFault() bool {
	return slices.ContainsFunc(c, func(p *probed) bool {
		output, err := p.ctl("status")
		return err != nil && output != "" // a timeout reports nothing
	})
}

func anyPair(x, y cluster, holds func(p, q *probed) bool) bool {
	return slices.ContainsFunc(x, func(p *probed) bool {
		return slices.ContainsFunc(y, func(q *probed) bool { return holds(p, q) })
	})
}

func isAt(m *etcdserverpb.Member, host string) bool {
	return slices.ContainsFunc(m.PeerURLs, func(url string) bool { return strings.HasSuffix(url, "/"+host+peerPort) })
}

var panicked = regexp.MustCompile(`(?m)^(panic: |fatal error: |goroutine \d+ .*\[running)(.*\n?){1,30}`)

// checkPanic checks rule 3 on what a process has printed.
func (f *fleet) checkPanic(process, output string) {
	if trace := panicked.FindString(output); trace != "" {
		f.t.Errorf("rule 3: %s panicked:\n%s", process, trace)
	}
}

var (
	believesRemoval = regexp.MustCompile(`member (\w+) was removed from cluster|the cluster has removed this member.* member=(\w+)`)
	replacesMember  = regexp.MustCompile(`(?:removing a member that a new machine with its name replaces|asks its cluster for a repair).*? member=(\w+)`)
)

// checkRemovals checks rule 4 on the logs.
func (f *fleet) checkRemovals() {
	removed := slices.Clone(f.removed)
	for _, m := range f.all() {
		for _, match := range replacesMember.FindAllStringSubmatch(m.log(), -1) {
			removed = append(removed, match[1])
		}
	}
	for _, m := range f.all() {
		for _, match := range believesRemoval.FindAllStringSubmatch(m.log(), -1) {
			if id := match[1] + match[2]; !slices.Contains(removed, id) {
				f.t.Errorf("rule 4: nobody has removed member %s, but machine %s says so", id, m)
				break
			}
		}
	}
}
