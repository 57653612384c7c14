// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"golang.org/x/sync/errgroup"
)

// A controlPlane sends the store what apiservers send it. Writes go through package
// kubernetes of etcd's client, which the apiserver uses: a transaction that compares
// the object's revision. Apiservers keep all objects in memory, so that an update needs
// no read.
type controlPlane struct {
	*session
	leases, pods []int64 // revision of each object; an element belongs to one node
	caches       []*watchCache
	eventLease   clientv3.LeaseID
	updates      latencies // of all writes
	events       latencies // of renewed leases, at each apiserver
	reads        latencies // of consistent reads
}

// latencies are collected by many goroutines.
type latencies struct {
	mu  sync.Mutex
	all []time.Duration
}

func (l *latencies) add(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, d)
}

// take returns what was added since the last call.
func (l *latencies) take() []time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.all
	l.all = nil
	return all
}

// newControlPlane writes the objects of a cluster with that many nodes.
func (s *session) newControlPlane(ctx context.Context, nodes int) (*controlPlane, error) {
	const perTxn = 50 // A request holds 1.5 MiB.
	for _, kind := range []struct {
		count       int
		name, value func(int) string
	}{
		{nodes, leaseKey, randomValues(leaseBytes)},
		{nodes, nodeKey, randomValues(nodeBytes)},
		{nodes, configMapKey, randomValues(eventBytes)},
		{nodes * podsPerNode, podKey, func(i int) string { return string(podObject(i, 0)) }},
	} {
		if err := s.putObjects(ctx, loadClients, kind.count, perTxn, kind.name, kind.value); err != nil {
			return nil, err
		}
	}
	p := &controlPlane{session: s}
	grant, err := s.clients[0].Grant(ctx, 3600) // how long the apiserver keeps events
	if err != nil {
		return nil, err
	}
	p.eventLease = grant.ID
	revision, err := p.revision(ctx)
	if err != nil {
		return nil, err
	}
	for apiserver := range apiservers {
		for _, resource := range resources {
			if resource != "events" { // They have no watch cache.
				p.caches = append(p.caches, newWatchCache(p.connection(apiserver, resource), resource, revision))
			}
		}
	}
	p.leases, err = p.list(ctx, "leases", clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	p.pods, err = p.list(ctx, "pods", clientv3.WithKeysOnly())
	return p, err
}

// connection returns the client that an apiserver has for a resource. All clients of an
// apiserver are connected to one member.
func (p *controlPlane) connection(apiserver int, resource string) *clientv3.Client {
	return p.clients[slices.Index(resources, resource)*apiservers+apiserver]
}

// run keeps the watches of the apiservers and the nodes alive until ctx ends.
func (p *controlPlane) run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	start := time.Now()
	for i, c := range p.caches {
		group.Go(func() error {
			return ignoreCanceled(ctx, repeat(ctx, func() error { return c.watch(ctx, &p.events) }))
		})
		group.Go(func() error {
			return p.every(ctx, countInterval, i, func(time.Time) error { return c.count(ctx) })
		})
		if slices.Contains(readResources, c.resource) {
			group.Go(func() error {
				return p.every(ctx, readInterval, i, func(due time.Time) error { return p.read(ctx, c, due) })
			})
		}
	}
	for node := range p.leases {
		first := start.Add(renewInterval * time.Duration(node) / time.Duration(len(p.leases)))
		group.Go(func() error { return p.node(ctx, node, first) })
	}
	return group.Wait()
}

// turn spreads the caches evenly over an interval that begins now.
func (p *controlPlane) turn(cache int, interval time.Duration) time.Time {
	return time.Now().Add(interval * time.Duration(cache) / time.Duration(len(p.caches)))
}

// every calls do at a cache's turn in each interval, until ctx is canceled.
func (p *controlPlane) every(ctx context.Context, interval time.Duration, cache int, do func(due time.Time) error) error {
	for due := p.turn(cache, interval); waitUntil(ctx, due) == nil; due = due.Add(interval) {
		if err := repeat(ctx, func() error { return do(due) }); err != nil {
			return ignoreCanceled(ctx, err)
		}
	}
	return nil
}

func (p *controlPlane) read(ctx context.Context, c *watchCache, due time.Time) error {
	if err := c.read(ctx); err != nil {
		return fmt.Errorf("read %s: %w", c.resource, err)
	}
	p.reads.add(time.Since(due))
	return nil
}

// cycle lasts from one compaction to the next. Each cache lists its objects once. It
// returns a revision to compact, which is old enough that all watches have passed it.
func (p *controlPlane) cycle(ctx context.Context, length time.Duration) (revision int64, err error) {
	end := time.Now().Add(length)
	group, ctx := errgroup.WithContext(ctx)
	for i, c := range p.caches {
		group.Go(func() error {
			if err := waitUntil(ctx, p.turn(i, length)); err != nil {
				return err
			}
			return repeat(ctx, func() error {
				n, err := c.check(ctx, checkPageSize)
				if err == nil && c.resource == "pods" && n != len(p.pods) {
					return fmt.Errorf("a list has %d pods, want %d", n, len(p.pods))
				}
				return err
			})
		})
	}
	group.Go(func() (err error) {
		if err := waitUntil(ctx, end.Add(-renewInterval)); err != nil {
			return err
		}
		revision, err = p.revision(ctx)
		if err != nil {
			return err
		}
		return waitUntil(ctx, end)
	})
	err = group.Wait()
	return revision, err
}

// node renews its lease in time, and now and then changes one of its pods and adds an
// event. It works through one apiserver.
func (p *controlPlane) node(ctx context.Context, node int, due time.Time) error {
	for renewals := node; waitUntil(ctx, due) == nil; renewals++ {
		if err := p.update(ctx, node, "leases", leaseKey(node), []byte(timestamped(due, leaseBytes)), &p.leases[node], due); err != nil {
			return ignoreCanceled(ctx, err)
		}
		if renewals%podInterval == 0 {
			pod := node*podsPerNode + renewals/podInterval%podsPerNode
			if err := p.update(ctx, node, "pods", podKey(pod), podObject(pod, renewals+1), &p.pods[pod], due); err != nil {
				return ignoreCanceled(ctx, err)
			}
			created := new(int64)
			if err := p.update(ctx, node, "events", eventKey(node, due), []byte(valueOf(eventBytes)), created, due); err != nil {
				return ignoreCanceled(ctx, err)
			}
		}
		due = due.Add(renewInterval)
	}
	return nil
}

func ignoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// repeat tries again while members are busy or elect a leader, as apiservers and their
// clients do.
func repeat(ctx context.Context, try func() error) error {
	for {
		err := try()
		if !isTransient(err) {
			return err
		}
		if waitUntil(ctx, time.Now().Add(10*time.Millisecond)) != nil {
			return err
		}
	}
}

// update writes an object whose revision is known: 0 creates it, as an event that
// expires.
func (p *controlPlane) update(ctx context.Context, node int, resource, key string, value []byte, revision *int64, due time.Time) error {
	options := kubernetes.PutOptions{GetOnFailure: true}
	if *revision == 0 {
		options = kubernetes.PutOptions{LeaseID: p.eventLease}
	}
	if err := swapWithRetry(ctx, p.connection(node%apiservers, resource), key, value, revision, options); err != nil {
		return err
	}
	p.updates.add(time.Since(due))
	return nil
}

// swapWithRetry is compareAndSwap for members that may be busy or elect a leader.
func swapWithRetry(ctx context.Context, client *clientv3.Client, key string, value []byte, revision *int64, options kubernetes.PutOptions) error {
	var r kubernetes.PutResponse
	attempts := 0
	err := repeat(ctx, func() (err error) {
		attempts++
		r, err = kubernetes.Client{Client: client}.OptimisticPut(ctx, key, value, *revision, options)
		return err
	})
	switch {
	case err != nil:
		return err
	case r.Succeeded:
		*revision = r.Revision
	case attempts == 1:
		return fmt.Errorf("%s has changed since revision %d", key, *revision)
	case r.KV != nil: // an attempt before had succeeded
		*revision = r.KV.ModRevision
	}
	return nil
}
