// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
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
	eventLease   clientv3.LeaseID
	updates      latencies // of all writes
	events       latencies // of renewed leases, at each apiserver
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
	const writers = 8
	for _, kind := range []struct {
		count, size int
		name        func(int) string
	}{{nodes, leaseBytes, leaseKey}, {nodes, nodeBytes, nodeKey}, {nodes, eventBytes, configMapKey}, {nodes * podsPerNode, smallPodBytes, podKey}} {
		if err := s.putKeyRange(ctx, writers, 0, kind.count, kind.size, kind.name); err != nil {
			return nil, err
		}
	}
	p := &controlPlane{session: s}
	grant, err := s.clients[0].Grant(ctx, 3600) // how long the apiserver keeps events
	if err != nil {
		return nil, err
	}
	p.eventLease = grant.ID
	if p.leases, err = p.list(ctx, "leases", clientv3.WithKeysOnly()); err != nil {
		return nil, err
	}
	p.pods, err = p.list(ctx, "pods", clientv3.WithKeysOnly())
	return p, err
}

// run keeps the watches of the apiservers and the nodes alive until ctx ends.
func (p *controlPlane) run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for i, client := range p.clients { // one for each apiserver and resource
		group.Go(func() error { return p.watch(ctx, client, resources[i%len(resources)]) })
	}
	start := time.Now()
	for node := range p.leases {
		first := start.Add(renewInterval * time.Duration(node) / time.Duration(len(p.leases)))
		group.Go(func() error { return p.node(ctx, node, first) })
	}
	return group.Wait()
}

// watch follows one resource as an apiserver's cache does. After an election it goes on
// where it was.
func (p *controlPlane) watch(ctx context.Context, client *clientv3.Client, resource string) error {
	next := int64(0)
	for {
		err := p.watchFrom(ctx, client, resource, &next)
		if ctx.Err() != nil || !isTransient(err) {
			return ignoreCanceled(ctx, err)
		}
	}
}

// watchFrom moves next behind the events that it has received. 0 is now.
func (p *controlPlane) watchFrom(ctx context.Context, client *clientv3.Client, resource string, next *int64) error {
	events := client.Watch(clientv3.WithRequireLeader(ctx), prefixOf(resource), clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithRev(*next))
	for answer := range events {
		now := time.Now()
		if err := answer.Err(); err != nil {
			return fmt.Errorf("watch %s: %w", resource, err)
		}
		*next = answer.Header.Revision + 1
		if resource != "leases" {
			continue
		}
		for _, e := range answer.Events {
			due, err := timestampOf(e.Kv.Value)
			if err != nil {
				return err
			}
			p.events.add(now.Sub(due))
		}
	}
	return nil
}

// node renews its lease in time, and now and then changes one of its pods and adds an
// event. It works through one apiserver.
func (p *controlPlane) node(ctx context.Context, node int, due time.Time) error {
	for renewals := node; waitUntil(ctx, due) == nil; renewals++ {
		if err := p.update(ctx, node, leaseKey(node), leaseBytes, &p.leases[node], due); err != nil {
			return ignoreCanceled(ctx, err)
		}
		if renewals%podInterval == 0 {
			pod := node*podsPerNode + renewals/podInterval%podsPerNode
			if err := p.update(ctx, node, podKey(pod), smallPodBytes, &p.pods[pod], due); err != nil {
				return ignoreCanceled(ctx, err)
			}
			created := new(int64)
			if err := p.update(ctx, node, eventKey(node, due), eventBytes, created, due); err != nil {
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
func (p *controlPlane) repeat(ctx context.Context, try func() error) error {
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
func (p *controlPlane) update(ctx context.Context, node int, key string, size int, revision *int64, due time.Time) error {
	options := kubernetes.PutOptions{GetOnFailure: true}
	if *revision == 0 {
		options = kubernetes.PutOptions{LeaseID: p.eventLease}
	}
	var r kubernetes.PutResponse
	attempts := 0
	err := p.repeat(ctx, func() (err error) {
		attempts++
		r, err = kubernetes.Client{Client: p.clientOf(node)}.OptimisticPut(ctx, key, []byte(timestamped(due, size)), *revision, options)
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
	p.updates.add(time.Since(due))
	return nil
}
