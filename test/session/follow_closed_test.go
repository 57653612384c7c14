// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

const (
	handedOver = "has handed over"
	isFenced   = "is fenced"
)

func (m member) refuses(t testing.TB, want string, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if out, stderr, ok := m.ctl(t, line); ok || !strings.Contains(out+stderr, want) {
			t.Errorf("%s: succeeded: %t; printed %q and %q, want %q", line, ok, out, stderr, want)
		}
	}
}

// openWatch returns the function that waits until the watch fails because the cluster is closed.
func openWatch(t testing.TB, client *clientv3.Client) (awaitCanceled func()) {
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	t.Cleanup(cancel)
	responses := client.Watch(ctx, "k", clientv3.WithCreatedNotify())
	last := <-responses
	return func() {
		t.Helper()
		for last = range responses {
		}
		if !strings.Contains(fmt.Sprint(last.Err()), handedOver) {
			t.Errorf("the watch has ended with %v", last.Err())
		}
	}
}

func TestTakeOver_ClosesTheSource(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	first, agent := startAgent(t, append(p.settings(), "--listen-metrics=127.0.0.1:0")...)
	second := startCleatd(t)
	first.must(t, "put k old")
	first.must(t, "role add app")
	second.followOnce(t, first.Endpoint())
	client := first.Client(t)
	watches := []func(){openWatch(t, client), openWatch(t, agent.Client(t))}
	id := mustGrant(t, client)
	holder := first.background(t, "lock", "--ttl=5", "job", "--", "sh", "-c", "echo held; exec tail -f /dev/null")
	holder.Await(t, "held", 1)
	waiter := first.background(t, "lock", "job")
	first.awaitOutput(t, "get job/ --prefix --count-only -w fields", `"Count" : 2`)

	second.must(t, "follow --take-over --from="+first.Endpoint())
	second.must(t, "put k new")

	first.must(t, "alarm disarm")
	first.refuses(t, handedOver, "get k", "ls", "history k", "user list", "lease list", "watch k", "endpoint health",
		fmt.Sprintf("lease timetolive %x", id), fmt.Sprintf("lease keep-alive --once %x", id))
	agent.refuses(t, handedOver, "get k", "watch k", fmt.Sprintf("lease keep-alive --once %x", id))
	agent.awaitOutput(t, "status", handedOver)
	first.refuses(t, isFenced, "put k v", "role delete app", "lease grant 5", "lock other",
		"cert revoke "+p.file(t, p.Client(t, "thief")))
	for _, awaitCanceled := range append(watches, openWatch(t, client)) {
		awaitCanceled()
	}
	if holder.Wait() == 0 || waiter.Wait() == 0 {
		t.Errorf("the holder of the lock has printed %s, and the next one %s", holder, waiter)
	}
	for _, m := range []member{first, agent} {
		if got := m.must(t, "get k --consistency s"); got != "k\nold\n" {
			t.Errorf("a serializable read returns %q", got)
		}
	}
	first.must(t, "member list")
	first.awaitOutput(t, "status", fmt.Sprintf("has handed over to cluster %x", clusterID(t, second)))
	for path, want := range map[string]string{
		"/health": "FENCED", "/readyz": handedOver, "/metrics": "cleat_fenced 1",
		"/livez": "ok", "/health?serializable=true": `"health":"true"`,
	} {
		r, err := http.Get("http://" + first.Address(t, "metrics") + path)
		must(t, err)
		body, err := io.ReadAll(r.Body)
		if err := errors.Join(err, r.Body.Close()); err != nil || !strings.Contains(string(body), want) {
			t.Errorf("%s returns %.200q, %v; want %q", path, body, err, want)
		}
	}
}

func TestTakeOver_ClosesAMemberThatWasDown(t *testing.T) {
	t.Parallel()
	first, second := testcluster.StartCluster(t, 3), startCleatd(t)
	second.followOnce(t, first[0].Endpoint())
	id := mustGrant(t, first[0].Client(t))
	first[2].Shutdown(t)
	first.Running().AwaitLeader(t)
	second.must(t, "follow --take-over --from="+first[0].Endpoint())
	first[2].Start(t)
	for _, m := range first {
		client := m.Client(t)
		testprocess.Eventually(t, "the member refuses a read", func() error {
			_, err := client.Get(t.Context(), "k")
			if err == nil {
				t.Error("a member serves a linearizable read")
			} else if status.Code(err) != codes.FailedPrecondition {
				return err
			}
			return nil
		})
		if _, err := client.KeepAliveOnce(t.Context(), id); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("a renewal returns %v", err)
		}
	}
}

// closeOnly leaves what a command leaves that is killed before its last step.
func closeOnly(t *testing.T, first, second member) {
	t.Helper()
	here := faultyClient(t, func(method string, _ any, call func() error) error {
		if method == "TakeOver" {
			return status.Error(codes.Internal, "broken")
		}
		return call()
	}, second.Endpoint())
	if newFollower(t, faultyClient(t, nil, first.Endpoint()), here).TakeOver(t.Context(), true) == nil {
		t.Fatal("the take-over has succeeded")
	}
	first.refuses(t, handedOver, "get k")
}

func TestTakeOver_FinishesAtAClosedSourceOnlyForItsSuccessor(t *testing.T) {
	t.Parallel()
	first, second, third := startPlace(t, "put k v", "lease grant 600"), startCleatd(t), startCleatd(t)
	second.followOnce(t, first.Endpoint())
	third.followOnce(t, first.Endpoint())
	closeOnly(t, first.member, second)
	first.Restart(t)
	takeOver := "follow --take-over --from=" + first.Endpoint()
	third.refuses(t, fmt.Sprintf("cluster %x has fenced the source", clusterID(t, second)), takeOver)
	if out := second.must(t, takeOver); !strings.Contains(out, "leases have a grace period") {
		t.Errorf("the take-over printed %s", out)
	}
	second.must(t, "put k new")
	first.refuses(t, handedOver, "get k")
}

func TestUnfence_AbandonsATakeOver(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k v"), startCleatd(t)
	second.followOnce(t, first.Endpoint())
	id := mustGrant(t, first.Client(t))
	closeOnly(t, first.member, second)
	first.refuses(t, "use --yes", "unfence")
	first.must(t, "unfence --yes")
	first.must(t, "unfence")
	first.refuses(t, "has been compacted", "get k --rev=2")
	first.must(t, fmt.Sprintf("lease keep-alive --once %x", id))
	first.must(t, "put k again")
	second.startFollow(t, first.Endpoint())
	second.awaitValue(t, "k", "again")
}

func TestFence_SurvivesARecoveryButNotARestore(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k v"), startCleatd(t)
	second.followOnce(t, first.Endpoint())
	second.must(t, "follow --take-over --from="+first.Endpoint())
	first.recover(t)
	first.refuses(t, handedOver, "get k")

	snapshot := filepath.Join(t.TempDir(), "snapshot.db")
	first.refuses(t, handedOver, "snapshot save "+snapshot)
	first.must(t, "snapshot save --consistency s "+snapshot)
	first.Stop()
	first.data++
	mustRun(t, cleatd, "restore", first.dataDir(), "--socket="+first.Socket(), snapshot)
	first.start(t)
	first.awaitValue(t, "k", "v")
	first.must(t, "put k restored")
}

func TestTakeOver_LeavesTheSourceAloneWithoutTheFence(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	second.followOnce(t, first.Endpoint())
	second.must(t, "follow --take-over --fence=false --from="+first.Endpoint())
	first.must(t, "put k v")
}

func TestFollow_RemovesAccessBeforeLaterKeys(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	first, second := startCleatd(t, p.settings()...), startCleatd(t, p.settings()...)
	for _, line := range []string{
		"role add root", "user add root --no-password", "user grant-role root root",
		"role add app", "role grant-permission app read k",
		"user add leaver --no-password", "user grant-role leaver app",
		"user add thief --no-password", "user grant-role thief app", "auth enable", "put k old",
	} {
		first.must(t, line)
	}
	second.startFollow(t, first.Endpoint())
	second.awaitOutput(t, "status", "with a lag of at most")
	leaver, thief := p.Client(t, "leaver"), p.Client(t, "thief")
	for i, removal := range []string{"user revoke-role leaver app", "cert revoke " + p.file(t, thief)} {
		config := p.tls(leaver)
		if i == 1 {
			config = p.tls(thief)
		}
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{second.client}, TLS: config})
		must(t, err)
		defer client.Close()
		read := func() error { // without etcd's retries
			_, err := pb.NewKVClient(client.ActiveConnection()).Range(t.Context(), &pb.RangeRequest{Key: []byte("k")})
			return err
		}
		testprocess.Eventually(t, "the user reads", read)
		first.must(t, removal)
		first.must(t, fmt.Sprint("put k secret", i))
		second.awaitValue(t, "k", fmt.Sprint("secret", i))
		if read() == nil {
			t.Errorf("the user reads the next secret after %s", removal)
		}
	}
}
