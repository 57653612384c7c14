// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
)

// identifyInterval is how often two members exchange what they know of each other's
// incarnations. One of them calls, and both learn the same.
const identifyInterval = time.Second

// identify exchanges incarnations with the other members, until this one stops. If
// it stops because it may not run, it tells them so.
func (d *Daemon) identify(ctx context.Context) error {
	if d.peers == nil {
		return nil
	}
	d.incarnations.confirm(d.dir.MemberID(), d.node.Members())
	// Members of older versions that this one cannot reach never tell anything.
	defer time.AfterFunc(startTimeout, d.incarnations.allowVotes).Stop()
	tick := time.NewTicker(identifyInterval)
	defer tick.Stop()
	for {
		d.identifyToAll(ctx)
		select {
		case <-tick.C:
		case <-ctx.Done():
			if d.incarnations.mustEnd() {
				d.identifyToAll(context.WithoutCancel(ctx))
			}
			return nil
		}
	}
}

func (d *Daemon) identifyToAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, identifyInterval)
	defer cancel()
	var calls sync.WaitGroup
	for _, m := range d.node.Members() {
		if m.ID != d.dir.MemberID() && !d.incarnations.calledWithin(m.ID, identifyInterval) {
			calls.Go(func() { d.identifyTo(ctx, m) })
		}
	}
	calls.Wait()
}

func (d *Daemon) identifyTo(ctx context.Context, m raft.Member) {
	request := &admin.IdentifyRequest{Caller: d.incarnations.describe(d.node.Status()), Called: d.incarnations.of(m.ID)}
	reply := new(admin.IdentifyResponse)
	err := d.peers.Invoke(ctx, m.ID, m.Address, admin.Peer_Identify_FullMethodName, request, reply)
	switch {
	case err == nil && reply.Called != nil:
		d.learnIncarnations(m.ID, reply.Called, reply.Caller)
	case status.Code(err) == codes.Unimplemented: // it runs an older version, and knows nothing
		d.incarnations.confirm(m.ID, d.node.Members())
	}
}

// Identify answers another member's identifyTo.
func (s peerServer) Identify(ctx context.Context, r *admin.IdentifyRequest) (*admin.IdentifyResponse, error) {
	id, err := peer.MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	if r.Caller == nil {
		return nil, status.Error(codes.InvalidArgument, "the caller does not describe itself")
	}
	s.learnIncarnations(id, r.Caller, r.Called)
	s.incarnations.noteCall(id)
	if !s.knowsMember(id) {
		select {
		case s.incarnations.strangers <- &admin.OtherCluster{Address: r.Caller.Address, ClusterId: s.dir.ClusterID(), MemberId: id, Relation: copiedMember}:
		default: // it calls again
		}
	}
	return &admin.IdentifyResponse{Called: s.incarnations.describe(s.node.Status()), Caller: s.incarnations.of(id)}, nil
}

// learnIncarnations handles what another member has told: its own incarnation, and
// those that it knows of this member.
func (d *Daemon) learnIncarnations(from uint64, its *admin.Incarnation, own []*admin.Incarnation) {
	members := d.node.Members()
	if m, listed := cluster.FindMember(members, from); !listed || m.Learner {
		its.Term, its.Applied = 0, 0 // a learner may forget: nobody counts on its entries
	}
	if d.incarnations.remember(from, its) {
		d.log.Warn("a second process of a member, or one with outdated data, was started and has ended",
			"member", hexid.Padded(from), "name", d.memberName(from), "address", its.Address, "reason", its.Refused)
	}
	reason, older := d.incarnations.judge(own, d.node.Status())
	if reason != "" {
		d.endIncarnation(reason, older)
		return
	}
	d.incarnations.confirm(from, members)
}

// knowsMember reports whether a member is or was in the cluster, as far as this one knows.
func (d *Daemon) knowsMember(id uint64) bool {
	_, registered := d.machine.Member(id)
	return registered || d.machine.Removed(id) || slices.Contains(d.memberIDs(), id)
}

// checkStrangers handles calls of members that this cluster has never heard of. A member
// calls only those of its raft configuration, which it gets after its cluster has recorded
// it. So one side runs on old copies, even if all that knew so have restarted. A sole voter
// takes it to be itself and ends. A majority does not, and reports a second cluster.
func (d *Daemon) checkStrangers(ctx context.Context) error {
	for {
		var s *admin.OtherCluster
		select {
		case <-ctx.Done():
			return nil
		case s = <-d.incarnations.strangers:
		}
		if d.node.AwaitReadIndex(ctx) != nil || d.knowsMember(s.MemberId) {
			continue
		}
		if d.others.noteCaller(s, maxProbeInterval) {
			d.log.Error("a member calls that has this cluster's ID, but was never in it: one side runs on old copies of the disks",
				"member", hexid.Padded(s.MemberId), "address", s.Address)
		}
		if !d.hasOtherVoters() {
			d.endIncarnation(outdated, nil)
			return nil
		}
	}
}

func (d *Daemon) hasOtherVoters() bool {
	return slices.ContainsFunc(d.node.Members(), func(m raft.Member) bool { return !m.Learner && m.ID != d.dir.MemberID() })
}

// endIncarnation stops this member, and makes its next starts fail. Older is the
// incarnation that is the reason, if one is known.
func (d *Daemon) endIncarnation(reason string, older *admin.Incarnation) {
	id := hexid.Padded(d.dir.MemberID())
	if reason == outdated && older != nil && d.answersAt(older.Address) {
		reason = duplicate
	}
	why := fmt.Sprintf("data directory %[1]s lacks entries that member %[2]s has confirmed, because it was restored from a backup or a snapshot, or is an old copy: "+
		"remove the member unless it runs elsewhere (cleatctl member remove %[2]s), then move the directory away and join with a new token", d.dir.Path(), id)
	if older == nil {
		why += fmt.Sprintf("; if it has the right data after all, stop the member that the log names, and delete %s", filepath.Join(d.dir.Path(), datadir.OutdatedNote))
	}
	if reason == duplicate {
		why = fmt.Sprintf("member %s already runs, at %s since %s, so data directory %s is a copy: empty it and join with a new token",
			id, older.Address, time.Unix(0, older.Started).Format(time.RFC3339), d.dir.PathExceptKept())
	}
	if err := d.dir.WriteNote(datadir.OutdatedNote, why); err != nil {
		d.log.Warn("cannot record that the data directory is outdated; the others refuse it again at the next start", "cause", err)
	}
	d.incarnations.refuse(reason)
	d.fail(fmt.Errorf("%w: %s", ErrConfig, why))
}

// answersAt reports whether another process answers as this member.
func (d *Daemon) answersAt(address string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), identifyInterval)
	defer cancel()
	own, reply := d.incarnations.describe(d.node.Status()), new(admin.IdentifyResponse)
	err := d.peers.Invoke(ctx, d.dir.MemberID(), address, admin.Peer_Identify_FullMethodName, &admin.IdentifyRequest{Caller: own}, reply)
	return err == nil && reply.Called.GetId() != own.Id
}
