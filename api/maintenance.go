// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/state"
)

const maintenanceService = "etcdserverpb.Maintenance"

func (s *Server) maintenance() *grpc.ServiceDesc {
	return &grpc.ServiceDesc{
		ServiceName: maintenanceService,
		Methods: []grpc.MethodDesc{
			unary(s, maintenanceService, "Status", s.status),
			unary(s, maintenanceService, "Alarm", logged(s, s.alarm)),
			unary(s, maintenanceService, "Defragment", logged(s, adminOnly(s, s.defragment))),
			unary(s, maintenanceService, "Hash", adminOnly(s, s.hash)),
			unary(s, maintenanceService, "HashKV", adminOnly(s, s.hashKV)),
			unary(s, maintenanceService, "MoveLeader", logged(s, adminOnly(s, s.moveLeader))),
			unary(s, maintenanceService, "Downgrade", logged(s, adminOnly(s, s.downgrade))),
		},
		Streams: []grpc.StreamDesc{s.stream(maintenanceService, "Snapshot", false, true, s.loggedStream(s.adminOnlyStream(s.snapshot)))},
	}
}

// status reads only this member's state, so that it answers without a quorum,
// and before the replay.
func (s *Server) status(ctx context.Context, c call, _ *pb.StatusRequest) (any, error) {
	id, err := s.identifyLocally(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	if err := s.config.Machine.Rules().CheckAuthenticated(auth.Caller(id)); err != nil {
		return nil, err
	}
	raft := s.config.Node.Status()
	total, inUse := s.config.Machine.Store().Size()
	reply := &pb.StatusResponse{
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
		reply.Errors = append(reply.Errors, "etcdserver: no leader")
	}
	if raft.Replaying {
		reply.Errors = append(reply.Errors, replayingText)
	}
	for _, a := range s.alarms() {
		reply.Errors = append(reply.Errors, a.String())
	}
	return reply, nil
}

// alarms returns the cluster's alarms, and NOSPACE for each member whose full disk
// makes this one refuse writes. Those are not replicated, and end when there is
// space again.
func (s *Server) alarms() []*pb.AlarmMember {
	var alarms []*pb.AlarmMember
	for _, a := range s.config.Machine.Alarms() {
		alarms = append(alarms, &pb.AlarmMember{MemberID: a.Member, Alarm: a.Type})
	}
	var short []uint64
	if s.config.DiskHasSpace != nil && !s.config.DiskHasSpace() {
		short = append(short, s.config.MemberID)
	}
	if s.config.ShortMembers != nil {
		short = append(short, s.config.ShortMembers()...)
	}
	for _, id := range short {
		full := &pb.AlarmMember{MemberID: id, Alarm: pb.AlarmType_NOSPACE}
		if !slices.ContainsFunc(alarms, func(a *pb.AlarmMember) bool { return proto.Equal(a, full) }) {
			alarms = append(alarms, full)
		}
	}
	return alarms
}

// alarm lists alarms of all members, as etcd does, or raises or disarms one. A
// raised alarm stays until it is disarmed.
func (s *Server) alarm(ctx context.Context, c call, r *pb.AlarmRequest) (any, error) {
	if r.Action == pb.AlarmRequest_GET {
		if _, err := s.requireUser(ctx, c.caller); err != nil {
			return nil, err
		}
		return s.listAlarms(ctx, c, r.Alarm)
	}
	id, err := s.identifyAdmin(ctx, c.caller)
	if err != nil {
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

func (s *Server) listAlarms(ctx context.Context, c call, kind pb.AlarmType) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	reply := &pb.AlarmResponse{Header: s.encode.Header(s.revision())}
	for _, a := range s.alarms() {
		if kind == pb.AlarmType_NONE || kind == a.Alarm {
			reply.Alarms = append(reply.Alarms, a)
		}
	}
	return reply, nil
}

// defragment does nothing: the store frees space by itself. It succeeds,
// because scripts call it.
func (s *Server) defragment(context.Context, call, *pb.DefragmentRequest) (any, error) {
	return &pb.DefragmentResponse{}, nil
}

func (s *Server) hashKV(ctx context.Context, _ call, r *pb.HashKVRequest) (any, error) {
	if err := s.awaitReplay(ctx); err != nil {
		return nil, err
	}
	h, err := s.config.Machine.Store().HashKV(r.Revision)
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
func (s *Server) hash(ctx context.Context, _ call, _ *pb.HashRequest) (any, error) {
	if err := s.awaitReplay(ctx); err != nil {
		return nil, err
	}
	start := time.Now()
	h, err := s.config.Machine.Store().HashKV(0)
	if err != nil {
		return nil, err
	}
	s.metrics.hashes.Observe(time.Since(start).Seconds())
	return &pb.HashResponse{Header: s.encode.Header(h.Revision), Hash: h.Hash}, nil
}

// downgrade returns the errors that etcd returns when it refuses. cleat has no
// version to downgrade to.
func (s *Server) downgrade(_ context.Context, _ call, r *pb.DowngradeRequest) (any, error) {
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

// Snapshot is a file that is sent to a client.
type Snapshot interface {
	Size() int64
	io.ReaderAt
	io.Closer
}

// snapshotChunkBytes is the size of one message's part of a snapshot, as in
// etcd.
const snapshotChunkBytes = 32 << 10

// snapshot sends this member's state in etcd's file format, followed by its
// SHA-256, with which client tools verify it.
func (s *Server) snapshot(stream *rpcStream) (err error) {
	if err := stream.receive(&pb.SnapshotRequest{}); err != nil {
		return err
	}
	if s.config.Snapshot == nil {
		return status.Error(codes.Unimplemented, "cleat: this member makes no snapshots")
	}
	began := time.Now()
	saved, err := s.config.Snapshot(stream.ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, saved.Close()) }()
	made := time.Now()
	hash := sha256.New()
	chunk := make([]byte, snapshotChunkBytes)
	for offset, size := int64(0), saved.Size(); offset < size; {
		n := int(min(size-offset, snapshotChunkBytes))
		if _, err := saved.ReadAt(chunk[:n], offset); err != nil {
			return err
		}
		hash.Write(chunk[:n])
		offset += int64(n)
		if err := stream.send(&pb.SnapshotResponse{RemainingBytes: uint64(size - offset), Blob: chunk[:n], Version: storageVersion}); err != nil {
			return err
		}
	}
	if err := stream.send(&pb.SnapshotResponse{Blob: hash.Sum(nil), Version: storageVersion}); err != nil {
		return err
	}
	s.metrics.snapshots.Observe(time.Since(began).Seconds())
	s.log.Info("snapshot sent", "bytes", saved.Size(),
		"making", made.Sub(began).Round(time.Millisecond), "sending", time.Since(made).Round(time.Millisecond))
	return nil
}
