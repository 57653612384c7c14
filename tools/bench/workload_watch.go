// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// watchers are many watchers of single keys, opened with etcd's Go client.
type watchers struct {
	deliveries chan time.Time // of each event at each watcher; never closed
	group      *errgroup.Group
	stop       context.CancelFunc
}

// openWatchers opens n watchers on all connections, the i-th for the key name(i). It
// returns when the server has created all.
func (s *session) openWatchers(ctx context.Context, n int, name func(int) string) (*watchers, error) {
	ctx, stop := context.WithCancel(ctx)
	readers, ctx := errgroup.WithContext(ctx)
	w := &watchers{deliveries: make(chan time.Time, n), group: readers, stop: stop}
	opening := new(errgroup.Group)
	opening.SetLimit(4 * connections)
	for i := range n {
		opening.Go(func() error {
			// Watch returns once the watcher is created or ctx ends.
			events := s.clientOf(i).Watch(ctx, name(i))
			readers.Go(func() error { return w.read(ctx, events) })
			return ctx.Err()
		})
	}
	if err := opening.Wait(); err != nil {
		return nil, errors.Join(err, w.close())
	}
	return w, nil
}

// read reports deliveries until ctx ends or the watch is canceled.
func (w *watchers) read(ctx context.Context, events clientv3.WatchChan) error {
	for r := range events {
		now := time.Now()
		if err := r.Err(); err != nil && ctx.Err() == nil {
			return err
		}
		for range r.Events {
			w.deliveries <- now
		}
	}
	return nil
}

func (w *watchers) close() error {
	w.stop()
	return w.group.Wait()
}

// wait calls delivered for each of the next n deliveries.
func (w *watchers) wait(ctx context.Context, n int, delivered func(time.Time)) error {
	for range n {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(readyTimeout):
			return fmt.Errorf("no event within %v", readyTimeout)
		case at := <-w.deliveries:
			delivered(at)
		}
	}
	return nil
}

// fanOut has 100 watchers of one key. A client puts the key again when all have had
// the event. Latency counts from the put to each delivery.
func fanOut(ctx context.Context, s *session) (measurement, error) {
	const watchers = 100
	w, err := s.openWatchers(ctx, watchers, func(int) string { return key(0) })
	if err != nil {
		return measurement{}, err
	}
	m, err := s.generate(ctx, 1, func(ctx context.Context, _ int, r *recorder) error {
		for !r.done() {
			put := time.Now()
			if _, err := s.clients[0].Put(ctx, key(0), value()); err != nil {
				return err
			}
			if err := w.wait(ctx, watchers, func(at time.Time) { r.add(put, at) }); err != nil {
				return err
			}
		}
		return nil
	})
	return m, errors.Join(err, w.close())
}

const timestampBytes = 16

// timestamped returns a value that begins with a time.
func timestamped(at time.Time, size int) string {
	return fmt.Sprintf("%0*x", timestampBytes, at.UnixNano()) + valueOf(size-timestampBytes)
}

func timestampOf(value []byte) (time.Time, error) {
	if len(value) < timestampBytes {
		return time.Time{}, fmt.Errorf("the value %q has no timestamp", value)
	}
	ns, err := strconv.ParseInt(string(value[:timestampBytes]), 16, 64)
	return time.Unix(0, ns), err
}
