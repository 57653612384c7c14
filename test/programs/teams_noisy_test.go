// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// What the noisy user does.
const (
	flooding        = "puts of new keys"
	rewriting       = "puts of one key"
	listing         = "lists"
	leakingLeases   = "lease grants"
	leakingWatchers = "new watchers"
)

const (
	listedKeys, listedValueBytes = 1000, 100_000
	pageKeys                     = 200
	floodedValueBytes            = 1000
	rewrittenValueBytes          = 1 << 20
	// Long keys fill a member's memory with fewer watchers.
	watchedKeyBytes = 8000

	// The numbers of concurrent requests at each member.
	flooders, granters, watchStreams = 32, 384, 32

	// The leaks stop at these numbers, so that etcd does not take the machine's memory. cleat
	// refuses them earlier.
	maxLeases, maxWatchers = 500_000, 60_000

	// retryDelay follows a failed request. Without it, refusals would take all the CPU time of the
	// test's process, in which the tenants' clients run too.
	retryDelay = 100 * time.Millisecond
	// limitsTimeout only ends a hang.
	limitsTimeout = 10 * time.Minute
)

// noisyUser misbehaves in five ways at once, at all members. It uses gRPC without etcd's client,
// so that it can address each member, and leak without a goroutine for each watcher.
type noisyUser struct {
	store *store
	tls   *tls.Config // with its certificate
	// It has three connections to each member. The writes share one, on which they wait for the
	// rate in the order of their arrival.
	writes, lists, watches []*grpc.ClientConn

	mu       sync.Mutex
	requests map[string]tally // under mu; by what it does
}

// newNoisyUser connects, and writes the keys of its list.
func newNoisyUser(t *testing.T, s *store) *noisyUser {
	t.Helper()
	n := &noisyUser{store: s, tls: s.issue("noisy").TLS(t), requests: map[string]tally{}}
	identity := grpc.WithTransportCredentials(credentials.NewTLS(n.tls))
	for _, m := range s.members {
		for _, conns := range []*[]*grpc.ClientConn{&n.writes, &n.lists, &n.watches} {
			conn, err := grpc.NewClient(m.address(), identity)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = conn.Close() }) // it fails only the second time
			*conns = append(*conns, conn)
		}
	}
	for i := range listedKeys {
		testprocess.Eventually(t, "the noisy user writes its list", func() error {
			return put(t.Context(), n.writes[i%len(n.writes)], fmt.Sprint("/noisy/list/", i), listedValueBytes)
		})
	}
	return n
}

// start begins the noise. The leases outlast stop.
func (n *noisyUser) start(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	repeat := func(what string, workers, most int, send func() error) {
		for range workers {
			running.Go(func() { n.repeat(ctx, what, most, send) })
		}
	}
	for i, conn := range n.writes {
		repeat(flooding, flooders, math.MaxInt, func() error {
			return put(ctx, conn, "/noisy/flood/"+rand.Text(), floodedValueBytes)
		})
		repeat(rewriting, 1, math.MaxInt, func() error { return put(ctx, conn, "/noisy/one", rewrittenValueBytes) })
		repeat(leakingLeases, granters, maxLeases, func() error {
			_, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
			return err
		})
		for range watchStreams {
			watchers := &watcherLeak{conn: n.watches[i]}
			repeat(leakingWatchers, 1, maxWatchers, func() error { return watchers.add(ctx) })
		}
	}
	var lists atomic.Int64
	repeat(listing, 1, math.MaxInt, func() error { return list(ctx, n.lists[lists.Add(1)%int64(len(n.lists))]) })
	return func() {
		cancel()
		running.Wait()
	}
}

// repeat sends a request until ctx is done, or until that many of its kind have succeeded.
func (n *noisyUser) repeat(ctx context.Context, what string, most int, send func() error) {
	for {
		err := send()
		if ctx.Err() != nil {
			return
		}
		n.mu.Lock()
		count := n.requests[what]
		count.note(err)
		n.requests[what] = count
		enough := count.succeeded() >= most
		n.mu.Unlock()
		if enough {
			return
		}
		if err != nil {
			<-time.After(retryDelay)
		}
	}
}

func (n *noisyUser) count(what string) tally {
	n.mu.Lock()
	defer n.mu.Unlock()
	count := n.requests[what]
	count.errors = maps.Clone(count.errors)
	return count
}

var rateReached = regexp.MustCompile(`cleat_limit_findings\{code="limit-rate-reached",.*subject="noisy"`)

// awaitLimits waits until cleat has delayed the noisy user's writes, and refused its puts, leases and
// watchers. It returns how long that took.
func (n *noisyUser) awaitLimits(t *testing.T) time.Duration {
	t.Helper()
	refused := func(what, with string) func() bool {
		return func() bool { return strings.Contains(n.count(what).details(), with) }
	}
	pending := map[string]func() bool{
		"rate":              func() bool { return rateReached.Match(n.store.members[0].metrics(t, n.tls)) },
		"quota":             refused(rewriting, rpctypes.ErrNoSpace.Error()),
		"share of leases":   refused(leakingLeases, `user "noisy" has used up its share`),
		"share of watchers": refused(leakingWatchers, admission.ErrTooManyOpen.Error()),
	}
	began := time.Now()
	for len(pending) > 0 {
		if time.Since(began) > limitsTimeout {
			t.Fatalf("the noisy user has not reached its %q:\n%v", slices.Sorted(maps.Keys(pending)), n)
		}
		<-time.After(time.Second)
		for limit, reached := range pending {
			if reached() {
				t.Logf("the noisy user has reached its %s after %v", limit, time.Since(began).Round(time.Second))
				delete(pending, limit)
			}
		}
	}
	return time.Since(began)
}

func (n *noisyUser) String() string {
	var text strings.Builder
	for _, what := range []string{flooding, rewriting, listing, leakingLeases, leakingWatchers} {
		count := n.count(what)
		fmt.Fprintf(&text, "%s: %d succeeded%s\n", what, count.succeeded(), count.details())
	}
	return text.String()
}

// put writes a value that cannot be compressed.
func put(ctx context.Context, conn *grpc.ClientConn, key string, valueBytes int) error {
	value := make([]byte, valueBytes)
	_, _ = rand.Read(value) // it never fails
	_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: value})
	return err
}

// list reads in pages, because a member that is full of watchers and leases refuses one response of 100 MB.
func list(ctx context.Context, conn *grpc.ClientConn) error {
	page := &pb.RangeRequest{Key: []byte("/noisy/list/"), RangeEnd: []byte("/noisy/list0"), Limit: pageKeys}
	for range listedKeys / pageKeys {
		response, err := pb.NewKVClient(conn).Range(ctx, page, grpc.MaxCallRecvMsgSize(math.MaxInt32))
		if err != nil {
			return err
		}
		if len(response.Kvs) != pageKeys {
			return fmt.Errorf("a page has %d keys", len(response.Kvs))
		}
		page.Key = append(response.Kvs[pageKeys-1].Key, 0)
	}
	return nil
}

// watcherLeak is one watch stream, and a new one if the member closes that.
type watcherLeak struct {
	conn   *grpc.ClientConn
	stream pb.Watch_WatchClient // may be nil
}

// add watches a key that nobody writes, so each response on the stream belongs to a request.
func (w *watcherLeak) add(ctx context.Context) (err error) {
	if w.stream == nil {
		if w.stream, err = pb.NewWatchClient(w.conn).Watch(ctx); err != nil {
			return err
		}
	}
	key := "/noisy/watched/" + rand.Text() + strings.Repeat("x", watchedKeyBytes)
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}
	_ = w.stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv returns the cause
	response, err := w.stream.Recv()
	if err != nil {
		w.stream = nil
		return err
	}
	if response.Canceled {
		return errors.New(response.CancelReason)
	}
	return nil
}
