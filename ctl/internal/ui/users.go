// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"

	"github.com/cleatd/cleat/ctl/internal/activity"
	"github.com/cleatd/cleat/ctl/internal/locks"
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
	return locks.List(ctx, u.cluster.ActiveConnection(), string(r.Prefix), maxRows)
}

func (u *users) leases(ctx context.Context, _ struct{}) (any, error) {
	return activity.Leases(ctx, u.cluster.ActiveConnection(), maxRows)
}
