// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// PartialStatus is Status for users on the network. It has the state of the cluster, as
// etcd's API and /metrics show it to them, but nothing about files, keys or processes.
func (s *Server) PartialStatus(ctx context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	full, err := s.Status(ctx, r)
	if err != nil {
		return nil, err
	}
	return partial(full), nil
}

// partial copies only the fields that it lists, so that a new field is private by default.
func partial(s *admin.StatusResponse) *admin.StatusResponse {
	if s == nil {
		return nil
	}
	p := &admin.StatusResponse{
		Partial: true, Version: s.Version, ClusterId: s.ClusterId, MemberId: s.MemberId, Name: s.Name,
		Raft: s.Raft, Database: s.Database, Space: s.Space, Alarms: s.Alarms, Certificates: s.Certificates,
		Started: s.Started, Time: s.Time, Metrics: s.Metrics, Trust: s.Trust, ClientTls: s.ClientTls, Corrupt: s.Corrupt,
		DataFormat: s.DataFormat, UnrestrictedNetwork: s.UnrestrictedNetwork, Turn: s.Turn, Voters: s.Voters,
		Limits: s.Limits, // package api knows the caller, and removes those of other teams
	}
	const why = "cleatctl status on its machine shows why"
	if b := s.Backups; b != nil {
		p.Backups = &admin.BackupSchedule{Every: b.Every, Newest: b.Newest, IdentityUnproven: b.IdentityUnproven, Recipients: b.Recipients}
		for _, h := range b.ForeignWriters {
			p.Backups.ForeignWriters = append(p.Backups.ForeignWriters, &admin.OtherHistory{ClusterId: h.ClusterId, LastTime: h.LastTime, Foreign: h.Foreign})
		}
		if c := b.Continuous; c != nil {
			p.Backups.Continuous = &admin.ContinuousBackup{Every: c.Every, Exposure: c.Exposure, Revision: c.Revision, Failure: hidden(c.Failure, why), Gap: hidden(c.Gap, "the continuous backup has a gap")}
		}
	}
	p.BackupFailure, p.ReloadFailure = hidden(s.BackupFailure, why), hidden(s.ReloadFailure, why)
	for _, n := range s.Notices {
		p.Notices = append(p.Notices, &admin.Notice{Check: n.Check, Fault: n.Fault, What: "a problem with its " + n.Check, Advice: "cleatctl status on its machine shows it"})
	}
	p.Notices = slices.CompactFunc(p.Notices, func(a, b *admin.Notice) bool { return proto.Equal(a, b) })
	if s.Superseded != "" {
		p.Superseded = "another member was recovered as a new cluster, so this cluster accepts no more writes: " +
			"use the new cluster; cleatctl status on the machine of " + s.Name + " says how to join it"
	}
	for _, o := range s.OtherClusters {
		p.OtherClusters = append(p.OtherClusters, &admin.OtherCluster{Address: o.Address, ClusterId: o.ClusterId, MemberId: o.MemberId, Relation: o.Relation})
	}
	for _, m := range s.Members {
		p.Members = append(p.Members, &admin.MemberStatus{
			Id: m.Id, Name: m.Name, Address: m.Address, Learner: m.Learner, LearnerForGood: m.LearnerForGood, Announced: m.Announced,
			Status: partial(m.Status), Unreached: m.Unreached, Ahead: m.Ahead, RoundTrip: m.RoundTrip,
		})
	}
	return p
}

// hidden replaces a cause, which may name files.
func hidden(cause, replacement string) string {
	if cause == "" {
		return ""
	}
	return replacement
}
