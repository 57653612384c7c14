// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"math"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/state"
)

type maintenanceServer struct {
	*replica
	alarms      *alarmSources
	members     Members
	memberID    uint64
	newSnapshot func(context.Context) (Snapshot, error) // may be nil
	metrics     *metrics

	snapshotDenials denialLimiter
	snapshots       atomic.Int64 // the number of snapshots that are being sent
}

func (s *maintenanceServer) describe(d *description) {
	unary(d, "Status", s.status)
	unary(d, "Alarm", logged(d.log, s.alarm))
	unary(d, "Defragment", logged(d.log, adminOnly(s.defragment)))
	unary(d, "Hash", adminOnly(s.hash))
	unary(d, "HashKV", adminOnly(s.hashKV))
	unary(d, "MoveLeader", logged(d.log, adminOnly(s.moveLeader)))
	unary(d, "Downgrade", logged(d.log, adminOnly(s.downgrade)))
	d.stream("Snapshot", serverStream, s.snapshot)
}

// status reads only this member's state, so that it works without a quorum,
// and before the replay.
func (s *maintenanceServer) status(ctx context.Context, c call, _ *pb.StatusRequest) (any, error) {
	if err := c.requireUserLocally(ctx); err != nil {
		return nil, err
	}
	raft := s.node.Status()
	total, inUse := s.machine.Store().Size()
	response := &pb.StatusResponse{
		Header:           s.encode.Header(s.revision()),
		Version:          version.Version,
		StorageVersion:   storageVersion,
		DbSize:           total,
		DbSizeInUse:      inUse,
		DbSizeQuota:      s.limits.Load().QuotaBytes,
		Leader:           raft.Leader,
		RaftIndex:        raft.Commit,
		RaftTerm:         raft.Term,
		RaftAppliedIndex: raft.Applied,
		IsLearner:        raft.Learner,
		DowngradeInfo:    &pb.DowngradeInfo{},
	}
	if raft.Leader == 0 {
		response.Errors = append(response.Errors, "etcdserver: no leader")
	}
	for _, err := range []error{replayError(raft), s.withheld(false), fenceError(s.machine.Fence())} {
		if err != nil {
			response.Errors = append(response.Errors, status.Convert(err).Message())
		}
	}
	for _, a := range s.alarms.list() {
		response.Errors = append(response.Errors, a.String())
	}
	return response, nil
}

// alarm lists alarms of all members, as etcd does, or raises or disarms one. A
// raised alarm stays until it is disarmed.
func (s *maintenanceServer) alarm(ctx context.Context, c call, r *pb.AlarmRequest) (any, error) {
	if r.Action == pb.AlarmRequest_GET {
		if _, err := c.requireUser(ctx); err != nil {
			return nil, err
		}
		return s.listAlarms(ctx, c, r.Alarm)
	}
	id, err := c.commandAdmin(ctx)
	if err := cmp.Or(err, c.checkAdmin()); err != nil {
		return nil, err
	}
	on := r.Action == pb.AlarmRequest_ACTIVATE
	switch {
	case !on && r.Action != pb.AlarmRequest_DEACTIVATE:
		return nil, status.Errorf(codes.InvalidArgument, "cleat: alarms have no action %d", r.Action)
	case r.Alarm == pb.AlarmType_NONE:
		return &pb.AlarmResponse{Header: s.encode.Header(s.revision())}, nil
	case r.Alarm < 0 || r.Alarm > math.MaxUint8:
		return nil, status.Errorf(codes.InvalidArgument, "cleat: there is no alarm %d", r.Alarm)
	}
	return s.write(ctx, c, state.AlarmCommand(id, state.Alarm{Type: r.Alarm, Member: r.MemberID}, on))
}

func (s *maintenanceServer) listAlarms(ctx context.Context, c call, kind pb.AlarmType) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	response := &pb.AlarmResponse{Header: s.encode.Header(s.revision())}
	for _, a := range s.alarms.list() {
		if kind == pb.AlarmType_NONE || kind == a.Alarm {
			response.Alarms = append(response.Alarms, a)
		}
	}
	return response, nil
}

// defragment does nothing: the store frees space by itself. It succeeds,
// because scripts call it.
func (s *maintenanceServer) defragment(context.Context, call, *pb.DefragmentRequest) (any, error) {
	return &pb.DefragmentResponse{}, nil
}

func (s *maintenanceServer) hashKV(ctx context.Context, _ call, r *pb.HashKVRequest) (any, error) {
	if err := s.awaitReplay(ctx); err != nil {
		return nil, err
	}
	h, err := s.machine.Store().HashKV(r.Revision)
	if err != nil {
		return nil, err
	}
	return &pb.HashKVResponse{
		Header: s.encode.Header(h.Revision), Hash: h.Hash,
		CompactRevision: h.CompactRevision, HashRevision: h.HashRevision,
	}, nil
}

// hash serves tests that compare members. The members' files differ, so it
// hashes their keys.
func (s *maintenanceServer) hash(ctx context.Context, _ call, _ *pb.HashRequest) (any, error) {
	if err := s.awaitReplay(ctx); err != nil {
		return nil, err
	}
	start := time.Now()
	h, err := s.machine.Store().HashKV(0)
	if err != nil {
		return nil, err
	}
	s.metrics.hashes.Observe(time.Since(start).Seconds())
	return &pb.HashResponse{Header: s.encode.Header(h.Revision), Hash: h.Hash}, nil
}

// moveLeader is served by the leader only.
func (s *maintenanceServer) moveLeader(ctx context.Context, c call, r *pb.MoveLeaderRequest) (any, error) {
	leader := s.node.Status().Leader
	switch {
	case leader != s.memberID:
		return nil, rpctypes.ErrGRPCNotLeader
	case r.TargetID == leader:
		return &pb.MoveLeaderResponse{}, nil
	}
	if err := s.members.MoveLeader(s.deadlines.context(ctx, c.start), r.TargetID); err != nil {
		return nil, s.deadlines.waitError(ctx, err)
	}
	return &pb.MoveLeaderResponse{}, nil
}

// downgrade returns the errors that etcd returns when it refuses. The versions
// are etcd's, and a downgrade of cleat needs no request.
func (s *maintenanceServer) downgrade(_ context.Context, _ call, r *pb.DowngradeRequest) (any, error) {
	switch r.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		if !versionFormat.MatchString(r.Version) {
			return nil, rpctypes.ErrGRPCWrongDowngradeVersionFormat
		}
		return nil, rpctypes.ErrGRPCInvalidDowngradeTargetVersion
	case pb.DowngradeRequest_CANCEL:
		return &pb.DowngradeResponse{Header: s.encode.Header(s.revision()), Version: strings.TrimSuffix(ClusterVersion, ".0")}, nil
	}
	return nil, status.Error(codes.Unknown, "etcdserver: unknown method") // etcd's text
}

// versionFormat matches what etcd accepts as a version: two numbers, or a
// semantic version.
var versionFormat = regexp.MustCompile(`^\d+\.\d+(\.\d+(-[0-9A-Za-z.-]+)?(\+[0-9A-Za-z.-]+)?)?$`)
