// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/history"
	"github.com/cleatd/cleat/test/support/testnetwork"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// cluster is the members of one cluster, with their network.
type cluster struct {
	t       *testing.T
	network *testnetwork.Network
	members []*member
	id      uint64           // of the cluster
	history *history.History // of the clients; nil until there are any
}

func startCluster(t *testing.T, members int, program string) *cluster {
	t.Helper()
	removeLeftovers(t)
	// t.TempDir can be too long for the path of a socket.
	dir, err := os.MkdirTemp("", fmt.Sprint(namePrefix, os.Getpid(), "-"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the data directories are kept: %s", dir)
			return
		}
		_ = os.RemoveAll(dir)
	})
	c := &cluster{t: t, network: testnetwork.New(t, members)}
	for place := range members {
		c.members = append(c.members, newMember(t, dir, place, c.network.Namespace(place), program))
	}
	c.members[0].launch()
	c.eventually("the first member creates the cluster", func(context.Context) error {
		_, err := c.members[0].ctl("init")
		return err
	})
	c.members[0].attachClients()
	c.awaitServing(c.members[0])
	for _, m := range c.members[1:] {
		c.join(m, c.members[0])
	}
	c.awaitHealthy()
	return c
}

// awaitServing waits until a member answers requests.
func (c *cluster) awaitServing(m *member) {
	c.t.Helper()
	c.eventually("the member answers requests", func(ctx context.Context) error {
		s, err := m.client.Status(ctx, m.client.Endpoints()[0])
		if err == nil {
			m.id, c.id = s.Header.MemberId, s.Header.ClusterId
		}
		return err
	})
}

// join adds a new machine to the cluster with an invitation. Clients reach it
// from its start, and it must serve none of them until it has joined.
func (c *cluster) join(m, helper *member) {
	c.t.Helper()
	m.launch()
	m.attachClients()
	c.eventually("the member joins with an invitation", func(context.Context) error {
		line, err := helper.ctl("invite")
		if err != nil {
			return err
		}
		_, err = m.ctl(strings.Fields(line)[1:]...)
		if list, e := m.ctl("member", "list"); e == nil && strings.Contains(list, fmt.Sprintf("%x", helper.id)) {
			return nil // it has joined, even if the command failed
		}
		return err
	})
	c.awaitServing(m)
}

// eventually repeats try until it succeeds, and fails the test with the last
// error after the timeout.
func (c *cluster) eventually(what string, try func(ctx context.Context) error) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	for {
		short, end := context.WithTimeout(ctx, 2*time.Second)
		err := try(short)
		end()
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			c.t.Fatalf("timeout after %v: %s: %v; the members' logs:\n%s", timeout, what, err, c.logs())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (c *cluster) logs() string {
	var all strings.Builder
	for _, m := range c.members {
		fmt.Fprintf(&all, "member %d, %x:\n%s\n", m.index+1, m.id, m.logTail())
	}
	return all.String()
}

// awaitHealthy waits until all members vote, agree on the leader and have
// applied what any of them had at the first look. It returns the leader.
func (c *cluster) awaitHealthy() (leader *member) {
	c.t.Helper()
	var goal uint64 // the largest applied index at the first look
	c.eventually("the cluster is healthy", func(ctx context.Context) (err error) {
		var least, most uint64
		leader, least, most, err = c.checkHealth(ctx)
		goal = cmp.Or(goal, most)
		if err == nil && least < goal {
			err = fmt.Errorf("a member has applied index %d, want %d", least, goal)
		}
		return err
	})
	return leader
}

// checkHealth returns the leader, and the smallest and largest applied index of
// all members.
func (c *cluster) checkHealth(ctx context.Context) (leader *member, least, most uint64, err error) {
	var applied []uint64
	for i, m := range c.members {
		s, err := m.client.Status(ctx, m.client.Endpoints()[0])
		if err != nil {
			return nil, 0, 0, fmt.Errorf("member %d: %w", i+1, err)
		}
		m.id = s.Header.MemberId
		at := slices.IndexFunc(c.members, func(m *member) bool { return m.id == s.Leader })
		if s.IsLearner || at < 0 || leader != nil && leader != c.members[at] {
			return nil, 0, 0, fmt.Errorf("member %d: learner %v, leader %x", i+1, s.IsLearner, s.Leader)
		}
		leader, applied = c.members[at], append(applied, s.RaftAppliedIndex)
	}
	list, err := leader.client.MemberList(ctx)
	if err != nil {
		return nil, 0, 0, err
	}
	if len(list.Members) != len(c.members) {
		return nil, 0, 0, fmt.Errorf("%d members", len(list.Members))
	}
	return leader, slices.Min(applied), slices.Max(applied), nil
}

// others returns all members except one.
func (c *cluster) others(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(o *member) bool { return o == m })
}

// namePrefix begins the names of directories. The process ID follows.
const namePrefix = "cleat-faults-"

// removeLeftovers removes the mounts of killed tests. Data directories that a
// failed test has kept are not mounted and stay.
func removeLeftovers(t *testing.T) {
	t.Helper()
	mounts, err := os.ReadFile("/proc/mounts")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		dir := filepath.Dir(fields[1])
		if !testprocess.IsLeftover(namePrefix, filepath.Base(dir)) {
			continue
		}
		_ = syscall.Unmount(fields[1], syscall.MNT_DETACH) // another test may have unmounted it
		_ = os.RemoveAll(dir)                              // succeeds after the last of its mounts
	}
}
