// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	doomedKeys      = 1_000_000 // below doomed/, which one request deletes
	listKeys        = 4096      // below list/, 64 MiB in all
	listValueBytes  = 16 << 10
	listPageKeys    = 256
	largeValueBytes = 1 << 20
)

// prefix returns the bounds of the keys with a prefix.
func prefix(p string) (key, end []byte) { return []byte(p), []byte(clientv3.GetPrefixRangeEnd(p)) }

// run starts all loads, waits until each has had its effect while the others ran, and stops them.
// Connections, watchers and leases are created first, and stay until the end.
func (o *overload) run(invitation []string) {
	putters, largePutters, listers := o.connect("puts", 16), o.connect("large-puts", 8), o.connect("lists", 4)
	stalledListers, deleter := o.connect("stalled-lists", 4), o.connect("delete", 1)[1]
	o.administer()
	o.stallWatchers()
	o.grantLeases()
	o.openConnections()
	o.addWatchersUntilRefused()

	o.stallLists(stalledListers)
	floods := []*load{o.floodPuts(putters), o.floodLargePuts(largePutters), o.floodLists(listers)}
	flooding := func() error {
		return errors.Join(floods[0].wantServed(256), floods[1].wantServed(16), floods[2].wantServed(4), o.wantSlowWatchers())
	}
	o.await("all floods are served, and watchers have fallen behind", flooding)

	deletion, join := o.newLoad("delete"), o.newLoad("join")
	leader, newcomer := o.members[0], o.members[2]
	snapshot := make(chan error, 1) // it yields to the writes, so it may outlast them
	go func() { snapshot <- leader.readSnapshot(o.t.Context()) }()
	o.once(deletion, o.deleteDoomed(deleter))
	o.once(join, func(ctx context.Context) error {
		if _, err := newcomer.ctl(ctx, invitation...); err != nil { // its writes can time out like all others
			return status.Error(codes.Unavailable, err.Error())
		}
		return nil
	})
	o.await("the keys are deleted", func() error { return deletion.wantServed(1) })
	o.await("the newcomer has installed a checkpoint", func() error {
		return newcomer.wantMetric("cleat_raft_checkpoints_installed_total", 1, math.MaxInt)
	})
	o.stop()
	if err := <-snapshot; err != nil {
		o.t.Errorf("snapshot: %v", err)
	}
}

// connect is dial with connections that are open before the members run out of memory for them.
func (o *overload) connect(user string, n int) []*grpc.ClientConn {
	o.t.Helper()
	conns := o.dial(user, n)
	for _, conn := range conns {
		if err := getOne(o.ctx, conn); err != nil {
			o.t.Fatal(err)
		}
	}
	return conns
}

func getOne(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("list/0000000"), Serializable: true})
	return err
}

// administer asks for the status and a key at the sockets. These requests must never fail.
func (o *overload) administer() {
	l := o.newLoad("administrator")
	for _, m := range o.members[:2] {
		tick := time.Tick(200 * time.Millisecond)
		o.repeat(l, func(ctx context.Context) error {
			<-tick
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			_, err := pb.NewMaintenanceClient(m.admin).Status(ctx, &pb.StatusRequest{})
			if err = errors.Join(err, getOne(ctx, m.admin)); err != nil {
				return fmt.Errorf("%s: %v", m.name, err) // without its code, which would count as a refusal
			}
			return nil
		})
	}
}

// stallWatchers opens streams that watch the floods or the deleted keys, and are never read.
func (o *overload) stallWatchers() {
	l, conns := o.newLoad("stalled watchers"), o.dial("stalled-watchers", 16)
	streams := o.limit >> 20
	for n := range streams {
		r := &pb.WatchCreateRequest{PrevKv: n/2%2 == 0}
		r.Key, r.RangeEnd = prefix([]string{"large/", "large/", "small/", "large/", "doomed/"}[n%5])
		o.once(l, func(ctx context.Context) error {
			_, err := openWatch(ctx, conns[n%len(conns)], r)
			return err
		})
	}
	o.await("the stalled watchers exist", func() error { return l.wantServed(streams) })
}

func (o *overload) wantSlowWatchers() error {
	const slow = "etcd_debugging_mvcc_slow_watcher_total"
	return errors.Join(o.members[0].wantMetric(slow, 32, math.MaxInt), o.members[1].wantMetric(slow, 32, math.MaxInt))
}

func openWatch(ctx context.Context, conn *grpc.ClientConn, r *pb.WatchCreateRequest) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	return stream, addWatchers(stream, r)
}

// addWatchers creates watchers on a stream. A refused one is returned as ResourceExhausted.
func addWatchers(stream pb.Watch_WatchClient, requests ...*pb.WatchCreateRequest) (refusal error) {
	for _, r := range requests {
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}) // Recv has the reason
	}
	for range requests {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if response.Canceled {
			refusal = status.Error(codes.ResourceExhausted, response.CancelReason)
		}
	}
	return refusal
}

// grantLeases grants leases that outlast the test.
func (o *overload) grantLeases() {
	const clients, each = 512, 40
	l, conns := o.newLoad("leases"), o.dial("leases", 2)
	for n := range clients {
		o.times(each, l, func(ctx context.Context) error {
			_, err := pb.NewLeaseClient(conns[n%len(conns)]).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
			return err
		})
	}
	o.await("the leases are granted", func() error { return l.wantServed(each * clients) })
}

// openConnections opens 512 connections to each member, unless it refuses them earlier.
func (o *overload) openConnections() {
	l, conns := o.newLoad("connections"), o.dial("connections", 512)
	handshakes := make(chan struct{}, 32)
	for _, conn := range conns {
		o.once(l, func(ctx context.Context) error {
			handshakes <- struct{}{}
			defer func() { <-handshakes }()
			return getOne(ctx, conn)
		})
	}
	o.await("the connections are open", func() error { return l.wantSaturated(len(conns)) })
}

// addWatchersUntilRefused uses up the rest of the memory for what clients keep open.
func (o *overload) addWatchersUntilRefused() {
	l, conns := o.newLoad("streams of idle watchers"), o.dial("idle-watchers", 1)
	r := &pb.WatchCreateRequest{Key: []byte("idle")}
	for _, conn := range conns {
		o.once(l, func(ctx context.Context) error {
			stream, err := openWatch(ctx, conn, r)
			for err == nil {
				err = addWatchers(stream, slices.Repeat([]*pb.WatchCreateRequest{r}, 100)...)
			}
			if status.Code(err) == codes.ResourceExhausted {
				return nil
			}
			return err
		})
	}
	o.await("both members refuse watchers", func() error { return l.wantServed(len(conns)) })
}

// stallLists requests lists of a 32nd of each member's limit, and never reads them. More
// would make all other large responses wait a minute, until the members close these connections.
func (o *overload) stallLists(conns []*grpc.ClientConn) {
	l := o.newLoad("stalled lists")
	lists := 2 * o.limit / 32 / (listPageKeys * listValueBytes)
	for n := range lists {
		o.once(l, func(ctx context.Context) error {
			stream, err := conns[n%len(conns)].NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Range_FullMethodName)
			if err != nil {
				return err
			}
			_ = stream.SendMsg(listRequest(listPageKeys)) // RecvMsg has the reason
			if header, _ := stream.Header(); header == nil {
				return stream.RecvMsg(new(pb.RangeResponse))
			}
			return nil
		})
	}
	o.await("the stalled lists have their responses", func() error { return l.wantServed(lists) })
}

// floodLists lists pages of 4 MiB, and all 64 MiB at once. It returns the load of the pages.
func (o *overload) floodLists(conns []*grpc.ClientConn) *load {
	pages, whole := o.newLoad("lists of a page"), o.newLoad("lists of all keys")
	start := func(l *load, conns []*grpc.ClientConn, keys int) {
		for _, conn := range conns {
			tick := time.Tick(2 * time.Second) // or the lists would take all CPU time
			o.repeat(l, func(ctx context.Context) error {
				<-tick
				return list(ctx, conn, keys)
			})
		}
	}
	start(pages, conns, listPageKeys)
	start(whole, conns[:2], listKeys)
	return pages
}

func listRequest(keys int) *pb.RangeRequest {
	key, end := prefix("list/")
	return &pb.RangeRequest{Key: key, RangeEnd: end, Limit: int64(keys), Serializable: true}
}

// list gives up sooner than a member, which lets a list wait a minute for memory.
func list(ctx context.Context, conn *grpc.ClientConn, keys int) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	r, err := pb.NewKVClient(conn).Range(ctx, listRequest(keys))
	if err == nil && len(r.Kvs) != keys {
		return fmt.Errorf("a list has %d keys, want %d", len(r.Kvs), keys)
	}
	return err
}

func (o *overload) floodPuts(conns []*grpc.ClientConn) *load {
	l, value := o.newLoad("small puts"), randomBytes(256)
	var keys atomic.Int64
	for n := range 512 {
		o.repeat(l, func(ctx context.Context) error {
			_, err := pb.NewKVClient(conns[n%len(conns)]).Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "small/", keys.Add(1)), Value: value})
			return err
		})
	}
	return l
}

// floodLargePuts offers each member an eighth of its limit at a time. Half of the puts
// return the previous value.
func (o *overload) floodLargePuts(conns []*grpc.ClientConn) *load {
	l, value := o.newLoad("large puts"), randomBytes(largeValueBytes)
	for n := range 2 * o.limit / 8 / largeValueBytes {
		r := &pb.PutRequest{Key: fmt.Append(nil, "large/", n%16), Value: value, PrevKv: n/2%2 == 0}
		o.repeat(l, func(ctx context.Context) error {
			_, err := pb.NewKVClient(conns[n%len(conns)]).Put(ctx, r)
			return err
		})
	}
	return l
}

// deleteDoomed returns a request that deletes a million keys with prev_kv. A small member may
// have no memory for that response. The request then deletes them without.
func (o *overload) deleteDoomed(conn *grpc.ClientConn) func(context.Context) error {
	r := &pb.DeleteRangeRequest{PrevKv: true}
	r.Key, r.RangeEnd = prefix("doomed/")
	return func(ctx context.Context) error {
		// An attempt that has timed out may be applied, and a repetition would scan all keys again.
		first, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("doomed/0000000")})
		if err != nil || first.Count == 0 {
			return err
		}
		response, err := pb.NewKVClient(conn).DeleteRange(ctx, r)
		o.t.Logf("prev_kv %v: deleted %d keys and returned %d; error: %v", r.PrevKv, response.GetDeleted(), len(response.GetPrevKvs()), err)
		switch {
		case strings.Contains(status.Convert(err).Message(), "response to this write") && o.limit < 1<<30:
			r.PrevKv = false
		case r.PrevKv && len(response.GetPrevKvs()) != int(response.GetDeleted()):
			return errors.New("previous values are missing")
		}
		return err
	}
}

// readSnapshot reads a whole snapshot at the member's socket.
func (m *limitedMember) readSnapshot(ctx context.Context) error {
	stream, err := pb.NewMaintenanceClient(m.admin).Snapshot(ctx, &pb.SnapshotRequest{})
	size := 0
	for err == nil {
		var r *pb.SnapshotResponse
		r, err = stream.Recv()
		size += len(r.GetBlob())
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	if size < listKeys*listValueBytes {
		return fmt.Errorf("the snapshot has only %d bytes", size)
	}
	return nil
}
