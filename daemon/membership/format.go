// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/state"
)

// RaiseFormat switches the cluster to the newest data format as soon as all
// members can read it. It waits for an older member that is removed for its repair,
// which could not join again otherwise.
func (s *Service) RaiseFormat(ctx context.Context) error {
	for {
		changed := s.Machine.MembersChanged()
		var retry <-chan time.Time
		if s.commonFormat() > s.Machine.Format() && !s.raiseFormat(ctx) {
			retry = time.After(time.Second)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry:
		}
	}
}

// raiseFormat reports whether the cluster has reached the format that its members have in common.
func (s *Service) raiseFormat(ctx context.Context) bool {
	current, common := s.Machine.Format(), s.commonFormat()
	next := s.nextFormat()
	if next <= current {
		return false
	}
	_, err := cluster.Committed(s.Node.Propose(ctx, state.FormatCommand(next)))
	switch {
	case err == nil && s.Dir.Created() && current == 1: // a new cluster, in which no older version has run
	case err == nil:
		s.Logger.Info("data format upgraded: older versions of cleatd can no longer run in this cluster", "format", next)
	case ctx.Err() == nil:
		s.Logger.Warn("cannot upgrade the data format; retrying", "format", next, "cause", err)
	}
	return err == nil && next == common
}

// nextFormat returns the format to which the cluster may rise now. A member that is away for
// its repair holds it back, but not below state.MinFormat: the cluster would accept no writes,
// and perhaps not even that member's successor.
func (s *Service) nextFormat() uint32 {
	next := s.commonFormat()
	for _, absent := range s.InRepair() {
		next = min(next, max(absent.Format, state.MinFormat))
	}
	return next
}

// AwaitFormat registers the only member of a cluster, and waits until RaiseFormat has done
// what that allows. So a new cluster has the newest format before its first request.
func (s *Service) AwaitFormat(ctx context.Context) error {
	if s.Machine.Format() >= s.NewestFormat && len(s.Machine.Members()) > 0 { // a restore may have set the format
		return nil
	}
	if !s.registered() {
		if err := s.Register(ctx); err != nil {
			return err
		}
	}
	return s.Await(ctx, func() bool { return s.Machine.Format() >= s.nextFormat() })
}

// commonFormat returns the newest format that all members can read, zero while
// that is unknown for one of them.
func (s *Service) commonFormat() uint32 {
	for _, m := range s.Node.Members() {
		if record, known := s.Machine.Member(m.ID); !known || record.Unstarted {
			return 0
		}
	}
	return s.Machine.CommonFormat()
}

// DataFormat returns the cluster's format, and the members that keep it from rising. It comes
// from the members' records, so it also covers those that are down.
func (s *Service) DataFormat() *admin.DataFormat {
	f := &admin.DataFormat{Current: s.Machine.Format()}
	var older []*admin.OlderMember
	for _, m := range slices.Concat(s.Machine.Members(), s.InRepair()) {
		if m.ID == s.Self {
			m.Format = s.NewestFormat // without a quorum, its record is that of the previous version
		}
		switch {
		case m.Unstarted:
		case m.Format <= f.Current:
			older = append(older, &admin.OlderMember{Id: m.ID, Name: m.Name})
		case f.Next == 0 || m.Format < f.Next:
			f.Next = m.Format
		}
	}
	if f.Next != 0 {
		f.OlderMembers = older
	}
	return f
}

// warnIfLastToUpgrade tells the machine on which the last upgrade happens what follows from it.
// Only the leader logs the new format.
func (s *Service) warnIfLastToUpgrade() {
	record, known := s.Machine.Member(s.Self)
	upgraded := known && !record.Unstarted && record.Format < s.NewestFormat
	if f := s.DataFormat(); upgraded && f.Next != 0 && len(f.OlderMembers) == 0 {
		s.Logger.Warn("the last member is upgraded, so the cluster upgrades its data format, "+
			"and cannot be downgraded any more",
			"old", f.Current, "new", f.Next)
	}
}

func (s *Service) checkFormat(newest uint32) error {
	if format := s.Machine.Format(); format > newest {
		return status.Errorf(codes.OutOfRange,
			"the cluster uses data format %d, but that machine's cleatd supports only %d: install a newer cleatd there",
			format, newest)
	}
	return nil
}
