// SPDX-License-Identifier: Apache-2.0

package incarnation

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
)

// Interval is how often two members exchange what they know of each other's
// incarnations. One of them calls, and both learn the same.
const Interval = time.Second

// Exchange keeps a Table current, and stops the member if it may not run. It is safe for
// concurrent use.
type Exchange struct {
	cluster.View
	table *Table
	dir   *datadir.Dir
	fail  func(error) // stops the member
	log   *slog.Logger

	strangers chan stranger // holds one
}

// stranger is a caller that is not in the member list.
type stranger struct {
	id      uint64
	address string
}

// NewExchange returns an exchange that calls fail to stop the member.
func NewExchange(v cluster.View, table *Table, dir *datadir.Dir, fail func(error), log *slog.Logger) *Exchange {
	return &Exchange{View: v, table: table, dir: dir, fail: fail, log: log, strangers: make(chan stranger, 1)}
}

// Run exchanges incarnations with the other members, until this one stops. If
// it stops because it may not run, it tells them so.
func (e *Exchange) Run(ctx context.Context) error {
	if e.Peers == nil {
		return nil
	}
	e.table.confirm(e.Self, e.Node.Members())
	// Members of older versions that this one cannot reach never tell anything.
	defer time.AfterFunc(cluster.StartTimeout, e.table.allowVotes).Stop()
	tick := time.NewTicker(Interval)
	defer tick.Stop()
	for {
		e.identifyToAll(ctx)
		select {
		case <-tick.C:
		case <-ctx.Done():
			if e.table.mustStop() {
				e.identifyToAll(context.WithoutCancel(ctx))
			}
			return nil
		}
	}
}

func (e *Exchange) identifyToAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, Interval)
	defer cancel()
	var calls sync.WaitGroup
	for _, m := range e.Node.Members() {
		if m.ID != e.Self && !e.table.calledWithin(m.ID, Interval) {
			calls.Go(func() { e.identifyTo(ctx, m) })
		}
	}
	calls.Wait()
}

func (e *Exchange) identifyTo(ctx context.Context, m raft.Member) {
	request := &admin.IdentifyRequest{Caller: e.table.Describe(e.Node.Status()), Called: e.table.Of(m.ID)}
	reply := new(admin.IdentifyResponse)
	err := e.Peers.Invoke(ctx, m.ID, m.Address, admin.Peer_Identify_FullMethodName, request, reply)
	switch {
	case err == nil && reply.Called != nil:
		e.learnIncarnations(m.ID, reply.Called, reply.Caller)
	case status.Code(err) == codes.Unimplemented: // it runs an older version, and knows nothing
		e.table.confirm(m.ID, e.Node.Members())
	}
}

// Identify serves another member's identifyTo.
func (e *Exchange) Identify(ctx context.Context, r *admin.IdentifyRequest) (*admin.IdentifyResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if r.Caller == nil {
		return nil, status.Error(codes.InvalidArgument, "the caller does not describe itself")
	}
	e.learnIncarnations(id, r.Caller, r.Called)
	e.table.noteCall(id)
	if !e.KnowsMember(id) {
		select {
		case e.strangers <- stranger{id, r.Caller.Address}:
		default: // it calls again
		}
	}
	return &admin.IdentifyResponse{Called: e.table.Describe(e.Node.Status()), Caller: e.table.Of(id)}, nil
}

// learnIncarnations handles what another member has told: its own incarnation, and
// those that it knows of this member.
func (e *Exchange) learnIncarnations(from uint64, its *admin.Incarnation, own []*admin.Incarnation) {
	members := e.Node.Members()
	if m, listed := cluster.FindMember(members, from); !listed || m.Learner {
		its.Term, its.Applied = 0, 0 // a learner may forget: nobody counts on its entries
	}
	if e.table.remember(from, its) {
		e.log.Warn("a second process of a member, or one with outdated data, was started and has exited",
			"member", hexid.Padded(from), "name", e.MemberName(from), "address", its.Address, "reason", its.Refused)
	}
	reason, older := e.table.judge(own, e.Node.Status())
	if reason != "" {
		e.stop(reason, older)
		return
	}
	e.table.confirm(from, members)
}

// CheckStrangers handles calls of members that this cluster has never heard of. A member
// calls only those of its raft configuration, which it gets after its cluster has recorded
// it. So one side runs on old copies, even if all that knew so have restarted. A sole voter
// takes it to be itself and stops. A majority does not, and reports a second cluster.
func (e *Exchange) CheckStrangers(ctx context.Context, report func(member uint64, address string) (news bool)) error {
	for {
		var s stranger
		select {
		case <-ctx.Done():
			return nil
		case s = <-e.strangers:
		}
		if e.Node.AwaitReadIndex(ctx) != nil || e.KnowsMember(s.id) {
			continue
		}
		if report(s.id, s.address) {
			e.log.Error("a member calls that has this cluster's ID, but was never in it: one side runs on old copies of the disks",
				"member", hexid.Padded(s.id), "address", s.address)
		}
		if !e.HasOtherVoters() {
			e.stop(Outdated, nil)
			return nil
		}
	}
}

const joinAgain = "run cleatd join with the arguments that cleatctl invite prints on a member"

// stop stops this member, and makes its next starts fail. Older is the
// incarnation that is the reason, if one is known.
func (e *Exchange) stop(reason string, older *admin.Incarnation) {
	id := hexid.Padded(e.Self)
	if reason == Outdated && older != nil && e.respondsAt(older.Address) {
		reason = Duplicate
	}
	why := fmt.Sprintf("data directory %[1]s lacks entries that member %[2]s has confirmed, because it was restored from a backup or a snapshot, or is an old copy: "+
		"remove the member unless it runs elsewhere (cleatctl member remove %[2]s), then "+joinAgain, e.dir.Path(), id)
	if older == nil {
		why += "; if it has the right data after all, stop the member that the log names, and run cleatd recover --force-new-cluster"
	}
	if reason == Duplicate {
		why = fmt.Sprintf("member %s already runs, at %s since %s, so data directory %s is a copy: "+joinAgain,
			id, older.Address, time.Unix(0, older.Started).Format(time.RFC3339), e.dir.Path())
	}
	if err := e.dir.WriteNote(datadir.OutdatedNote, why); err != nil {
		e.log.Warn("cannot record that the data directory is outdated; the others refuse it again at the next start", "cause", err)
	}
	e.table.refuse(reason)
	e.fail(lifecycle.Outdated.Errorf("%s", why))
}

// respondsAt reports whether another process responds as this member.
func (e *Exchange) respondsAt(address string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), Interval)
	defer cancel()
	own, reply := e.table.Describe(e.Node.Status()), new(admin.IdentifyResponse)
	err := e.Peers.Invoke(ctx, e.Self, address, admin.Peer_Identify_FullMethodName, &admin.IdentifyRequest{Caller: own}, reply)
	return err == nil && reply.Called.GetId() != own.Id
}
