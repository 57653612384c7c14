// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

const services = 190

func servicePrefix(i int) string { return fmt.Sprintf("/services/%d/", i%services) }
func serviceKey(i int) string    { return servicePrefix(i) + "address" }

// loadHistory puts the keys of the services in turn, size times in all.
func loadHistory(ctx context.Context, t *target) error {
	if err := markOld(ctx, t); err != nil {
		return err
	}
	put := func(i int) error {
		_, err := t.kv.Put(ctx, serviceKey(i), valueOf(610))
		return err
	}
	if err := put(0); err != nil {
		return err
	}
	return forEach(t.size-1, func(i int) error { return put(i + 1) })
}

func getFirstVersion(ctx context.Context, t *target) error {
	r, err := t.get(ctx, serviceKey(0), then(t.old+1))
	return confirm(err, "the key has its first version", len(r.GetKvs()) == 1 && r.Kvs[0].Version == 1)
}

func watchOf(key string, prefix bool) *pb.WatchCreateRequest {
	if prefix {
		return &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(key))}
	}
	return &pb.WatchCreateRequest{Key: []byte(key)}
}

func wholeHistory(previous bool) []*pb.WatchCreateRequest {
	w := watchOf("/services/", true)
	w.PrevKv = previous
	return []*pb.WatchCreateRequest{w}
}

func eachService(prefix bool) (watches []*pb.WatchCreateRequest) {
	for i := range services {
		key := serviceKey(i)
		if prefix {
			key = servicePrefix(i)
		}
		watches = append(watches, watchOf(key, prefix))
	}
	return watches
}

// resume opens watches that together receive each event of the history once.
func resume(watches []*pb.WatchCreateRequest) step {
	return func(ctx context.Context, t *target) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		return t.openWatches(ctx, len(watches), t.size, func(i int) *pb.WatchCreateRequest {
			watches[i].StartRevision = t.old + 1
			return watches[i]
		})
	}
}

// openWatches creates n watches on a new stream, and receives a number of events.
func (t *target) openWatches(ctx context.Context, n, events int, watch func(int) *pb.WatchCreateRequest) (err error) {
	stream, err := pb.NewWatchClient(t.conn).Watch(ctx)
	if err != nil {
		return err
	}
	t.watch = stream
	var group errgroup.Group
	group.Go(func() error { return t.receive(n, events) })
	for i := 0; i < n && err == nil; i++ {
		err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watch(i)}})
	}
	return cmp.Or(group.Wait(), err)
}

// receive reads the stream until a number of watches are created and a number of events have arrived.
func (t *target) receive(watches, events int) error {
	created, received := 0, 0
	for created < watches || received < events {
		r, err := t.watch.Recv()
		if err != nil {
			return fmt.Errorf("after %d watches and %d events: %w", created, received, err)
		}
		if r.Canceled {
			return fmt.Errorf("a watch is canceled: %v", r)
		}
		if r.Created {
			created++
		}
		received += len(r.Events)
	}
	return expect(nil, "events", received, events)
}

// watchedPrefix is new for each stream, so that an agent or a proxy shares no watch with an earlier one.
func (t *target) watchedPrefix(i int) string { return fmt.Sprintf("/watched/%d/%d/", t.prefixes, i) }

func watchOneKey(ctx context.Context, t *target) error {
	t.prefixes++
	return t.openWatches(ctx, t.size, 0, func(int) *pb.WatchCreateRequest { return watchOf(t.watchedPrefix(0), false) })
}

func watchPrefixes(ctx context.Context, t *target) error {
	t.prefixes++
	return t.openWatches(ctx, t.size, 0, func(i int) *pb.WatchCreateRequest { return watchOf(t.watchedPrefix(i), true) })
}

func createWatches(ctx context.Context, t *target) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return watchPrefixes(ctx, t)
}

func deliver(events amount) step {
	return func(ctx context.Context, t *target) error {
		if _, err := t.kv.Put(ctx, t.watchedPrefix(0), value()); err != nil {
			return err
		}
		return t.receive(0, events(t.size))
	}
}
