// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/internal/handoff"
	"github.com/cleatd/cleat/internal/testsupport/testprocess"
)

// A load balancer keeps its connections to a member that fails the health check.
func TestUpstream_LeavesAMemberWithoutQuorumBehindALoadBalancer(t *testing.T) {
	c, backends := newFakeCluster(t), []*handoff.Listener{handoff.New("one"), handoff.New("two")}
	one, two := c.startMemberOn(backends[0], "0000000000000001"), c.startMemberOn(backends[1], "0000000000000002")
	balancer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer balancer.Close()
	var healthy atomic.Int32
	go func() { // it returns when the balancer is closed
		for conn, err := balancer.Accept(); err == nil; conn, err = balancer.Accept() {
			backends[healthy.Load()].Give(conn)
		}
	}()
	u := c.connect("https://" + balancer.Addr().String())
	if err := get(t, u); err != nil {
		t.Fatal(err)
	}
	if u.leave(t.Context()) {
		t.Error("left a member for the same one")
	}
	one.alone.Store(true)
	healthy.Store(1)
	if !u.leave(t.Context()) {
		t.Fatal("stayed at a member without a quorum")
	}
	testprocess.Eventually(t, "a request succeeds", func() error { return get(t, u) })
	if two.ranges.Load() == 0 {
		t.Error("the other member has received no request")
	}
}

func TestUpstream_RefusesClustersThatEachWrite(t *testing.T) {
	c := newFakeCluster(t)
	old := c.startMember("0000000000000001")
	c.id = "00000000000000c2"
	restored := c.startMember("0000000000000002")
	u := c.connect(old.endpoint, restored.endpoint, "https://"+testprocess.ClosedAddress(t))
	want := "00000000000000c1 at " + old.endpoint + "; cluster 00000000000000c2 at " + restored.endpoint
	testprocess.Eventually(t, "the refusal", func() error {
		if err := get(t, u); !strings.Contains(fmt.Sprint(err), want) {
			_ = os.Remove(filepath.Join(u.bundle.Dir(), "cluster")) // the survey has missed a slow member, so start over
			return errors.Join(fmt.Errorf("%v, want %q", err, want), u.replace())
		}
		return nil
	})

	old.alone.Store(true) // as a superseded member
	testprocess.Eventually(t, "a request", func() error { return get(t, u) })
	if m, _ := u.current(); m.Cluster != c.id {
		t.Errorf("it uses %+v", m)
	}
}

func TestIdentity_ReportsAClusterWithoutQuorum(t *testing.T) {
	c := newFakeCluster(t)
	member := c.startMember("0000000000000001")
	u := c.connect(member.endpoint)
	a := &Agent{dir: t.TempDir(), log: slog.New(slog.DiscardHandler)}
	i := &identity{agent: a, bundle: u.bundle, upstream: u}
	for n, check := range []struct{ alone, reported bool }{{true, false}, {true, true}, {false, false}, {true, false}} {
		member.alone.Store(check.alone)
		i.checkMember(t.Context(), testprocess.Timeout)
		if s := i.status(); !s.Connected || (s.Problem != "") != check.reported {
			t.Errorf("after check %d: connected %v, problem %q", n+1, s.Connected, s.Problem)
		}
	}
}
