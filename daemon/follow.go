// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"math"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/state"
)

// While the cluster follows another one, that one decides when leases expire and what
// is compacted. This one then runs no lease keeper.

// registerAdmin adds the services of the Unix socket that are for root only.
func (m *member) registerAdmin(r grpc.ServiceRegistrar) {
	m.adminServer.Register(r)
	f := &adminserver.Follower{Machine: m.machine, Propose: m.node.Propose, Dir: m.dir.Path(), Free: m.reserve.FreeAboveReserve}
	f.Register(r)
	m.backups.Admin().Register(r)
}

// sourceLag is nil if it is unknown, and unless the cluster follows another one.
func (m *member) sourceLag() *durationpb.Duration {
	if lag, known := m.machine.FollowLag(time.Now()); known {
		return durationpb.New(lag)
	}
	return nil
}

// sourceLagSeconds is infinite for an unknown lag, so that it exceeds every alert's threshold.
func (m *member) sourceLagSeconds() float64 {
	lag, known := m.machine.FollowLag(time.Now())
	if !known && m.machine.Source() != 0 {
		return math.Inf(1)
	}
	return lag.Seconds()
}

// keepLeases runs the lease keeper while this member leads in term.
func (m *member) keepLeases(ctx context.Context, term uint64) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	for ctx.Err() == nil {
		_ = m.awaitState(ctx, func() bool { return m.machine.Source() == 0 }) // the keeper returns at once if ctx is done
		run, stop := context.WithCancel(ctx)
		watching.Go(func() { // returns with the keeper
			defer stop()
			_ = m.awaitState(run, func() bool { return m.machine.Source() != 0 }) // it stops either way
		})
		if err := m.keeper.Run(run, term); run.Err() == nil {
			stop()
			return err
		}
	}
	return ctx.Err()
}

// awaitState waits for a condition on the members, the format or the source of the
// cluster. It returns ctx's error.
func (m *member) awaitState(ctx context.Context, holds func() bool) error {
	for ctx.Err() == nil {
		changed := m.machine.MembersChanged()
		if holds() {
			break
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
	return ctx.Err()
}

// leaseKeeper serves requests about leases.
type leaseKeeper struct {
	*lease.Keeper
	machine *state.Machine
}

// Renew refuses a lease of the source: its holder must renew it there.
func (k leaseKeeper) Renew(ctx context.Context, id int64) (ttl int64, err error) {
	if k.machine.Source() != 0 {
		return 0, state.ErrFollowing
	}
	return k.Keeper.Renew(ctx, id)
}

// Remaining returns what the source has last reported.
func (k leaseKeeper) Remaining(id int64) (time.Duration, error) {
	if k.machine.Source() == 0 {
		return k.Keeper.Remaining(id)
	}
	l, known := k.machine.Leases().Lookup(id)
	if !known {
		return 0, lease.ErrNotFound
	}
	return time.Duration(l.Remaining) * time.Second, nil
}
