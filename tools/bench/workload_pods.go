// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"golang.org/x/sync/errgroup"
)

// A podSet is the pods of one apiserver. It checks all that it reads against what it wrote.
type podSet struct {
	client  kubernetes.Client
	pods    []podState
	byKey   map[string]*podState
	version int // how often each pod was written
}

type podState struct {
	revision int64         // belongs to the pod's writer
	written  atomic.Uint32 // checksum of the value
	watched  uint32        // the same of the last event; belongs to the watch
}

func newPodSet(client *clientv3.Client, n int) *podSet {
	p := &podSet{client: kubernetes.Client{Client: client}, pods: make([]podState, n), byKey: make(map[string]*podState, n)}
	for i := range n {
		p.byKey[podKey(i)] = &p.pods[i]
	}
	return p
}

// write creates or updates every pod, and returns when a watch has all the events.
func (p *podSet) write(ctx context.Context) error {
	p.version++
	group, ctx := errgroup.WithContext(ctx)
	events := p.client.Watch(clientv3.WithRequireLeader(ctx), prefixOf("pods"), clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	if first := <-events; !first.Created {
		return errors.Join(errors.New("the watch was not created"), first.Err(), group.Wait())
	}
	group.Go(func() error { return p.receive(events) })
	// Pods change in no particular order, so neighbours in the log have different owners.
	order := rand.New(rand.NewPCG(uint64(p.version), 0)).Perm(len(p.pods))
	for writer := range podWriters {
		group.Go(func() error {
			for n := writer; n < len(order); n += podWriters {
				i := order[n]
				value := podObject(i, p.version)
				p.pods[i].written.Store(crc32.ChecksumIEEE(value))
				if err := compareAndSwap(ctx, p.client, podKey(i), value, &p.pods[i].revision); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// compareAndSwap writes an object and advances its revision; 0 creates it.
func compareAndSwap(ctx context.Context, client kubernetes.Client, key string, value []byte, revision *int64) error {
	r, err := client.OptimisticPut(ctx, key, value, *revision, kubernetes.PutOptions{GetOnFailure: *revision != 0})
	if err != nil {
		return err
	}
	if !r.Succeeded {
		return fmt.Errorf("%s has changed since revision %d", key, *revision)
	}
	*revision = r.Revision
	return nil
}

// receive reads one event for each pod.
func (p *podSet) receive(events clientv3.WatchChan) error {
	for missing := len(p.pods); missing > 0; {
		select {
		case r, open := <-events:
			if !open || r.Err() != nil {
				return errors.Join(fmt.Errorf("the watch was closed with %d events missing", missing), r.Err())
			}
			for _, e := range r.Events {
				if err := p.checkEvent(e); err != nil {
					return err
				}
			}
			missing -= len(r.Events)
		case <-time.After(readyTimeout):
			return fmt.Errorf("%d events are missing after %v", missing, readyTimeout)
		}
	}
	return nil
}

// checkEvent also detects a duplicate, whose prev_kv is out of date.
func (p *podSet) checkEvent(e *clientv3.Event) error {
	if err := p.check(e.Kv); err != nil {
		return err
	}
	pod := p.byKey[string(e.Kv.Key)]
	if crc32.ChecksumIEEE(e.PrevKv.GetValue()) != pod.watched {
		return fmt.Errorf("the prev_kv of %s at revision %d is not the value of the event before", e.Kv.Key, e.Kv.ModRevision)
	}
	pod.watched = pod.written.Load()
	return nil
}

func (p *podSet) check(pair *mvccpb.KeyValue) error {
	if pod := p.byKey[string(pair.Key)]; pod == nil || crc32.ChecksumIEEE(pair.Value) != pod.written.Load() {
		return fmt.Errorf("the value of %s at revision %d is not the one that was written", pair.Key, pair.ModRevision)
	}
	return nil
}

func (p *podSet) list(ctx context.Context) error { return p.listFrom(ctx, p.client) }

// listFrom reads all pods in pages, at the revision of the first page.
func (p *podSet) listFrom(ctx context.Context, client kubernetes.Client) error {
	options := kubernetes.ListOptions{Limit: pageSize}
	for left := len(p.pods); left > 0; left -= pageSize {
		page, err := client.List(ctx, prefixOf("pods"), options)
		if err != nil {
			return err
		}
		if len(page.Kvs) != min(left, pageSize) || page.Count != int64(left) {
			return fmt.Errorf("a page has %d of %d pods, want %d of %d", len(page.Kvs), page.Count, min(left, pageSize), left)
		}
		for _, pair := range page.Kvs {
			if err := p.check(pair); err != nil {
				return err
			}
		}
		options.Revision = cmp.Or(options.Revision, page.Revision)
		options.Continue = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	return nil
}

// checkCopy returns an error unless another member has all pods.
func (p *podSet) checkCopy(ctx context.Context, m *member) error {
	client, err := m.client(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	return p.listFrom(ctx, kubernetes.Client{Client: client})
}
