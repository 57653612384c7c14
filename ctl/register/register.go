// SPDX-License-Identifier: Apache-2.0

// Package register keeps the DNS record of a service in the store while the service is
// healthy. The etcd plugin of CoreDNS responds with it.
//
//	check passes ──► record under a lease ──► CoreDNS
//	check fails, process exits ─► record removed at once
//	machine dies ──► record expires with its lease
//
// The record exists only while this process has a lease that it renews. Package ctl has
// the command line.
package register

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/backoff"
)

// Store is what a Registration needs of etcd's client.
type Store interface {
	clientv3.KV
	clientv3.Lease
	clientv3.Watcher
}

// Registration keeps one record. Its fields must not change while it runs.
type Registration struct {
	Store   Store
	Record  Record
	Check   Check
	Request time.Duration // timeout of a request to the store

	Interval time.Duration // between two checks
	Timeout  time.Duration // of a check
	Failures int           // so many failed checks in a row remove the record

	Added   func()
	Removed func(reason error) // nil: the process ends
	Failed  func(error)        // the service is not registered, and why; repeated only with another reason
	Warned  func(string)       // optional: CoreDNS mixes the record with those of another name
}

type held struct {
	lease clientv3.LeaseID
	lost  chan struct{} // closed when the lease has ended or somebody has deleted the record
	stop  context.CancelFunc
	ended sync.WaitGroup
}

// Run checks and registers the service until ctx is done, and removes the record then.
func (r *Registration) Run(ctx context.Context) error {
	tick := time.NewTicker(r.Interval)
	defer tick.Stop()
	var record *held // nil: not registered
	var reported string
	for failures := 0; ; {
		err := r.check(ctx)
		if ctx.Err() != nil {
			return r.end(record)
		}
		if err == nil {
			failures = 0
			if record == nil {
				record, err = r.add(ctx)
			}
		} else {
			failures++
			if record != nil && failures >= r.Failures {
				r.Removed(errors.Join(err, r.remove(record)))
				record, reported = nil, err.Error()
			}
		}
		switch {
		case record != nil:
			reported = ""
		case err != nil && err.Error() != reported && ctx.Err() == nil:
			reported = err.Error()
			r.Failed(err)
		}
		record = r.wait(ctx, tick.C, record)
		if ctx.Err() != nil {
			return r.end(record)
		}
	}
}

// wait returns at the next tick, or a moment after the record was lost. It returns the
// record if there still is one.
func (r *Registration) wait(ctx context.Context, tick <-chan time.Time, record *held) *held {
	var lost chan struct{}
	if record != nil {
		lost = record.lost
	}
	select {
	case <-ctx.Done():
	case <-tick:
	case <-lost:
		record.close()
		r.Removed(errors.New("its lease has expired, or somebody has deleted it"))
		_ = backoff.Sleep(ctx, time.Second) // whatever removes it may do so again
		return nil
	}
	return record
}

func (r *Registration) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, r.Timeout, fmt.Errorf("no result within %v", r.Timeout))
	defer cancel()
	err := r.Check(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("the check failed: %w", err)
	}
	return nil
}

// add puts the record under a new lease. If the response to a request is lost, the lease
// expires.
func (r *Registration) add(ctx context.Context) (*held, error) {
	limited, cancel := context.WithTimeout(ctx, r.Request)
	defer cancel()
	lease, err := r.Store.Grant(limited, int64(r.Record.TTL))
	if err != nil {
		return nil, fmt.Errorf("grant a lease: %w", err)
	}
	put, err := r.Store.Put(limited, r.Record.Key(), r.Record.Value(), clientv3.WithLease(lease.ID))
	if err != nil {
		return nil, fmt.Errorf("put %s: %w", r.Record.Key(), err)
	}
	keeping, stop := context.WithCancel(context.WithoutCancel(ctx)) // until remove
	renewed, err := r.Store.KeepAlive(keeping, lease.ID)
	if err != nil {
		stop()
		return nil, fmt.Errorf("keep lease %016x alive: %w", uint64(lease.ID), err)
	}
	h := &held{lease: lease.ID, lost: make(chan struct{}), stop: stop}
	lost := sync.OnceFunc(func() { close(h.lost) })
	h.ended.Go(func() {
		for range renewed {
		}
		lost()
	})
	// An older process with the same record deletes nothing when it exits: the key
	// belongs to the newest lease. If the user may not read the key, nobody watches it.
	deleted := r.Store.Watch(keeping, r.Record.Key(), clientv3.WithRev(put.Header.GetRevision()+1), clientv3.WithFilterPut())
	h.ended.Go(func() {
		for response := range deleted {
			if len(response.Events) > 0 {
				lost()
			}
		}
	})
	r.Added()
	r.warn(limited)
	return h, nil
}

func (h *held) close() {
	h.stop()
	h.ended.Wait()
}

func (r *Registration) remove(h *held) error {
	h.close()
	ctx, cancel := context.WithTimeout(context.Background(), r.Request)
	defer cancel()
	if _, err := r.Store.Revoke(ctx, h.lease); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return fmt.Errorf("remove the record, which otherwise expires within %d seconds: %w", r.Record.TTL, err)
	}
	return nil
}

// end removes the record because the process exits.
func (r *Registration) end(h *held) error {
	if h == nil {
		return nil
	}
	if err := r.remove(h); err != nil {
		return err
	}
	r.Removed(nil)
	return nil
}

// warn reports why CoreDNS responds to one name with the instances of another.
func (r *Registration) warn(ctx context.Context) {
	if r.Warned == nil {
		return
	}
	labels := strings.Split(strings.TrimSuffix(r.Record.Name, "."+r.Record.domain), ".")
	if slices.Contains(labels, "any") {
		r.Warned(fmt.Sprintf("CoreDNS treats the label any as a wildcard, so %s also resolves to other services: use another name", r.Record.Name))
	}
	own := path.Dir(r.Record.Key())
	top := own
	for range labels[1:] {
		top = path.Dir(top)
	}
	const enough = 10000
	response, err := r.Store.Get(ctx, top+"/", clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithLimit(enough))
	if err != nil {
		return // registering needs no permission to read
	}
	for _, record := range response.Kvs {
		outer, inner := own, path.Dir(string(record.GetKey()))
		if len(inner) < len(outer) {
			outer, inner = inner, outer
		}
		if strings.HasPrefix(inner, outer+"/") {
			r.Warned(fmt.Sprintf("CoreDNS resolves %q also to the instances of %q: if they are different services, rename one so that neither name ends with the other", r.Record.nameOf(outer), r.Record.nameOf(inner)))
			return
		}
	}
}

// nameOf returns the DNS name whose instances are in a directory.
func (r Record) nameOf(dir string) string {
	labels := strings.Split(strings.Trim(strings.TrimPrefix(dir, path.Join("/", r.Prefix)), "/"), "/")
	slices.Reverse(labels)
	return strings.Join(labels, ".")
}
