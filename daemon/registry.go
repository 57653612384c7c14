// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// The member registry: the replicated record of each member's name, addresses
// and format. Each member updates its own record; the leader promotes learners
// and deletes the records of removed members.

// ownRecord returns this member's record as it should be.
func (d *Daemon) ownRecord() state.Member {
	return state.Member{ID: d.dir.MemberID(), Name: d.config().Name, PeerURLs: d.listeners.PeerURLs(), ClientURLs: d.listeners.ClientURLs(), Format: d.newestFormat}
}

// registeredWith reports whether this member's record is up to date, and has the
// given peer URLs.
func (d *Daemon) registeredWith(peerURLs []string) bool {
	record, known := d.machine.Member(d.dir.MemberID())
	self := d.ownRecord()
	return known && !record.Unstarted && record.Name == self.Name && record.Format == self.Format &&
		slices.Equal(record.PeerURLs, peerURLs) && slices.Equal(record.ClientURLs, self.ClientURLs)
}

// registered reports whether this member's record is up to date.
func (d *Daemon) registered() bool { return d.registeredWith(d.listeners.PeerURLs()) }

// register writes this member's record. It displaces another member from its address
// once the leader has found this one there.
func (d *Daemon) register(ctx context.Context) error {
	self := d.ownRecord()
	_, taken := cluster.Committed(d.node.Propose(ctx, state.MemberSetCommand(cluster.Root, self)))
	if !errors.Is(taken, state.ErrPeerURL) {
		return taken
	}
	if err := d.node.SetAddress(ctx, self.ID, d.listeners.PeerAddress()); err != nil {
		return err
	}
	if d.machine.Format() >= state.ClaimFormat || d.registeredWith(nil) {
		_, err := cluster.Committed(d.node.Propose(ctx, d.claimCommand(self)))
		return err
	}
	// Giving up the old URLs resolves a swap, and lets the cluster raise its format.
	self.PeerURLs = nil
	_, err := cluster.Committed(d.node.Propose(ctx, state.MemberSetCommand(cluster.Root, self)))
	return cmp.Or(err, taken)
}

// claimCommand returns the command that writes the record of a member that was found
// at its peer URL. In older formats, it cannot displace another member.
func (d *Daemon) claimCommand(m state.Member) []byte {
	if d.machine.Format() < state.ClaimFormat {
		return state.MemberSetCommand(cluster.Root, m)
	}
	return state.MemberClaimCommand(cluster.Root, m)
}

// keepRegistered updates this member's record after a start, after a reload, and when
// it was overwritten.
func (d *Daemon) keepRegistered(ctx context.Context) error {
	d.node.SearchAt(d.searchAddresses)
	pause := time.NewTicker(time.Second)
	defer pause.Stop()
	for logged := false; ; {
		config := d.settings.Current()
		attempt, cancel := context.WithTimeout(ctx, startTimeout)
		err := d.node.AwaitReadIndex(attempt)
		if err == nil && d.inMemberList() && !d.registered() {
			err = d.register(attempt)
		}
		cancel()
		if err == nil && d.inMemberList() {
			logged = false
			if d.awaitStaleRecord(ctx, config) {
				continue
			}
		}
		if err != nil && !errors.Is(err, raft.ErrNoLeader) && ctx.Err() == nil && !logged {
			logged = true
			d.log.Error("cannot register this member's name and addresses; retrying", "cause", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-pause.C:
		}
	}
}

// awaitStaleRecord returns true after a reload. It returns false when ctx ends, when
// this member was displaced, and when a copy of it has overwritten its record. Peer
// URLs from MemberUpdate stay: they may be where this member will run next.
func (d *Daemon) awaitStaleRecord(ctx context.Context, config *live.Version) (reloaded bool) {
	for {
		changed := d.machine.MembersChanged()
		record, known := d.machine.Member(d.dir.MemberID())
		updated := len(record.PeerURLs) > 0 && d.registeredWith(record.PeerURLs)
		if known && !updated && !d.registered() {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-config.Replaced():
			return true
		case <-changed:
		}
	}
}

// promoteInterval is how often the leader checks whether learners have caught
// up. While nothing is written, there are hardly any, and settledInterval applies.
const (
	promoteInterval = 50 * time.Millisecond
	settledInterval = time.Second
)

// completeChanges promotes learners and finishes removals while this member
// leads. Every change of the members is an entry in the log.
func (d *Daemon) completeChanges(ctx context.Context) error {
	for {
		written := d.node.LogWritten()
		d.evictRemoved(ctx)
		promoted, removed := d.promoteLearners(ctx), d.finishRemovals(ctx)
		if promoted && removed {
			select {
			case <-ctx.Done():
				return nil
			case <-written:
			case <-time.After(settledInterval):
			}
		}
		select { // the change takes effect after the write
		case <-ctx.Done():
			return nil
		case <-time.After(promoteInterval):
		}
	}
}

// promoteLearners gives new voters their vote once they have caught up.
// Permanent learners stay learners. It returns false if a new voter still has no
// vote.
func (d *Daemon) promoteLearners(ctx context.Context) (done bool) {
	done = true
	for _, m := range d.node.Members() {
		record, known := d.machine.Member(m.ID)
		if !m.Learner || known && record.Learner {
			continue
		}
		done = false
		if !known {
			continue
		}
		err := d.node.Promote(ctx, m.ID)
		switch {
		case err == nil:
			d.log.Info("learner promoted to voter", "member", hexid.Padded(m.ID), "name", record.Name)
		case !errors.Is(err, raft.ErrLearnerNotReady) && ctx.Err() == nil:
			d.log.Warn("cannot promote a learner; retrying", "member", hexid.Padded(m.ID), "cause", err)
		}
	}
	return done
}

// finishRemovals deletes the records of members that a former leader has removed
// from raft's configuration only. It returns false if a removal is in progress.
func (d *Daemon) finishRemovals(ctx context.Context) (done bool) {
	if !d.removalLock.TryLock() {
		return false // this leader is removing a member
	}
	defer d.removalLock.Unlock()
	done = true
	servers := d.node.Members()
	for _, record := range d.machine.Members() {
		if !record.Leaving {
			continue
		}
		done = false
		if _, listed := cluster.FindMember(servers, record.ID); listed {
			continue
		}
		if _, err := cluster.Committed(d.node.Propose(ctx, state.MemberRemoveCommand(cluster.Root, record.ID))); err != nil && ctx.Err() == nil {
			d.log.Warn("cannot delete the record of a removed member; retrying", "member", hexid.Padded(record.ID), "cause", err)
		}
	}
	return done
}

// evictRemoved removes members from raft's configuration that the cluster has removed for
// good. A member's arrival can overlap with its removal, and add it again.
func (d *Daemon) evictRemoved(ctx context.Context) {
	for _, m := range d.node.Members() {
		if m.ID == d.dir.MemberID() || !d.machine.Removed(m.ID) {
			continue
		}
		err := d.node.Remove(ctx, m.ID)
		switch {
		case err == nil:
			d.log.Info("removed member evicted from raft's configuration", "member", hexid.Padded(m.ID))
		case !errors.Is(err, raft.ErrQuorumLoss) && ctx.Err() == nil:
			d.log.Warn("cannot evict a removed member from raft's configuration; retrying", "member", hexid.Padded(m.ID), "cause", err)
		}
	}
}
