// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/raft"
)

// newAdminServer returns the server for the admin API, which also answers status
// requests of other members. The node and the certificates must be open.
func (d *Daemon) newAdminServer() *adminserver.Server {
	return adminserver.New(adminserver.Config{
		Authority: d.pki,
		Node:      d.node,
		LogEnd:    d.node.LogEnd,
		Store:     d.store,
		Listeners: d.listeners.Status,
		Disk:      d.diskStatus,
		Quota:     func() int64 { return max(d.config().QuotaBytes, 0) },
		Source:    d.machine.Source,
		Alarms:    d.alarms,
		Refused:   d.incarnations.recentlyRefused,
		BackupFailure: func() string {
			if why := d.backupFailure.Load(); why != nil {
				return *why
			}
			return ""
		},
		Metrics:    d.registry,
		Members:    d.memberStatuses,
		CAMembers:  caMembers{d}.IDs,
		Join:       d.join,
		LogInAgent: d.becomeAgent,
		Recover:    d.recoverRunning,
		Reload:     d.requestReload,
		DeleteKept: d.deleteKept,
		CompleteStatus: func(s *admin.StatusResponse) {
			s.Kept, s.OtherClusters, s.Superseded = d.keptData(), d.others.list(), d.superseded
			s.Incarnation, s.Backups = d.incarnations.id(), d.backupSchedule()
		},
		PeerAddress: d.listeners.PeerAddress, LoginAddress: d.listeners.LoginAddress,
		ClusterID: d.dir.ClusterID(), MemberID: d.dir.MemberID(),
		Name: d.config().Name, Version: d.version, DataDir: d.dir.Path(), Logger: d.log,
	})
}

func (d *Daemon) diskStatus() *admin.Space {
	usage, err := d.disk.measure()
	if err != nil {
		d.log.Warn("cannot read free disk space", "cause", err)
		return &admin.Space{}
	}
	return usage.status(d.disk.Enough(), d.node.LacksSpace())
}

// backupSchedule takes the time of the newest backup from its metric, so that the status
// and the alert agree.
func (d *Daemon) backupSchedule() *admin.BackupSchedule {
	c := d.config()
	if c.BackupTo == "" {
		return new(admin.BackupSchedule)
	}
	s := &admin.BackupSchedule{To: c.BackupTo, Every: durationpb.New(c.BackupEvery)}
	var last dto.Metric
	if m := d.backupMetrics.Load(); m != nil && m.last.Write(&last) == nil && last.GetGauge().GetValue() > 0 {
		s.Newest = &timestamppb.Timestamp{Seconds: int64(last.GetGauge().GetValue())}
	}
	return s
}

// alarms returns the raised alarms. Like etcd's API, it adds NOSPACE for each
// member whose full disk makes this one refuse writes.
func (d *Daemon) alarms() []*admin.Alarm {
	var raised []*admin.Alarm
	for _, a := range d.machine.Alarms() {
		raised = append(raised, &admin.Alarm{Type: a.Type.String(), Member: a.Member})
	}
	short := d.disks.blocking()
	if !d.disk.Enough() {
		short = append([]uint64{d.dir.MemberID()}, short...)
	}
	for _, id := range short {
		full := &admin.Alarm{Type: pb.AlarmType_NOSPACE.String(), Member: id}
		if !slices.ContainsFunc(raised, func(a *admin.Alarm) bool { return a.Type == full.Type && a.Member == id }) {
			raised = append(raised, full)
		}
	}
	return raised
}

// memberStatusTimeout bounds the status request to another member. A healthy
// member answers within milliseconds, and the caller waits for the slowest.
const memberStatusTimeout = 2 * time.Second

// memberStatuses asks all members for their status at once. It needs no leader.
// It takes at most half of the time until ctx ends, so that the caller can still
// use the result.
func (d *Daemon) memberStatuses(ctx context.Context, metrics []string) []*admin.MemberStatus {
	limit := memberStatusTimeout
	if end, bounded := ctx.Deadline(); bounded {
		limit = min(limit, time.Until(end)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	servers := d.node.Members()
	var all []*admin.MemberStatus
	var requests sync.WaitGroup
	for _, m := range d.knownMembers() {
		record, _ := d.machine.Member(m.ID) // zero if the member has just been removed
		s := &admin.MemberStatus{Id: m.ID, Name: m.Name, Learner: m.IsLearner, LearnerForGood: record.Learner}
		all = append(all, s)
		at, listed := cluster.FindMember(servers, m.ID)
		s.Address = at.Address
		switch {
		case m.ID == d.dir.MemberID():
		case !listed:
			s.Announced, s.Unreached = true, "it was added but has not joined yet"
		case d.peers == nil:
			s.Unreached = "this member has no peer listener"
		default:
			requests.Go(func() { d.fetchMemberStatus(ctx, at, metrics, s) })
		}
	}
	requests.Wait()
	slices.SortFunc(all, func(a, b *admin.MemberStatus) int { return cmp.Compare(a.Id, b.Id) })
	return all
}

// knownMembers returns the member list. Before the replay it adds the members
// that only the log knows, without names: the state may be older than their join.
func (d *Daemon) knownMembers() []*pb.Member {
	replaying := d.node.Status().Replaying
	members := memberService{d}.List()
	if !replaying {
		return members
	}
	for _, s := range d.node.Members() {
		if slices.ContainsFunc(members, func(m *pb.Member) bool { return m.ID == s.ID }) {
			continue
		}
		m := &pb.Member{ID: s.ID, IsLearner: s.Learner}
		if s.ID == d.dir.MemberID() {
			m.Name = d.config().Name
		}
		members = append(members, m)
	}
	return members
}

// fetchMemberStatus requests the status of one member. It estimates the
// difference of the clocks as NTP does: the other clock was read in the middle
// of the round trip.
func (d *Daemon) fetchMemberStatus(ctx context.Context, at raft.Member, metrics []string, s *admin.MemberStatus) {
	reply, sent := new(admin.StatusResponse), time.Now()
	err := d.peers.Invoke(ctx, at.ID, at.Address, admin.Peer_Status_FullMethodName, &admin.StatusRequest{Metrics: metrics}, reply)
	roundTrip := time.Since(sent)
	switch {
	case status.Code(err) == codes.Unimplemented:
		s.Unreached = "its version of cleat is too old to report a status"
	case err != nil && ctx.Err() != nil:
		s.Unreached = "no answer from " + at.Address + " within " + roundTrip.Round(100*time.Millisecond).String()
	case err != nil:
		causes := strings.Split(status.Convert(err).Message(), raft.ErrUnreachable.Error()+": ")
		if s.Unreached = causes[len(causes)-1]; strings.Count(s.Unreached, `"`) == 1 { // gRPC quotes the dialer's error
			s.Unreached = strings.TrimSuffix(s.Unreached, `"`)
		}
	default:
		s.Status, s.Name = reply, cmp.Or(s.Name, reply.Name)
		s.RoundTrip = durationpb.New(roundTrip)
		s.Ahead = durationpb.New(reply.Time.AsTime().Sub(sent.Add(roundTrip / 2)))
	}
}
