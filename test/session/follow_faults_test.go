// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/follow"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// callFault stands in for a unary call, which it may make. The method has no service name.
type callFault func(method string, request any, call func() error) error

// faultyClient connects to endpoints. fault may be nil.
func faultyClient(t testing.TB, fault callFault, endpoints ...string) *clientv3.Client {
	t.Helper()
	config := clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), MaxUnaryRetries: 1, MaxCallSendMsgSize: 16 << 20}
	if fault != nil {
		config.DialOptions = []grpc.DialOption{grpc.WithChainUnaryInterceptor(
			func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
				if _, limited := ctx.Deadline(); !limited {
					t.Errorf("%s has no deadline", method)
				}
				return fault(path.Base(method), request, func() error { return invoke(ctx, method, request, response, conn, options...) })
			})}
	}
	client, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func newFollower(t testing.TB, source, here *clientv3.Client) *follow.Follower {
	return &follow.Follower{Source: source, Here: here, Report: t.Logf, Loading: func() (io.Writer, func()) { return io.Discard, func() {} }}
}

// followOnce loads the first snapshot.
func (m member) followOnce(t testing.TB, from string) {
	t.Helper()
	follower := m.startFollow(t, from)
	follower.Await(t, `Following cluster \w+ from revision`, 1)
	follower.Stop()
}

func mustDo(t testing.TB, client *clientv3.Client, ops ...clientv3.Op) int64 {
	t.Helper()
	response, err := client.Txn(t.Context()).Then(ops...).Commit()
	if err != nil {
		t.Fatal(err)
	}
	return response.Header.Revision
}

// The second site accepts messages of little more than 512 KiB.
func TestFollow_ReplaysLargeRevisionsAndBacklogs(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t, "--max-request-bytes=16777216"), startCleatd(t, "--max-request-bytes=4096")
	from := first.Endpoint()
	source := faultyClient(t, nil, from)
	mustDo(t, source, clientv3.OpPut("in the snapshot", strings.Repeat("v", 1<<20)))
	second.followOnce(t, from)
	for i := range 3 { // their deletion exceeds a log entry
		var puts []clientv3.Op
		for j := range 120 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("/jobs/", i, "/", j, strings.Repeat("k", 100_000)), ""))
		}
		mustDo(t, source, puts...)
	}
	mustDo(t, source, clientv3.OpDelete("/jobs/", clientv3.WithPrefix()))
	mustDo(t, source, clientv3.OpPut("large", strings.Repeat("v", 5<<20)))
	out := second.must(t, "follow --take-over --fence --from="+from)
	if !strings.Contains(out, "has taken over at revision 7") || strings.Contains(out, "snapshot") {
		t.Errorf("the take-over printed %s", out)
	}
	if out := second.must(t, "history large --values"); len(out) < 5<<20 {
		t.Errorf("the history of a large value is %q", out)
	}
}

func TestFollow_TakesOverFromAnEtcdThatChangedAKeyTwiceAtOnce(t *testing.T) {
	t.Parallel()
	address, _ := startEtcdIn(t, t.TempDir())
	source, second := faultyClient(t, nil, address), startCleatd(t)
	nested := func(op clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, []clientv3.Op{op}, nil) }
	mustDo(t, source, nested(clientv3.OpPut("k", "v")), nested(clientv3.OpDelete("k")))
	second.followOnce(t, "http://"+address)
	mustDo(t, source, nested(clientv3.OpPut("k", "v")), nested(clientv3.OpDelete("k")), clientv3.OpPut("other", ""))
	if out := second.must(t, "follow --take-over --fence --from=http://"+address); !strings.Contains(out, "the same keys") {
		t.Errorf("the take-over printed %s", out)
	}
}

func TestFollow_TakesOverWhileAnAddressIsDown(t *testing.T) {
	t.Parallel()
	address, _ := startEtcdIn(t, t.TempDir())
	second := startCleatd(t)
	from := "http://" + testprocess.FreeAddress(t) + ",http://" + address
	second.followOnce(t, from)
	awaitOutput(t, second.startFollow(t, from, "--take-over", "--fence"), "has taken over")
}

func TestFollow_LiftsTheFenceUnlessThisClusterMayAcceptWrites(t *testing.T) {
	t.Parallel()
	for kind := range fenceKinds {
		t.Run(kind, func(t *testing.T) { checkLiftsTheFence(t, kind) })
	}
}

func checkLiftsTheFence(t *testing.T, kind string) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	from := first.Endpoint()
	first.must(t, "put k v")
	second.followOnce(t, from)
	errBroken := status.Error(codes.Internal, "broken")
	// The steps share the sites. In each, the calls of one method fail once the source is
	// fenced, or early: before that.
	for _, step := range []struct {
		name, method        string
		early, found, stays bool
		fail                func(call func() error, interrupt func()) error
		want                string
	}{
		{name: "a check fails before the fence", method: "LeaseLeases", early: true, want: "broken"},
		{name: "the fence's response is lost", method: "RAISE", want: "broken", fail: func(call func() error, _ func()) error { return errors.Join(call(), errBroken) }},
		{name: "the last hash fails", method: "HashKV", want: "broken"},
		{name: "an interrupt", method: "Range", want: "interrupted", fail: func(call func() error, interrupt func()) error { interrupt(); return call() }},
		{name: "somebody lifts the fence", method: "Range", want: "was lifted", fail: func(call func() error, _ func()) error { first.ctl(t, fenceKinds[kind]); return call() }},
		{name: "the closing fails", method: "CLOSE", want: "broken"},
		{name: "the closing's response is lost", method: "CLOSE", stays: true, want: "has handed over", fail: func(call func() error, _ func()) error { return errors.Join(call(), errBroken) }},
		{name: "the last step has no result", method: "TakeOver", stays: true, want: "may or may not have taken over"},
		{name: "the fence is an earlier one", method: "HashKV", found: true, stays: true, want: "as it was before"},
		{name: "the last step's response is lost", method: "TakeOver", found: true, stays: true, fail: func(call func() error, _ func()) error { return errors.Join(call(), errBroken) }},
	} {
		if kind == "alarm" && step.method == "CLOSE" {
			continue
		}
		ctx, interrupt := context.WithCancel(t.Context())
		var fenced atomic.Bool
		fenced.Store(step.found)
		fault := withFenceKind(kind, func(method string, _ any, call func() error) error {
			fenced.CompareAndSwap(false, method == "RAISE")
			switch {
			case method != step.method || fenced.Load() == step.early:
				return call()
			case step.fail != nil:
				return step.fail(call, interrupt)
			}
			return errBroken
		})
		err := newFollower(t, faultyClient(t, fault, from), faultyClient(t, fault, second.Endpoint())).TakeOver(ctx, true)
		interrupt()
		if (err == nil) != (step.want == "") || !strings.Contains(fmt.Sprint(err), step.want) || step.early && fenced.Load() {
			t.Fatalf("%s: %v, want %q; fenced: %t", step.name, err, step.want, fenced.Load())
		}
		if _, stderr, writable := first.ctl(t, "put k v"); writable == step.stays {
			t.Fatalf("%s: the source accepts writes: %t %s", step.name, writable, stderr)
		}
	}
	second.must(t, "put k v")
}

func TestFollow_LiftsTheFenceOnASignal(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	from := first.Endpoint()
	second.followOnce(t, from)
	follower := second.startFollow(t, from, "--take-over", "--fence")
	follower.Await(t, `accepts no more writes`, 1)
	follower.Signal(t, syscall.SIGTERM)
	follower.Wait()
	_, _, there := first.ctl(t, "put k v")
	if _, _, here := second.ctl(t, "put k v"); here == there { // the signal may come too late
		t.Errorf("the source accepts writes: %t, the second site: %t; %s", there, here, follower)
	}
}

// A fenced source cannot revoke a lease, whose keys must not stay forever.
func TestFollow_CopiesALeaseThatExpiresBehindTheFence(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	from := first.Endpoint()
	second.followOnce(t, from)
	granting, here := faultyClient(t, nil, from), faultyClient(t, nil, second.Endpoint())
	id := mustGrant(t, granting)
	mustDo(t, granting, clientv3.OpPut("k", "v", clientv3.WithLease(id)))
	source := editingClient(t, from, func(response any) {
		if r, ok := response.(*pb.LeaseTimeToLiveResponse); ok {
			r.TTL = -3 // as etcd reports it
		}
	})
	if err := newFollower(t, source, here).TakeOver(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	if r, err := here.TimeToLive(t.Context(), id, clientv3.WithAttachedKeys()); err != nil || len(r.Keys) != 1 || r.TTL > 121 {
		t.Errorf("the key does not expire a second after the grace period: its lease is %+v, %v", r, err)
	}
}

// etcd 3.4 omits the deletes of the compact revision from a watch. Here it compacts between
// the snapshot and the watch.
func TestFollow_LoadsASnapshotForAnOmittedDelete(t *testing.T) {
	t.Parallel()
	del, put := clientv3.OpDelete("gone"), clientv3.OpPut("other", "")
	for name, revisions := range map[string][][]clientv3.Op{
		"a skipped revision": {{del}, {put}}, "a part of a revision": {{del, put}}, "the last revision": {{del}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			address, _ := startOldEtcd(t)
			second := startCleatd(t)
			source, here := faultyClient(t, nil, address), faultyClient(t, nil, second.Endpoint())
			mustDo(t, source, clientv3.OpPut("gone", ""))
			f := newFollower(t, source, here)
			change := sync.OnceFunc(func() {
				for _, ops := range revisions {
					if _, err := source.Txn(t.Context()).Then(ops...).Commit(); err != nil {
						t.Error(err)
					}
				}
				if _, err := source.Compact(t.Context(), 3, clientv3.WithCompactPhysical()); err != nil {
					t.Error(err)
				}
			})
			f.Loading = func() (io.Writer, func()) { return io.Discard, change }
			var running sync.WaitGroup
			t.Cleanup(running.Wait)
			running.Go(func() { _ = f.Run(t.Context()) }) // a failure shows below
			testprocess.Eventually(t, "the key is deleted", func() error {
				state, err := admin.NewFollowClient(here.ActiveConnection()).State(t.Context(), &admin.FollowStateRequest{})
				if got := second.must(t, "get gone"); err != nil || state.Revision < 3 || got != "" {
					return fmt.Errorf("%q at revision %d, %v", got, state.GetRevision(), err)
				}
				return nil
			})
		})
	}
}
