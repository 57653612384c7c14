// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// The member registry: the replicated record of each member's name, addresses
// and format. Each member updates its own record; the leader promotes learners
// and deletes the records of removed members.

// OwnRecord returns this member's record as it should be.
func (s *Service) OwnRecord() state.Member {
	return state.Member{
		ID:         s.Self,
		Name:       s.Settings.Config().Name,
		PeerURLs:   s.Listeners.PeerURLs(),
		ClientURLs: s.Listeners.ClientURLs(),
		Format:     s.NewestFormat,
	}
}

// registeredWith reports whether this member's record is up to date, and has the
// given peer URLs.
func (s *Service) registeredWith(peerURLs []string) bool {
	record, known := s.Machine.Member(s.Self)
	self := s.OwnRecord()
	return known && !record.Unstarted && record.Name == self.Name && record.Format == self.Format &&
		slices.Equal(record.PeerURLs, peerURLs) && slices.Equal(record.ClientURLs, self.ClientURLs)
}

func (s *Service) registered() bool { return s.registeredWith(s.Listeners.PeerURLs()) }

// Register writes this member's record. It displaces another member from its address
// once the leader has found this one there.
func (s *Service) Register(ctx context.Context) error {
	self := s.OwnRecord()
	s.warnIfLastToUpgrade()
	_, taken := cluster.Committed(s.Node.Propose(ctx, state.MemberSetCommand(cluster.Root, self)))
	if !errors.Is(taken, state.ErrPeerURL) {
		return taken
	}
	if err := s.Node.SetAddress(ctx, self.ID, s.Listeners.PeerAddress()); err != nil {
		return err
	}
	if s.Machine.Migrated() {
		_, err := cluster.Committed(s.Node.Propose(ctx, state.MemberClaimCommand(cluster.Root, self)))
		return err
	}
	// An old format may have no claims, and it rises only once this member has announced its own.
	// So the member first registers without peer URLs. The error makes the caller try again.
	self.PeerURLs = nil
	_, err := cluster.Committed(s.Node.Propose(ctx, state.MemberSetCommand(cluster.Root, self)))
	return cmp.Or(err, taken)
}

// claimCommand returns the command that writes the record of a member that was found at its peer
// URL. Members may change before the migration, but none can displace another then.
func (s *Service) claimCommand(m state.Member) []byte {
	if !s.Machine.Migrated() {
		return state.MemberSetCommand(cluster.Root, m)
	}
	return state.MemberClaimCommand(cluster.Root, m)
}

// KeepRegistered updates this member's record after a start, after a reload, and when
// it was overwritten.
func (s *Service) KeepRegistered(ctx context.Context) error {
	s.Node.SearchAt(s.SearchAddresses)
	pause := time.NewTicker(time.Second)
	defer pause.Stop()
	for logged := false; ; {
		config := s.Settings.Current()
		attempt, cancel := context.WithTimeout(ctx, cluster.StartTimeout)
		err := s.Node.AwaitReadIndex(attempt)
		if err == nil && s.InMemberList() && !s.registered() {
			err = s.Register(attempt)
		}
		cancel()
		if err == nil && s.InMemberList() {
			logged = false
			if s.awaitStaleRecord(ctx, config) {
				continue
			}
		}
		if err != nil && !errors.Is(err, raft.ErrNoLeader) && ctx.Err() == nil && !logged {
			logged = true
			s.Logger.Error("cannot register this member's name and addresses; retrying", "cause", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-pause.C:
		}
	}
}

// awaitStaleRecord returns true after a reload. It returns false when ctx is done, when
// this member was displaced, and when a copy of it has overwritten its record. Peer
// URLs from MemberUpdate stay: they may be where this member will run next.
func (s *Service) awaitStaleRecord(ctx context.Context, config *settings.LiveVersion) (reloaded bool) {
	for {
		changed := s.Machine.MembersChanged()
		record, known := s.Machine.Member(s.Self)
		updated := len(record.PeerURLs) > 0 && s.registeredWith(record.PeerURLs)
		if known && !updated && !s.registered() {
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

// CompleteChanges promotes learners and finishes removals while this member
// leads in term. Every change of the members is an entry in the log.
func (s *Service) CompleteChanges(ctx context.Context, term uint64) error {
	for {
		written := s.Node.LogWritten()
		s.evictRemoved(ctx)
		promoted := s.withdraw(ctx) && s.fillSeats(ctx, term)
		removed := s.finishRemovals(ctx)
		if promoted && removed {
			select {
			case <-ctx.Done():
				return nil
			case <-written:
			case <-time.After(settledInterval):
			}
		}
		if backoff.Sleep(ctx, promoteInterval) != nil { // the change takes effect after the write
			return nil
		}
	}
}

// finishRemovals deletes the records of members that a former leader has removed
// from raft's configuration only. It returns false if a removal is in progress.
func (s *Service) finishRemovals(ctx context.Context) (done bool) {
	if !s.removalLock.TryLock() {
		return false // this leader is removing a member
	}
	defer s.removalLock.Unlock()
	done = true
	servers := s.Node.Members()
	for _, record := range s.Machine.Members() {
		if !record.Leaving {
			continue
		}
		done = false
		if _, listed := cluster.FindMember(servers, record.ID); listed {
			continue
		}
		remove := state.MemberRemoveCommand(cluster.Root, record.ID)
		if _, err := cluster.Committed(s.Node.Propose(ctx, remove)); err != nil && ctx.Err() == nil {
			s.Logger.Warn("cannot delete the record of a removed member; retrying",
				"member", hexid.Padded(record.ID), "cause", err)
		}
	}
	return done
}

// evictRemoved removes members from raft's configuration that the cluster has removed for
// good. A member's arrival can overlap with its removal, and add it again.
func (s *Service) evictRemoved(ctx context.Context) {
	for _, m := range s.Node.Members() {
		if m.ID == s.Self || !s.Machine.Removed(m.ID) {
			continue
		}
		err := s.Node.Remove(ctx, m.ID)
		switch {
		case err == nil:
			s.Logger.Info("removed member evicted from raft's configuration", "member", hexid.Padded(m.ID))
		case !errors.Is(err, raft.ErrQuorumLoss) && ctx.Err() == nil:
			s.Logger.Warn("cannot evict a removed member from raft's configuration; retrying",
				"member", hexid.Padded(m.ID), "cause", err)
		}
	}
}

// SearchAddresses returns where this member or its leader looks for missing members:
// at the present addresses in join.
func (s *Service) SearchAddresses(ctx context.Context) []string {
	addresses, err := credential.JoinAddresses(s.Settings.Config())
	if err != nil {
		s.Logger.Debug("cannot search for the other members at the join addresses", "cause", err)
	}
	return listen.ResolveAll(ctx, addresses, net.DefaultResolver.LookupHost)
}

// RequestMembership has the cluster add this member after its admission. For a
// member of long standing it does nothing.
func (s *Service) RequestMembership(ctx context.Context) error {
	j := s.Dir.Joined()
	if j == nil || s.Peers == nil {
		return nil
	}
	pause := backoff.Delay{Min: 50 * time.Millisecond, Max: 2 * time.Second}
	for failures := 0; !s.InMemberList(); {
		others, _ := credential.JoinAddresses(s.Settings.Config()) // the member that admitted this one may be gone
		others = slices.DeleteFunc(slices.Concat([]string{j.Address}, others), func(a string) bool {
			return a == s.Listeners.PeerAddress() && a != j.Address
		})
		address := others[failures%len(others)]
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := s.Peers.Invoke(attempt, 0, address, admin.Peer_Arrive_FullMethodName, &admin.ArriveRequest{
			Name:       s.Settings.Config().Name,
			PeerUrls:   s.Listeners.PeerURLs(),
			ClientUrls: s.Listeners.ClientURLs(),
			Format:     s.NewestFormat,
			Learner:    j.Learner,
		}, new(admin.ArriveResponse))
		cancel()
		switch status.Code(err) {
		case codes.OK:
		case codes.PermissionDenied, codes.InvalidArgument, codes.AlreadyExists, codes.OutOfRange, codes.ResourceExhausted:
			return settings.Refusef("the cluster refuses this member: %s", status.Convert(err).Message())
		default:
			failures++
			if ctx.Err() == nil {
				s.Logger.Warn("the cluster has not added this member yet; retrying", "by", address, "cause", err)
			}
		}
		if pause.Wait(ctx) != nil {
			return nil
		}
	}
	return nil
}
