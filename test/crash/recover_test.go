// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testcluster"
)

// TestRecover_RunningLeader kills two of three members for good. The survivor
// continues as a cluster of one, reports what may be lost, and lets the others
// join again.
func TestRecover_RunningLeader(t *testing.T) {
	c := startCluster(t)
	c.put(0, "k", "1")
	survivor, uncommitted := c.loseQuorumDuringPut("k")
	others := c.others(survivor)

	output := c.recoverRunning(survivor)
	c.checkRecoveryOutput(output, survivor, others)
	if !strings.Contains(output, "log entries were applied without confirmation by a quorum") {
		t.Errorf("the output does not mention the uncommitted entries:\n%s", output)
	}
	if r, err := c.clients[survivor].Get(withTimeout(t), "k"); err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != uncommitted {
		t.Errorf("the survivor's data: %v, %v", r, err)
	}
	c.rejoin(survivor, others)
}

func TestRecover_StoppedMember(t *testing.T) {
	c := startCluster(t)
	leader := c.awaitHealthy()
	c.put(leader, "k", "1")
	c.awaitHealthy()
	survivor := (leader + 1) % 3
	if _, err := c.clients[survivor].Get(withTimeout(t), "k"); err != nil { // linearizable: it has applied the put
		t.Fatal(err)
	}
	for _, m := range c.members {
		m.Kill()
	}
	output, err := runCleatd(t, c.members[survivor], "recover", "--force-new-cluster")
	if err != nil {
		t.Fatalf("cleatd recover: %v:\n%s", err, output)
	}
	others := c.others(survivor)
	c.checkRecoveryOutput(output, survivor, others)
	if !strings.Contains(output, "Start it") || !strings.Contains(output, "are lost") {
		t.Errorf("output of cleatd recover:\n%s", output)
	}
	c.members[survivor].Start(t)
	if r, err := c.clients[survivor].Get(withTimeout(t), "k"); err != nil || len(r.Kvs) != 1 {
		t.Errorf("the survivor's data: %v, %v", r, err)
	}
	c.rejoin(survivor, others)
}

// others returns the positions of the other two members.
func (c *cluster) others(i int) []int { return []int{(i + 1) % 3, (i + 2) % 3} }

func (c *cluster) put(i int, key, value string) {
	c.t.Helper()
	if _, err := c.clients[i].Put(withTimeout(c.t), key, value); err != nil {
		c.t.Fatal(err)
	}
}

// loseQuorumDuringPut kills both followers, and leaves a put uncommitted in the
// leader's log. A put does not get there if it waits behind one of the leader's own
// proposals, or comes after the leader has stepped down; then the followers return
// for another attempt.
func (c *cluster) loseQuorumDuringPut(key string) (leader int, value string) {
	c.t.Helper()
	for attempt := range 10 {
		leader, value = c.awaitHealthy(), fmt.Sprint("uncommitted value ", attempt)
		for _, i := range c.others(leader) {
			c.members[i].Kill()
		}
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		_, err := c.clients[leader].Put(ctx, key, value)
		cancel()
		if err == nil {
			c.t.Fatal("a write was acknowledged without a quorum")
		}
		if logContains(c.t, c.members[leader], value) {
			return leader, value
		}
		c.t.Logf("the put is not in the leader's log: %v", err)
		for _, i := range c.others(leader) {
			c.members[i].Start(c.t)
		}
	}
	c.t.Fatal("no put has reached the leader's log")
	return 0, ""
}

// logContains reports whether a file of the raft log contains the text.
func logContains(t *testing.T, m *testcluster.Member, text string) (found bool) {
	t.Helper()
	err := filepath.WalkDir(filepath.Join(m.DataDir(), "raft"), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) { // the member has renamed it
			return nil
		}
		found = found || bytes.Contains(data, []byte(text))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// recoverRunning runs cleatctl recover until the member has noticed that there
// is no leader.
func (c *cluster) recoverRunning(i int) (output string) {
	c.t.Helper()
	ctx := withTimeout(c.t)
	for {
		out, err := c.members[i].Command(c.t, "recover", "--force-new-cluster").CombinedOutput()
		if err == nil {
			return string(out)
		}
		if !strings.Contains(string(out), "the cluster has a leader") || ctx.Err() != nil {
			c.t.Fatalf("cleatctl recover: %v: %s", err, out)
		}
	}
}

// checkRecoveryOutput fails unless the output names the survivor, and each lost
// member in a line of its own.
func (c *cluster) checkRecoveryOutput(output string, survivor int, others []int) {
	c.t.Helper()
	if !strings.Contains(output, fmt.Sprintf("Member %x started new cluster ", c.ids[survivor])) &&
		!strings.Contains(output, fmt.Sprintf("ember %016x is now the only member of the new cluster", c.ids[survivor])) {
		c.t.Errorf("the output does not name the survivor %x:\n%s", c.ids[survivor], output)
	}
	for _, i := range others {
		found := false
		for line := range strings.Lines(output) {
			found = found || strings.Contains(line, fmt.Sprintf("%x", c.ids[i])) && strings.Contains(line, fmt.Sprint("m", i+1))
		}
		if !found {
			c.t.Errorf("the output does not name m%d, member %x, as lost:\n%s", i+1, c.ids[i], output)
		}
	}
}

// rejoin starts the lost members again. They discard their data, join the new
// cluster and catch up.
func (c *cluster) rejoin(survivor int, others []int) {
	c.t.Helper()
	for _, i := range others {
		c.members[i].Start(c.t)
		line := strings.Fields(c.members[survivor].Ctl(c.t, "invite"))
		c.members[i].Ctl(c.t, append([]string{"join", "--discard"}, line[2:]...)...)
	}
	c.awaitHealthy()
	for i := range c.clients {
		c.put(i, fmt.Sprint("at ", i), "again")
	}
	for _, i := range others {
		r, err := c.clients[i].Get(withTimeout(c.t), "at ", clientv3.WithPrefix())
		if err != nil || len(r.Kvs) != 3 {
			c.t.Errorf("data of m%d: %v, %v", i+1, r, err)
		}
		compareHashes(c.t, c.clients[survivor], c.clients[i])
	}
}
