// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

func TestKV_ThroughEtcdsClient(t *testing.T) {
	s := startServer(t, nil)
	c := s.client(t)
	ctx := t.Context()

	first, err := c.Put(ctx, "foo", "bar")
	if err != nil {
		t.Fatal(err)
	}
	equal(t, first.Header, &pb.ResponseHeader{ClusterId: 1<<63 + 7, MemberId: 42, Revision: 2, RaftTerm: 3})
	second, err := c.Put(ctx, "foo", "baz", clientv3.WithPrevKV())
	if err != nil || string(second.PrevKv.GetValue()) != "bar" || second.Header.Revision != 3 {
		t.Fatalf("got %v, %v", second, err)
	}
	old, err := c.Get(ctx, "foo", clientv3.WithRev(2))
	if err != nil || string(old.Kvs[0].Value) != "bar" || old.Header.Revision != 3 {
		t.Fatalf("got %v, %v", old, err)
	}
	txn, err := c.Txn(ctx).If(clientv3.Compare(clientv3.Version("foo"), "=", 2)).
		Then(clientv3.OpPut("foo1", "x"), clientv3.OpGet("foo", clientv3.WithPrefix())).Commit()
	if err != nil || !txn.Succeeded || txn.Header.Revision != 4 || len(txn.Responses[1].GetResponseRange().Kvs) != 2 {
		t.Fatalf("got %v, %v", txn, err)
	}
	read, err := c.Txn(ctx).Then(clientv3.OpGet("foo", clientv3.WithPrefix(), clientv3.WithCountOnly())).Commit()
	if err != nil || read.Header.Revision != 4 || read.Responses[0].GetResponseRange().Count != 2 {
		t.Fatalf("got %v, %v", read, err)
	}
	removed, err := c.Delete(ctx, "foo", clientv3.WithPrefix(), clientv3.WithPrevKV())
	if err != nil || removed.Deleted != 2 || len(removed.PrevKvs) != 2 || removed.Header.Revision != 5 {
		t.Fatalf("got %v, %v", removed, err)
	}
	if _, err := c.Compact(ctx, 4, clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Get(ctx, "foo", clientv3.WithRev(2)); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Fatalf("got %v", err)
	}
}

func TestRangeStream_EqualsRange(t *testing.T) {
	s := startServer(t, nil)
	c, conn := s.client(t), s.dial(t)
	for i := range 57 {
		if _, err := c.Put(t.Context(), fmt.Sprintf("k%02d", i), strings.Repeat("v", i)); err != nil {
			t.Fatal(err)
		}
	}
	all := []byte{0}
	for name, r := range map[string]*pb.RangeRequest{
		"all":        {Key: all, RangeEnd: all},
		"none":       {Key: []byte("x"), RangeEnd: []byte("y")},
		"one":        {Key: []byte("k07")},
		"limited":    {Key: all, RangeEnd: all, Limit: 23},
		"keys only":  {Key: all, RangeEnd: all, KeysOnly: true},
		"count only": {Key: all, RangeEnd: all, CountOnly: true},
		"older":      {Key: all, RangeEnd: all, Revision: 31, Serializable: true},
		"by value":   {Key: all, RangeEnd: all, SortTarget: pb.RangeRequest_VALUE},
		"by version": {Key: all, RangeEnd: all, SortTarget: pb.RangeRequest_VERSION, Limit: 23, KeysOnly: true},
	} {
		t.Run(name, func(t *testing.T) {
			want, err := pb.NewKVClient(conn).Range(t.Context(), r)
			if err != nil {
				t.Fatal(err)
			}
			chunks, err := rangeStream(t, conn, r)
			if !errors.Is(err, io.EOF) {
				t.Fatal(err)
			}
			got := new(pb.RangeResponse)
			for i, chunk := range chunks {
				if len(chunk.Kvs) > 20 && i < 2 {
					t.Errorf("chunk %d has %d keys", i, len(chunk.Kvs))
				}
				if last := i == len(chunks)-1; (chunk.Header != nil) != last {
					t.Errorf("chunk %d of %d has the header %v", i, len(chunks), chunk.Header)
				}
				proto.Merge(got, chunk)
			}
			equal(t, got, want)
		})
	}
	if _, err := rangeStream(t, conn, &pb.RangeRequest{Key: all, Revision: 1000}); status.Code(err) != codes.OutOfRange {
		t.Fatalf("got %v", err)
	}
}

func TestKV_RefusesTooLargeRequests(t *testing.T) {
	s := startServer(t, func(c *Config) { c.MaxRequestBytes = 1000 })
	client := pb.NewKVClient(s.dial(t))
	put := func(size int) error {
		_, err := client.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)})
		return err
	}
	if err := put(900); err != nil {
		t.Error(err)
	}
	if err := put(1000); err == nil || err.Error() != rpctypes.ErrGRPCRequestTooLarge.Error() {
		t.Errorf("got %v", err)
	}
	if err := put(1000 + grpcOverheadBytes); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("got %v", err)
	}
}

// A refused write must not use up the quota of the writes behind it.
func TestKV_RefusedWritesReleaseTheirSpace(t *testing.T) {
	var reserved atomic.Int64
	s := startServer(t, func(c *Config) {
		c.MaxRequestBytes = 1000
		c.ReserveSpace = func(_ context.Context, bytes int) (func(), bool) {
			reserved.Add(int64(bytes))
			return func() { reserved.Add(-int64(bytes)) }, true
		}
	})
	conn, ctx := s.dial(t), t.Context()
	client, leases := pb.NewKVClient(conn), pb.NewLeaseClient(conn)
	large := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1000)}
	unknown := &pb.PutRequest{Key: []byte("k"), Lease: 99}
	grant := func(id, ttl int64) error {
		_, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		return err
	}
	put := func(r *pb.PutRequest) error { _, err := client.Put(ctx, r); return err }
	txn := func(ops ...*pb.RequestOp) error {
		_, err := client.Txn(ctx, &pb.TxnRequest{Success: ops})
		return err
	}
	if err := grant(7, 100); err != nil || reserved.Load() != state.LeaseCost {
		t.Fatalf("%v, %d bytes are reserved", err, reserved.Load())
	}
	for name, write := range map[string]func() error{
		"put without a key":            func() error { return put(&pb.PutRequest{}) },
		"too large put":                func() error { return put(large) },
		"put with an unknown lease":    func() error { return put(unknown) },
		"txn that puts a key twice":    func() error { return txn(putKeyOp("a"), putKeyOp("a")) },
		"too large txn":                func() error { return txn(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: large}}) },
		"txn with an unknown lease":    func() error { return txn(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: unknown}}) },
		"grant of a lease that exists": func() error { return grant(7, 100) },
		"grant with too large a TTL":   func() error { return grant(8, lease.MaxTTL+1) },
		"lock with an unknown lease": func() error {
			return conn.Invoke(ctx, "/v3lockpb.Lock/Lock", &recipe.LockRequest{Name: []byte("l"), Lease: 99}, new(recipe.LockResponse))
		},
	} {
		if err := write(); err == nil {
			t.Errorf("%s: accepted", name)
		}
		if now := reserved.Load(); now != state.LeaseCost {
			t.Errorf("%s: %d bytes are reserved, want %d", name, now, state.LeaseCost)
		}
	}
	if err := put(&pb.PutRequest{Key: []byte("k")}); err != nil || reserved.Load() <= state.LeaseCost {
		t.Errorf("%v, %d bytes are reserved", err, reserved.Load())
	}
}

func TestKV_NoSpaceRefusesOnlyGrowingWrites(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.ReserveSpace, c.DiskHasSpace = func(context.Context, int) (func(), bool) { return nil, false }, func() bool { return false }
	})
	conn := s.dial(t)
	client, leases := pb.NewKVClient(conn), pb.NewLeaseClient(conn)
	ctx := t.Context()
	_, put := client.Put(ctx, &pb.PutRequest{})
	_, txn := client.Txn(ctx, &pb.TxnRequest{Success: ops(putKeyOp("a"))})
	_, grant := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 10})
	for name, err := range map[string]error{"put": put, "txn": txn, "grant": grant} {
		if err == nil || err.Error() != rpctypes.ErrGRPCNoSpace.Error() {
			t.Errorf("%s: got %v", name, err)
		}
	}
	_, remove := client.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("a")})
	_, removeTxn := client.Txn(ctx, &pb.TxnRequest{Success: ops(deleteRangeOp("a", ""))})
	_, read := client.Range(ctx, &pb.RangeRequest{Key: []byte("a")})
	if err := errors.Join(remove, removeTxn, read); err != nil {
		t.Error(err)
	}
	alarms, err := pb.NewMaintenanceClient(conn).Alarm(ctx, &pb.AlarmRequest{})
	if err != nil || len(alarms.Alarms) != 1 || alarms.Alarms[0].Alarm != pb.AlarmType_NOSPACE || alarms.Alarms[0].MemberID != 42 {
		t.Errorf("got %v, %v", alarms, err)
	}
}

// blockableDisk is a disk whose tables cannot be read while it is blocked. In
// these tests only the deletion of compacted revisions reads them.
type blockableDisk struct {
	mu      sync.Mutex
	opened  chan struct{} // guarded by mu; closed while the disk is not blocked
	arrived chan struct{} // one value when a read is blocked
}

func newBlockableDisk() *blockableDisk {
	g := &blockableDisk{opened: make(chan struct{}), arrived: make(chan struct{}, 1)}
	close(g.opened)
	return g
}

func (g *blockableDisk) disk() vfs.FS {
	return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if strings.HasSuffix(op.Path, ".sst") && (op.Kind == errorfs.OpOpen || op.Kind == errorfs.OpFileReadAt) {
			g.pass()
		}
		return nil
	}))
}

func (g *blockableDisk) pass() {
	g.mu.Lock()
	opened := g.opened
	g.mu.Unlock()
	select {
	case <-opened:
		return
	default:
	}
	select {
	case g.arrived <- struct{}{}:
	default:
	}
	<-opened
}

func (g *blockableDisk) block() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.opened = make(chan struct{})
}

// open may be called more than once.
func (g *blockableDisk) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	select {
	case <-g.opened:
	default:
		close(g.opened)
	}
}

// A compaction is committed at once. A physical one is answered only after the
// compacted revisions were deleted from the store.
func TestCompact_OnlyPhysicalWaitsForDeletion(t *testing.T) {
	g := newBlockableDisk()
	s := startEmptyServer(t, kv.Options{FS: g.disk()}, nil)
	t.Cleanup(g.open)
	for range 4 { // in format 1, which records no origins that applying the compaction would read
		s.apply(t, state.PutCommand(state.Identity{Root: true}, &pb.PutRequest{Key: []byte("k")}))
	}
	s.raiseFormat(t, state.Format)
	if err := s.store.Flush(); err != nil {
		t.Fatal(err)
	}
	compact := func(ctx context.Context, r *pb.CompactionRequest) error {
		_, err := s.services.kv.compact(ctx, s.callFrom(t, state.Identity{}), r)
		return err
	}

	g.block()
	soon, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := compact(soon, &pb.CompactionRequest{Revision: 3}); err != nil {
		t.Fatalf("a compaction that is not physical: %v", err)
	}
	<-g.arrived
	ended, end := context.WithCancel(t.Context())
	end() // makes waiting requests return at once
	if err := compact(ended, &pb.CompactionRequest{Revision: 4, Physical: true}); !errors.Is(err, context.Canceled) {
		t.Errorf("a physical compaction while the deletion is blocked: %v, want it to wait", err)
	}
	if got := s.store.Compacted(); got != 4 {
		t.Errorf("compacted at %d, want 4: the compaction was committed", got)
	}

	responded := make(chan error, 1)
	go func() { responded <- compact(t.Context(), &pb.CompactionRequest{Revision: 5, Physical: true}) }()
	g.open()
	if err := <-responded; err != nil {
		t.Fatal(err)
	}
	select {
	case <-s.config.Machine.CompactionDone(5):
	default:
		t.Error("the response came before the deletion ended")
	}
}
