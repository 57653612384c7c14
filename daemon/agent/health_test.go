// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"google.golang.org/grpc/connectivity"

	"github.com/cleatd/cleat/internal/accept"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// The patience of a check that is expected to leave, to find a quorum, or to find none.
var (
	toLeave    = patience{grace: time.Millisecond, check: testprocess.Timeout}
	toStay     = patience{grace: testprocess.Timeout, check: testprocess.Timeout}
	toFindNone = patience{grace: time.Millisecond, check: 200 * time.Millisecond}
)

func newIdentity(t *testing.T, u *upstream) *identity {
	i := &identity{user: "alice", bundle: u.bundle, upstream: u, stalled: make(chan struct{}, 1)}
	i.agent = &Agent{dir: t.TempDir(), log: slog.New(slog.DiscardHandler), identities: map[string]*identity{i.user: i}}
	var err error
	i.agent.rules, err = OpenRules(filepath.Join(i.agent.dir, "agent.json"))
	if err != nil {
		t.Fatal(err)
	}
	return i
}

// leaves runs one check, and reports whether it has closed the link.
func (i *identity) leaves(ctx context.Context, p patience) bool {
	before := i.upstream.currentLink()
	i.patience = p
	i.checkMember(ctx)
	return i.upstream.currentLink() != before
}

// connectToOneOfTwo also gives the identity an endpoint that hangs, and one that is down.
func connectToOneOfTwo(t *testing.T) (i *identity, here, other *fakeMember) {
	t.Helper()
	c := newFakeCluster(t)
	members := []*fakeMember{c.startMember("0000000000000001"), c.startMember("0000000000000002")}
	u := c.connect(hangingEndpoint(t), "https://"+testprocess.ClosedAddress(t), members[0].endpoint, members[1].endpoint)
	testprocess.Eventually(t, "a request succeeds", func() error { return get(t, u) })
	now, _ := u.current()
	at := slices.IndexFunc(members, func(m *fakeMember) bool { return m.endpoint == "https://"+now.Address })
	return newIdentity(t, u), members[at], members[1-at]
}

func (i *identity) awaitConnectionTo(t *testing.T, m *fakeMember) {
	t.Helper()
	testprocess.Eventually(t, "requests go to "+m.endpoint, func() error {
		err := get(t, i.upstream)
		if now, _ := i.upstream.current(); "https://"+now.Address != m.endpoint {
			return fmt.Errorf("connected to %+v", now)
		}
		return err
	})
}

func TestCheck_LeavesAMemberOnlyForABetterOne(t *testing.T) {
	for name, fault := range map[string]func(*fakeMember) *atomic.Bool{
		"no quorum": func(m *fakeMember) *atomic.Bool { return &m.alone },
		"it hangs":  func(m *fakeMember) *atomic.Bool { return &m.hangs },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			i, here, other := connectToOneOfTwo(t)
			fault(here).Store(true)
			fault(other).Store(true)
			if i.leaves(t.Context(), toFindNone) {
				t.Error("left a member although no other has a quorum")
			}
			fault(other).Store(false)
			if !i.leaves(t.Context(), toLeave) {
				t.Fatal("stayed, although another member has a quorum")
			}
			i.awaitConnectionTo(t, other)
		})
	}
}

// Watches from before a renewal of the certificate are on the replaced link.
func TestCheck_ClosesAReplacedLinkWithoutAQuorum(t *testing.T) {
	i, here, _ := connectToOneOfTwo(t)
	replaced := i.upstream.currentLink()
	if err := i.upstream.replace(); err != nil {
		t.Fatal(err)
	}
	i.leaves(t.Context(), toStay)
	if replaced.GetState() != connectivity.Ready {
		t.Fatalf("a replaced link with a quorum is %v", replaced.GetState())
	}
	here.alone.Store(true)
	testprocess.Eventually(t, "the replaced link is closed", func() error {
		i.leaves(t.Context(), patience{grace: time.Millisecond, check: time.Second})
		if state := replaced.GetState(); state != connectivity.Shutdown {
			return fmt.Errorf("it is %v", state)
		}
		return nil
	})
}

// After an election, one member has the new leader first. Leaving would fail writes in flight.
func TestCheck_StaysThroughAnElection(t *testing.T) {
	i, here, other := connectToOneOfTwo(t)
	here.alone.Store(true)
	asked := other.lists.Load()
	left := make(chan bool, 1)
	go func() { left <- i.leaves(t.Context(), toStay) }()
	testprocess.Eventually(t, "the other member has confirmed its quorum", func() error {
		if other.lists.Load() == asked {
			return errors.New("it was not asked")
		}
		return nil
	})
	here.alone.Store(false)
	if <-left {
		t.Error("left a member that has a quorum again")
	}
}

func TestCheck_ReturnsToAnAvoidedMemberIfNoOtherResponds(t *testing.T) {
	c := newFakeCluster(t)
	one := c.startMember("0000000000000001")
	u := c.connect(one.endpoint, "https://"+testprocess.ClosedAddress(t))
	i := newIdentity(t, u)
	i.awaitConnectionTo(t, one)
	u.leave(u.currentLink(), "")
	u.mu.Lock()
	u.avoided[one.endpoint] = time.Now().Add(time.Hour)
	u.mu.Unlock()
	i.awaitConnectionTo(t, one)
}

func TestCheck_StaysWhenItIsCanceled(t *testing.T) {
	i, here, _ := connectToOneOfTwo(t)
	here.alone.Store(true)
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if i.leaves(ctx, toLeave) || i.lacksQuorum.Load() {
		t.Error("a canceled check has had an effect")
	}
}

func TestFollowCluster_LeavesAMemberThatStalls(t *testing.T) {
	i, here, other := connectToOneOfTwo(t)
	here.hangs.Store(true)
	i.patience = toLeave
	ctx, stop := context.WithCancel(t.Context())
	var following sync.WaitGroup
	following.Go(func() { i.followCluster(ctx) })
	defer following.Wait()
	defer stop()
	i.awaitConnectionTo(t, other)
	here.hangs.Store(false)
	other.hangs.Store(true)
	i.stall()
	i.awaitConnectionTo(t, here)
}

// A load balancer keeps its connections to a member that fails the health check.
func TestUpstream_LeavesAMemberWithoutQuorumBehindALoadBalancer(t *testing.T) {
	c, backends := newFakeCluster(t), []*accept.Handoff{accept.NewHandoff("one"), accept.NewHandoff("two")}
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
	i := newIdentity(t, u)
	one.alone.Store(true)
	if i.leaves(t.Context(), toFindNone) {
		t.Error("left a member for the same one")
	}
	healthy.Store(1)
	if !i.leaves(t.Context(), toLeave) {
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

func TestHealth_NeedsAQuorum(t *testing.T) {
	c := newFakeCluster(t)
	member := c.startMember("0000000000000001")
	i := newIdentity(t, c.connect(member.endpoint))
	i.awaitConnectionTo(t, member)
	probes := i.agent.newProbeServer(prometheus.NewRegistry()).Handler
	for _, alone := range []bool{true, false, true} {
		member.alone.Store(alone)
		for path, healthy := range map[string]bool{"/health": !alone, "/readyz": !alone, "/livez": true, "/health?serializable=true": true} {
			response := httptest.NewRecorder()
			probes.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
			if (response.Code == http.StatusOK) != healthy {
				t.Errorf("alone %v: %s responds %d %s", alone, path, response.Code, response.Body)
			}
		}
		i.leaves(t.Context(), map[bool]patience{true: toFindNone, false: toStay}[alone])
		if s := i.status(); !s.Connected || (s.Problem != "") != alone {
			t.Errorf("alone %v: connected %v, problem %q", alone, s.Connected, s.Problem)
		}
	}
}

// Such a cluster has a quorum and lists its members, but refuses reads, writes and watches.
func TestHealth_FailsWhenTheClusterHasHandedOver(t *testing.T) {
	c := newFakeCluster(t)
	member := c.startMember("0000000000000001")
	i := newIdentity(t, c.connect(member.endpoint))
	i.awaitConnectionTo(t, member)
	probes := i.agent.newProbeServer(prometheus.NewRegistry()).Handler
	for _, closed := range []bool{true, false} {
		member.closed.Store(closed)
		for path, healthy := range map[string]bool{"/health": !closed, "/readyz": !closed, "/health?serializable=true": true} {
			response := httptest.NewRecorder()
			probes.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
			if (response.Code == http.StatusOK) != healthy {
				t.Errorf("closed %v: %s responds %d %s", closed, path, response.Code, response.Body)
			}
		}
		i.leaves(t.Context(), toStay)
		if s := i.status(); (s.Problem != "") != closed {
			t.Errorf("closed %v: problem %q", closed, s.Problem)
		}
	}
}

// On a slow link, the round trips of many users would add up to the timeout.
func TestHealth_AsksForAllUsersAtOnce(t *testing.T) {
	c := newFakeCluster(t)
	member := c.startMember("0000000000000001")
	i := newIdentity(t, c.connect(member.endpoint))
	i.awaitConnectionTo(t, member)
	i.agent.identities["bob"] = i
	both := new(sync.WaitGroup)
	both.Add(2)
	member.arrivals.Store(both)
	if problem := i.agent.probe(t.Context(), []string{"alice", "bob"}, true); problem != "" {
		t.Error(problem)
	}
}
