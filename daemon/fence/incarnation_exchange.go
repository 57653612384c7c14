// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/raft"
)

// ExchangeInterval is how often two members exchange what they know of each other's incarnations. One of
// them calls, and both learn the same.
const ExchangeInterval = time.Second

// Exchange keeps the [Incarnations] current, and stops the member if it may not run. It is safe for
// concurrent use.
type Exchange struct {
	cluster.View
	table *Incarnations
	dir   *datadir.Dir
	fail  func(error) // stops the member
	log   *slog.Logger

	strangers chan stranger // from Identify to CheckStrangers; holds one, and is never closed
}

// stranger is a caller that this member knows neither as a present nor as a former member.
type stranger struct {
	id      uint64
	address string
}

// NewExchange returns an exchange that calls fail to stop the member.
func NewExchange(v cluster.View, table *Incarnations, dir *datadir.Dir, fail func(error), log *slog.Logger) *Exchange {
	return &Exchange{
		View:      v,
		table:     table,
		dir:       dir,
		fail:      fail,
		log:       log,
		strangers: make(chan stranger, 1),
	}
}

// Run exchanges incarnations with the other members until ctx is done. If this member stops because
// it may not run, it tells them so, and they forget it. Run never fails.
func (e *Exchange) Run(ctx context.Context) error {
	if e.Peers == nil {
		return nil
	}
	e.table.confirm(e.Self, e.voters(), nil)
	tick := time.NewTicker(ExchangeInterval)
	defer tick.Stop()
	overdue := time.After(10 * ExchangeInterval)
	for {
		e.identifyToAll(ctx)
		select {
		case <-tick.C:
		case <-overdue:
			e.warnIfUnconfirmed()
		case <-ctx.Done():
			if e.table.mustStop() {
				e.identifyToAll(context.WithoutCancel(ctx))
			}
			return nil
		}
	}
}

func (e *Exchange) warnIfUnconfirmed() {
	select {
	case <-e.table.MayVote():
	default:
		e.log.Warn("this member does not vote until a majority of the voters has confirmed its start; " +
			"start the other members, and upgrade those that run an older version")
	}
}

// identifyToAll makes an exchange with each member that has not just made one itself.
func (e *Exchange) identifyToAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, ExchangeInterval)
	defer cancel()
	var calls sync.WaitGroup
	for _, m := range e.Node.Members() {
		if m.ID != e.Self && e.table.mustCall(m.ID) {
			calls.Go(func() { e.identifyTo(ctx, m) })
		}
	}
	calls.Wait()
}

// identifyTo makes one exchange, as the caller. If the call fails, the next round repeats it.
func (e *Exchange) identifyTo(ctx context.Context, m raft.Member) {
	request := &admin.IdentifyRequest{
		Caller: e.table.Describe(e.Node.Status()),
		Called: e.table.Of(m.ID),
		Voters: e.voters(),
	}
	response := new(admin.IdentifyResponse)
	err := e.Peers.Invoke(ctx, m.ID, m.Address, admin.Peer_Identify_FullMethodName, request, response)
	if err == nil && response.Called != nil {
		e.learn(m.ID, response.Called, response.Caller, response.Voters)
	}
}

// Identify serves another member's exchange.
func (e *Exchange) Identify(ctx context.Context, r *admin.IdentifyRequest) (*admin.IdentifyResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if r.Caller == nil {
		return nil, status.Error(codes.InvalidArgument, "the caller does not describe itself")
	}
	e.learn(id, r.Caller, r.Called, r.Voters)
	e.table.noteCall(id)
	if !e.KnowsMember(id) {
		select {
		case e.strangers <- stranger{id, r.Caller.Address}:
		default: // it calls again
		}
	}
	return &admin.IdentifyResponse{
		Called: e.table.Describe(e.Node.Status()),
		Caller: e.table.Of(id),
		Voters: e.voters(),
	}, nil
}

// learn handles what another member has told in an exchange: theirs is its own incarnation, ours
// are the incarnations of this member that it knows, and theirVoters are the voters in its raft
// configuration.
func (e *Exchange) learn(from uint64, theirs *admin.Incarnation, ours []*admin.Incarnation, theirVoters []uint64) {
	voters := e.voters()
	if !slices.Contains(voters, from) {
		// Nobody counts on a learner's entries, so it may forget them. No later incarnation is
		// behind a report of zero.
		theirs.Term = 0
		theirs.Applied = 0
	}
	newlyRefused := e.table.remember(from, theirs)
	if newlyRefused {
		e.log.Warn("a second process of a member, or one with outdated data, was started and has exited",
			"member", hexid.Padded(from), "name", e.MemberName(from),
			"address", theirs.Address, "reason", theirs.Refused)
	}
	reason, witness := e.table.judge(ours, e.Node.Status())
	if reason != "" {
		e.stop(reason, witness)
		return
	}
	e.table.confirm(from, voters, electorate(from, e.Self, theirVoters))
}

// electorate returns the voters of a sender that may ask for the vote of self, and otherwise nil.
// A learner is no candidate, and its configuration may be from any time.
func electorate(sender, self uint64, theirVoters []uint64) []uint64 {
	if !slices.Contains(theirVoters, sender) || !slices.Contains(theirVoters, self) {
		return nil
	}
	return theirVoters
}

// voters returns the IDs of the voters in this member's raft configuration.
func (e *Exchange) voters() []uint64 {
	var ids []uint64
	for _, m := range e.Node.Members() {
		if !m.Learner {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// CheckStrangers handles calls of members that this cluster has never heard of, until ctx is done.
// It calls report for each, which returns true if that is news. It never fails.
//
// A member calls only the members in its raft configuration, and it gets a configuration only after
// its cluster has recorded it. So if this cluster has no record of the caller even after a read
// index, there are two histories with one cluster ID: one side runs on old copies of the disks.
// Unlike the rules in incarnation_judge.go, this needs no memory, so it also works after all have restarted.
//
// The call does not say which side is the old one. A sole voter takes it to be itself, and stops.
// The usual cause is a founder that returns from an image made while it was alone: it needs nobody's
// vote, and would accept writes beside its real cluster. A member with other voters only reports the
// stranger. Otherwise one call from a copied cluster could stop the majority that has the data.
func (e *Exchange) CheckStrangers(ctx context.Context, report func(member uint64, address string) (news bool)) error {
	for {
		var s stranger
		select {
		case <-ctx.Done():
			return nil
		case s = <-e.strangers:
		}
		if err := e.Node.AwaitReadIndex(ctx); err != nil {
			continue // the stranger calls again
		}
		if e.KnowsMember(s.id) {
			continue // this member was only lagging
		}
		news := report(s.id, s.address)
		if news {
			e.log.Error("a member calls that has this cluster's ID, but was never in it: "+
				"one side runs on old copies of the disks", "member", hexid.Padded(s.id), "address", s.address)
		}
		if !e.HasOtherVoters() {
			e.stop(Outdated, nil)
			return nil
		}
	}
}

// stop stops this member, and leaves a note that makes its next starts fail. By then the others may
// have forgotten why it must not run. witness is the incarnation that shows the reason. It is nil
// if a stranger does, and the reason is then Outdated.
func (e *Exchange) stop(reason string, witness *admin.Incarnation) {
	// A copy of a running member often finds that it is behind before its original has heard of
	// it. The operator must then not be told to remove the member.
	if reason == Outdated && witness != nil {
		originalRuns := e.anotherRespondsAt(witness.Address)
		if originalRuns {
			reason = Duplicate
		}
	}
	why := e.explain(reason, witness)
	if err := e.dir.WriteNote(datadir.OutdatedNote, why); err != nil {
		e.log.Warn("cannot record that the data directory is outdated; the others refuse it again at the next start",
			"cause", err)
	}
	e.table.refuse(reason)
	e.fail(settings.Refusef("%s", why))
}

// explain tells the operator why this member stops, and what to do.
func (e *Exchange) explain(reason string, witness *admin.Incarnation) string {
	const joinAgain = "run cleatd join with the arguments that cleatctl invite prints on a member"
	id := hexid.Padded(e.Self)
	if reason == Duplicate {
		since := time.Unix(0, witness.Started).Format(time.RFC3339)
		return fmt.Sprintf("member %s already runs, at %s since %s, so data directory %s is a copy: "+joinAgain,
			id, witness.Address, since, e.dir.Path())
	}
	why := fmt.Sprintf("data directory %[1]s lacks entries that member %[2]s has confirmed, "+
		"because it was restored from a backup or a snapshot, or is an old copy: "+
		"remove the member unless it runs elsewhere (cleatctl member remove %[2]s), then "+joinAgain, e.dir.Path(), id)
	if witness == nil {
		why += "; if it has the right data after all, stop the member that the log names, " +
			"and run cleatd recover --force-new-cluster"
	}
	return why
}

// anotherRespondsAt reports whether another process responds as this member at address.
func (e *Exchange) anotherRespondsAt(address string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), ExchangeInterval)
	defer cancel()
	request := &admin.IdentifyRequest{Caller: e.table.Describe(e.Node.Status())}
	response := new(admin.IdentifyResponse)
	err := e.Peers.Invoke(ctx, e.Self, address, admin.Peer_Identify_FullMethodName, request, response)
	return err == nil && response.Called.GetId() != e.table.ID()
}
