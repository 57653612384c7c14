// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/activity"
)

// users has the methods about clients, and about what they hold.
type users struct {
	cluster Cluster
	samples baseline[activity.Sample]
}

func (u *users) clients(ctx context.Context, _ struct{}) (any, error) {
	sample, err := activity.Collect(ctx, u.cluster.ActiveConnection())
	if err != nil {
		return nil, err
	}
	before, _ := u.samples.advance(sample)
	return sample.Since(before), nil
}

func (u *users) watchers(ctx context.Context, _ struct{}) (any, error) {
	return activity.Watchers(ctx, u.cluster.ActiveConnection(), "", maxRows)
}

func (u *users) locks(ctx context.Context, r struct{ Prefix escaped }) (any, error) {
	return activity.ListLocks(ctx, u.cluster.ActiveConnection(), string(r.Prefix), maxRows)
}

func (u *users) leases(ctx context.Context, _ struct{}) (any, error) {
	return activity.Leases(ctx, u.cluster.ActiveConnection(), maxRows)
}

// lease returns the first keys of one lease. Its remaining time is negative if it does not exist.
func (u *users) lease(ctx context.Context, r struct{ ID string }) (any, error) {
	// The list shows a negative ID with its sign, and a key shows it without.
	id, err := strconv.ParseInt(r.ID, 16, 64)
	if unsigned, other := strconv.ParseUint(r.ID, 16, 64); other == nil {
		id, err = int64(unsigned), nil
	}
	if err != nil {
		return nil, fmt.Errorf("%q is not a lease ID, which is hexadecimal", r.ID)
	}
	found, err := u.cluster.TimeToLive(ctx, clientv3.LeaseID(id), clientv3.WithAttachedKeys())
	if err != nil {
		return nil, err
	}
	slices.SortFunc(found.Keys, bytes.Compare)
	var keys []escaped
	for _, key := range found.Keys[:min(len(found.Keys), maxRows)] {
		keys = append(keys, escaped(key))
	}
	return object{"keys": keys, "count": len(found.Keys), "ttl": found.GrantedTTL, "remaining": found.TTL}, nil
}
