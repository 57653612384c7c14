// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"fmt"
	"os"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

// Status returns this member's status, and that of the others if requested.
func (s *Server) Status(ctx context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	own, err := s.OwnStatus(r.Metrics)
	if err != nil {
		return nil, statusError(s.log, "Status", err)
	}
	if !r.Members || s.config.Members == nil {
		return own, nil
	}
	members := s.config.Members(ctx, r.Metrics)
	for _, m := range members {
		if m.Id == own.MemberId {
			m.Status = proto.CloneOf(own)
		}
	}
	own.Members = members
	if own.Backups != nil {
		own.Backups.Continuous = leastExposed(members)
	}
	return own, nil
}

// leastExposed returns the best view of the continuous backup, or nil. The members that
// do not write it see its progress late. A stalled one reports no exposure, because it
// lacks the new writes too.
func leastExposed(members []*admin.MemberStatus) (best *admin.ContinuousBackup) {
	valid := func(c *admin.ContinuousBackup) bool {
		ahead := func(m *admin.MemberStatus) bool { return m.GetStatus().GetDatabase().GetRevision() > c.Revision }
		return c.GetRevision() > 0 && (c.Exposure.AsDuration() > 0 || !slices.ContainsFunc(members, ahead))
	}
	for _, m := range members {
		c := m.GetStatus().GetBackups().GetContinuous()
		if best == nil || valid(c) && (!valid(best) || c.Exposure.AsDuration() < best.Exposure.AsDuration()) {
			best = c
		}
	}
	return best
}

// OwnStatus returns this member's status without the others.
func (s *Server) OwnStatus(metrics []string) (*admin.StatusResponse, error) {
	c := s.config
	agreed := c.Node.Status()
	total, inUse := c.Store.Size()
	own := &admin.StatusResponse{
		Version:      c.Version,
		ClusterId:    c.ClusterID,
		MemberId:     c.MemberID,
		Name:         c.Name,
		Doors:        optional(c.Listeners),
		Certificates: certificates(c.Authority),
		Raft: &admin.Raft{
			Leader: agreed.Leader, Term: agreed.Term, Applied: agreed.Applied, Commit: agreed.Commit, Learner: agreed.Learner,
			Replaying: agreed.Replaying, CatchingUp: agreed.CatchingUp, CheckpointBytes: agreed.CheckpointBytes,
		},
		Database: &admin.Database{
			Size: total, SizeInUse: inUse, Revision: c.Store.Revision(), Compacted: c.Store.Compacted(),
			Quota: optional(c.Quota), Source: optional(c.Source),
		},
		Space:   optional(c.Disk),
		Started: timestamppb.New(s.started),
		Process: &admin.Process{Pid: int64(os.Getpid()), DataDir: c.DataDir},

		ClusterKey:    clusterKeyStatus(c.Authority),
		Rotation:      string(c.Authority.RotationStep()),
		Alarms:        optional(c.Alarms),
		BackupFailure: optional(c.BackupFailure),
		Refused:       optional(c.Refused),
	}
	if c.LogEnd != nil {
		end, _ := c.LogEnd() // zero means unknown, and the rest of the status is still of use
		own.Raft.LastTerm, own.Raft.LastIndex = end.Term, end.Index
	}
	if c.CompleteStatus != nil {
		c.CompleteStatus(own)
	}
	var err error
	own.Metrics, err = s.metrics(metrics)
	if err != nil {
		return nil, err
	}
	own.Time = timestamppb.Now() // last: the caller compares it with its own clock
	return own, nil
}

func (s *Server) metrics(names []string) ([][]byte, error) {
	if len(names) == 0 || s.config.Metrics == nil {
		return nil, nil
	}
	families, err := s.config.Metrics.Gather()
	if err != nil {
		return nil, fmt.Errorf("gather metrics: %w", err)
	}
	var wanted [][]byte
	for _, family := range families {
		if !slices.Contains(names, family.GetName()) {
			continue
		}
		raw, err := proto.Marshal(family)
		if err != nil {
			return nil, fmt.Errorf("encode the metric %s: %w", family.GetName(), err)
		}
		wanted = append(wanted, raw)
	}
	return wanted, nil
}

func certificates(a *pki.Authority) []*admin.Certificate {
	var out []*admin.Certificate
	for _, c := range a.Certificates() {
		out = append(out, &admin.Certificate{
			Kind:      c.Kind,
			NotBefore: timestamppb.New(c.NotBefore),
			NotAfter:  timestamppb.New(c.NotAfter),
			Serial:    c.SerialNumber.String(),
			Imported:  c.Kind != "member" && a.Imported(),
		})
	}
	return out
}
