// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func (m member) followCalls(t testing.TB) admin.FollowClient {
	t.Helper()
	return admin.NewFollowClient(faultyClient(t, nil, m.Endpoint()).ActiveConnection())
}

func (m member) saveSnapshot(t testing.TB) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "snapshot.db")
	m.must(t, "snapshot save "+path)
	snapshot, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return snapshot
}

// load does what a follower does with a snapshot of cluster 42.
func (m member) load(t testing.TB, snapshot []byte) error {
	t.Helper()
	stream, err := m.followCalls(t).Load(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for part := range slices.Chunk(snapshot, 100<<10) {
		_ = stream.Send(&admin.LoadRequest{Source: 42, Data: part}) // CloseAndRecv returns why
	}
	_, err = stream.CloseAndRecv()
	return err
}

// mustLoad waits for a new cluster's format.
func (m member) mustLoad(t testing.TB, snapshot []byte) {
	t.Helper()
	testprocess.Eventually(t, "the snapshot is loaded", func() error { return m.load(t, snapshot) })
}

func TestFollow_RefusesASnapshotWithOlderUsers(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	var older [][]byte
	for _, line := range []string{"put k v", "user add root --no-password", "role add root", "user grant-role root root", "auth enable"} {
		older = append(older, first.saveSnapshot(t))
		first.must(t, line)
	}
	second.mustLoad(t, first.saveSnapshot(t))
	want := second.must(t, "auth status")
	for i, snapshot := range older {
		err := second.load(t, snapshot)
		if got := second.must(t, "auth status"); status.Code(err) != codes.Aborted || got != want {
			t.Fatalf("snapshot %d: %v; the second site has %q, want %q", i, err, got, want)
		}
	}
}

func TestFollow_RefusesASourceThatHasLostOnlyUsers(t *testing.T) {
	t.Parallel()
	for name, afterwards := range map[string][]string{"idle": nil, "compacted": {"put x 1", "put x 2", "compaction 4"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSites(t, "put k v")
			s.first.must(t, "role add lost")
			s.second.followOnce(t, s.from)
			s.revertFirst(t)
			for _, line := range afterwards {
				s.first.must(t, line)
			}
			awaitExit(t, s.second.startFollow(t, s.from), 1, "the source has older users and roles")
			if got := s.second.must(t, "role list"); got != "lost\n" {
				t.Errorf("the second site has the roles %q", got)
			}
		})
	}
}

func TestFollow_ConfirmsTheLagWithALoad(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	f := newFollower(t, faultyClient(t, nil, first.Endpoint()), faultyClient(t, nil, second.Endpoint()))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	f.Report = func(string, ...any) { stop() } // the first report follows the load
	if err := f.Run(ctx); err != nil {
		t.Fatal(err)
	}
	if state, err := second.followCalls(t).State(t.Context(), &admin.FollowStateRequest{}); err != nil || state.Loading {
		t.Errorf("the state is %v, %v", state, err)
	}
}

func TestFollow_SaysThatTheFirstLoadIsNotComplete(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	second.mustLoad(t, first.saveSnapshot(t)) // it may be that of an empty member
	if out, _, _ := second.ctl(t, "status"); !strings.Contains(out, "a load from its source is not complete") {
		t.Errorf("the status is\n%s", out)
	}
	_, stderr, _ := second.ctl(t, "snapshot save "+filepath.Join(t.TempDir(), "half.db"))
	if !strings.Contains(stderr, "is not complete") {
		t.Errorf("saving a snapshot printed %q", stderr)
	}
	if out := second.must(t, "follow --take-over --force"); !strings.Contains(out, "its load from the source is not complete") {
		t.Errorf("the take-over printed %s", out)
	}
}

// A member that repairs itself serves no linearizable read, and its state is empty.
func TestFollow_TakesNoRepairForATakeOver(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	first.must(t, "put k 1")
	var repairing atomic.Bool
	var refused atomic.Int32
	here := faultyClient(t, func(method string, _ any, call func() error) error {
		switch {
		case !repairing.Load():
			return call()
		case method == "State":
			return nil
		case refused.Add(1) == 4:
			repairing.Store(false)
		}
		return status.Error(codes.Unavailable, "catching up")
	}, second.Endpoint())
	f := newFollower(t, faultyClient(t, nil, first.Endpoint()), here)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	f.Report = func(format string, args ...any) {
		switch text := fmt.Sprintf(format, args...); {
		case strings.HasPrefix(text, "Following"):
			repairing.Store(true)
		case strings.Contains(text, "taken over"):
			t.Error(text)
		case !repairing.Load():
			stop()
		}
	}
	if err := f.Run(ctx); err != nil {
		t.Error(err)
	}
}

func TestFollow_CopiesRevocationsOfOutsideCertificates(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	first, second := startCleatd(t, p.settings()...), startCleatd(t, p.settings()...)
	from := first.Endpoint()
	revoke := func(at member, name string) (awaitRefused func()) {
		c := p.Client(t, name)
		at.must(t, "cert revoke "+p.file(t, c))
		return func() {
			t.Helper()
			testprocess.Eventually(t, "the second site refuses "+name, func() error {
				if _, err := hold(t, second.client, p.tls(c)); err == nil {
					return errors.New("it is accepted")
				}
				return nil
			})
		}
	}
	own, before := revoke(second, "own"), revoke(first, "before")
	follower := second.startFollow(t, from)
	second.awaitOutput(t, "status", "with a lag of at most") // it serves clients
	before()
	revoke(first, "meanwhile")()
	follower.Stop()
	if strings.Contains(follower.String(), "loading a snapshot") {
		t.Errorf("follow printed %s", follower)
	}

	last := revoke(first, "last")
	if err := newFollower(t, faultyClient(t, nil, from), faultyClient(t, nil, second.Endpoint())).TakeOver(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	last()
	own()
	mustHold(t, second.client, p.tls(p.Client(t, "other")))
}

func TestFollow_StaysWithItsSource(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k 1"), startCleatd(t)
	from := first.Endpoint()
	follower := second.startFollow(t, from)
	second.awaitValue(t, "k", "1")
	follower.Await(t, "Following cluster", 1)
	first.recover(t)
	first.must(t, "put k 2")
	second.awaitValue(t, "k", "2")
	follower.Stop()

	follower = second.startFollow(t, from) // the second site has recorded the new ID
	follower.Await(t, "Following cluster", 1)
	// The compaction leaves nothing to compare, as if the source had deleted k.
	first.replace(t, "put x 1", "put x 2", "put x 3", "put x 4", "compaction 5")
	awaitExit(t, follower, 1, otherCluster)
	if got := second.must(t, "get k --from-key"); got != "k\n2\n" {
		t.Errorf("the second site has %q", got)
	}
}

func TestFollow_StaysWithItsSecondSite(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k 1"), startPlace(t)
	follower := second.startFollow(t, first.Endpoint())
	follower.Await(t, "Following cluster", 1)
	second.recover(t)
	first.must(t, "put k 2")
	second.awaitValue(t, "k", "2")
	second.replace(t)
	awaitExit(t, follower, 1, "does not follow the source")
}

// The other endpoint stands for a member that is empty: it serves a snapshot, but no
// linearizable read.
func TestFollow_LoadsOnlyFromAMemberThatHasCaughtUp(t *testing.T) {
	t.Parallel()
	first, empty := startCleatd(t), startCleatd(t)
	first.must(t, "put k v")
	emptyID := clusterID(t, empty)
	config := clientv3.Config{Endpoints: []string{empty.Endpoint(), first.Endpoint()}, Logger: zap.NewNop()}
	config.DialOptions = []grpc.DialOption{grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
			err := invoke(ctx, method, request, response, conn, options...)
			if r, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok && r.GetHeader().GetClusterId() == emptyID {
				return status.Error(codes.Unavailable, "catching up")
			}
			return err
		})}
	source, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	for range 3 {
		second := startCleatd(t)
		f := newFollower(t, source, faultyClient(t, nil, second.Endpoint()))
		ctx, stop := context.WithCancel(t.Context())
		f.Report = func(string, ...any) { stop() } // the first report follows the load
		err := f.Run(ctx)
		stop()
		if got := second.must(t, "get k"); err != nil || got != "k\nv\n" {
			t.Fatalf("the second site has %q, %v", got, err)
		}
	}
}

func clusterID(t testing.TB, m member) uint64 {
	t.Helper()
	read, err := faultyClient(t, nil, m.Endpoint()).Get(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	return read.Header.ClusterId
}
