// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

// These are the constants of k8s.io/apiserver v0.37, without its jitter.
const (
	progressInterval = 100 * time.Millisecond
	countInterval    = time.Minute
	cycleInterval    = 5 * time.Minute // of compactions and of the consistency check
	checkPageSize    = 10_000
)

// A watchCache sends the requests of one apiserver's cache of one resource. It keeps
// no objects.
type watchCache struct {
	client   *clientv3.Client
	resource string
	revision atomic.Int64  // up to which it has all events
	advanced chan struct{} // holds one: revision has grown
}

func newWatchCache(client *clientv3.Client, resource string, revision int64) *watchCache {
	c := &watchCache{client: client, resource: resource, advanced: make(chan struct{}, 1)}
	c.revision.Store(revision)
	return c
}

// watch goes on where the last call stopped. It records the delays of renewed leases.
func (c *watchCache) watch(ctx context.Context, delays *latencies) error {
	responses := c.client.Watch(clientv3.WithRequireLeader(ctx), prefixOf(c.resource),
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithRev(c.revision.Load()+1))
	for r := range responses {
		now := time.Now()
		if err := r.Err(); err != nil {
			return fmt.Errorf("watch %s: %w", c.resource, err)
		}
		if r.IsProgressNotify() {
			c.advance(r.Header.Revision)
		}
		for _, e := range r.Events {
			c.advance(e.Kv.ModRevision)
			if c.resource != "leases" {
				continue
			}
			due, err := timestampOf(e.Kv.Value)
			if err != nil {
				return err
			}
			delays.add(now.Sub(due))
		}
	}
	return nil
}

func (c *watchCache) advance(revision int64) {
	c.revision.Store(revision)
	select {
	case c.advanced <- struct{}{}:
	default:
	}
}

// read is a consistent read: it gets the store's revision and waits until the cache has
// reached it. It must not be called concurrently.
func (c *watchCache) read(ctx context.Context) error {
	r, err := kubernetes.Client{Client: c.client}.Get(ctx, "/registry/"+c.resource, kubernetes.GetOptions{})
	if err != nil {
		return err
	}
	return c.waitFor(ctx, r.Revision)
}

func (c *watchCache) waitFor(ctx context.Context, revision int64) error {
	for due := time.After(0); c.revision.Load() < revision; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-c.advanced:
		case <-due:
			due = time.After(progressInterval)
			// The client chooses the watch stream by the metadata of the context.
			if err := c.client.RequestProgress(clientv3.WithRequireLeader(ctx)); err != nil {
				return err
			}
		}
	}
	return nil
}

// count lists all keys, from which the apiserver estimates the cost of lists.
func (c *watchCache) count(ctx context.Context) error {
	_, err := c.client.Get(ctx, prefixOf(c.resource), clientv3.WithPrefix(), clientv3.WithKeysOnly())
	return err
}

// check is the consistency check: it lists all objects at the cache's revision, with a
// RangeStream for each page, and returns their number.
func (c *watchCache) check(ctx context.Context, limit int64) (objects int, err error) {
	from, revision := prefixOf(c.resource), c.revision.Load()
	end := clientv3.GetPrefixRangeEnd(from)
	for more := true; more; {
		stream, err := c.client.GetStream(ctx, from, clientv3.WithRange(end), clientv3.WithRev(revision), clientv3.WithLimit(limit))
		if err != nil {
			return 0, err
		}
		for part := range stream {
			if err := part.Err(); err != nil {
				return 0, err
			}
			if pairs := part.RangeResponse.Kvs; len(pairs) > 0 {
				objects += len(pairs)
				from = string(pairs[len(pairs)-1].Key) + "\x00"
			}
			more = part.RangeResponse.More // The last part decides.
		}
	}
	return objects, nil
}
