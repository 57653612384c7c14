// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// Follower implements admin.FollowServer. All fields but DescribeAccess are required.
type Follower struct {
	admin.UnimplementedFollowServer

	Machine   *state.Machine
	Authority *pki.Authority
	// Propose replicates a command and returns its result.
	Propose func(ctx context.Context, command []byte) (result []byte, err error)
	// Dir is where a snapshot is stored while it is loaded.
	Dir  string
	Disk FollowerDisk
	// DescribeAccess fills in the fields of an inventory that depend on the member's settings.
	DescribeAccess func(*admin.FollowInventory)
}

// FollowerDisk decides which changes of the source fit. Its errors are meant for the follower.
type FollowerDisk interface {
	// AdmitReplay admits a command. The caller calls done after the proposal.
	AdmitReplay(ctx context.Context, command []byte) (done func(), err error)
	// AdmitSnapshot admits so many more bytes of a snapshot's file.
	AdmitSnapshot(bytes int) error
	// AdmitGap admits changes of so many bytes ahead of their commands.
	AdmitGap(ctx context.Context, bytes int) error
	// Room returns the value of [admin.FollowState.Room].
	Room() int64
}

// Register adds the service to the gRPC server of the Unix socket.
func (f *Follower) Register(r grpc.ServiceRegistrar) { admin.RegisterFollowServer(r, f) }

// State returns how far this cluster has got.
func (f *Follower) State(_ context.Context, r *admin.FollowStateRequest) (*admin.FollowState, error) {
	diverged, err := f.Machine.SourceDiverged()
	if err != nil {
		return nil, err
	}
	successor, err := f.Machine.SourceSuccessor()
	if err != nil {
		return nil, err
	}
	grace, err := f.Machine.LeaseGrace()
	if err != nil {
		return nil, err
	}
	store := f.Machine.Store()
	reached := &admin.FollowState{
		Source: f.Machine.Source(), Successor: successor, Loading: f.Machine.Loading(), Diverged: diverged,
		Revision: store.Revision(), Compacted: store.Compacted(), Room: f.Disk.Room(),
	}
	if lag, known := f.Machine.FollowLag(time.Now()); known {
		reached.Lag = durationpb.New(lag)
	}
	if reached.Source == 0 && grace.Left > 0 {
		reached.LeaseGrace = durationpb.New(grace.Left)
	}
	if r.GetInventory() {
		reached.Inventory = f.inventory()
	}
	return reached, nil
}

// Replay repeats changes of the source: first leases, which the keys name.
func (f *Follower) Replay(ctx context.Context, r *admin.ReplayRequest) (*admin.FollowState, error) {
	if err := f.copyRevocations(ctx, r.Revocations); err != nil {
		return nil, err
	}
	var leases []lease.Lease
	for _, l := range r.Leases {
		copied := lease.Lease{ID: l.Id, TTL: l.Ttl, Remaining: l.Remaining}
		if f.Machine.Format() >= state.AccessFormat {
			copied.Owner = string(l.Owner)
		}
		leases = append(leases, copied)
	}
	var commands [][]byte
	if len(leases)+len(r.RemovedLeases) > 0 {
		commands = append(commands, state.ReplayLeasesCommand(leases, r.RemovedLeases))
	}
	if len(r.Events) > 0 {
		command, err := backup.ReplayEventsCommand(r.After, r.Events)
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		commands = append(commands, command)
	}
	if r.Compacted > 0 {
		commands = append(commands, state.CompactReplayCommand(r.Compacted))
	}
	switch source := f.Machine.Source(); {
	case source == 0:
	case r.Diverged:
		commands = append(commands, state.DivergedCommand(source))
	case r.Successor != 0:
		commands = append(commands, state.SuccessorCommand(source, r.Successor))
	case r.Lag != nil:
		commands = append(commands, state.CaughtUpCommand(source, time.Now().Add(-r.Lag.AsDuration())))
	}
	for _, command := range commands {
		if err := f.propose(ctx, command); err != nil {
			return nil, err
		}
	}
	return f.State(ctx, nil)
}

// ReplayParts is Replay for a request that arrives in parts. Nothing changes before
// the last one.
func (f *Follower) ReplayParts(stream grpc.ClientStreamingServer[admin.ReplayPart, admin.FollowState]) error {
	var encoded []byte
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		encoded = append(encoded, part.Data...)
	}
	r := new(admin.ReplayRequest)
	if err := proto.Unmarshal(encoded, r); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	reached, err := f.Replay(stream.Context(), r)
	if err != nil {
		return err
	}
	return stream.SendAndClose(reached)
}

// Load takes a snapshot of the source.
func (f *Follower) Load(stream grpc.ClientStreamingServer[admin.LoadRequest, admin.FollowState]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	ctx := stream.Context()
	if err := f.propose(ctx, state.FollowCommand(first.Source)); err != nil { // early: it may be refused
		return err
	}
	if err := f.propose(ctx, state.AwaitSourceCommand(false)); err != nil {
		return err
	}
	snapshot, err := f.receive(stream, first.Data)
	if err != nil {
		return err
	}
	defer snapshot.Close() // it was only read
	err = f.replaySnapshot(ctx, snapshot.Reader)
	if errors.Is(err, backup.ErrOtherHistory) {
		if err := f.propose(ctx, state.DivergedCommand(first.Source)); err != nil {
			return err
		}
		return status.Errorf(codes.FailedPrecondition, "%v: if the source has lost changes, this cluster may have the last copy; "+
			"save a snapshot of it, then follow again with an empty cluster", err)
	}
	if err != nil {
		return err
	}
	reached, err := f.State(ctx, nil)
	if err != nil {
		return err
	}
	return stream.SendAndClose(reached)
}

func (f *Follower) replaySnapshot(ctx context.Context, snapshot *file.Reader) error {
	found, err := backup.Check(snapshot, 0)
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if f.Machine.Format() < state.AccessFormat { // the follower loads another snapshot when the format has risen
		found.LeaveOutLimits()
	}
	if f.Machine.WouldRevertRules(found.Auth) {
		return status.Error(codes.Aborted, "the snapshot has older users and roles than this cluster: "+
			"it comes from a member of the source that lags or is empty")
	}
	if _, caughtUpOnce := f.Machine.FollowLag(time.Now()); caughtUpOnce { // an interrupted first load may have stopped before an old bump
		if err := backup.CheckBump(snapshot, found, f.Machine.Store()); err != nil {
			return err
		}
	}
	var revocations [][]byte
	err = backup.WalkLedger(snapshot, func(item state.LedgerItem) error {
		if pki.RestorableWithoutCA(item.Bucket) {
			revocations = append(revocations, bytes.Clone(item.Value))
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := f.copyRevocations(ctx, revocations); err != nil { // before the keys that they protect
		return err
	}
	if err := f.admitGap(ctx, snapshot, found); err != nil {
		return err
	}
	return backup.Replay(snapshot, found, f.Machine.Store(), func(command []byte) error { return f.propose(ctx, command) })
}

// admitGap refuses a load that would pause halfway, where the cluster serves no
// clients. It is better off with its older state.
func (f *Follower) admitGap(ctx context.Context, snapshot *file.Reader, found backup.Contents) error {
	if f.Machine.Loading() { // it serves none anyway
		return nil
	}
	bytes, err := backup.GapBytes(snapshot, found, f.Machine.Store())
	if err != nil || bytes == 0 {
		return err
	}
	return f.Disk.AdmitGap(ctx, bytes)
}

// copyRevocations adds the source's revocations of outside certificates, which both clusters
// may trust. It never removes one, because a revocation is final.
func (f *Follower) copyRevocations(ctx context.Context, records [][]byte) error {
	if len(records) == 0 {
		return nil
	}
	return f.Authority.CopyRevokedOutside(ctx, records, fmt.Sprintf("cluster %x", f.Machine.Source()))
}

// receive writes a snapshot to a file, which is unlinked when it returns.
func (f *Follower) receive(stream grpc.ClientStreamingServer[admin.LoadRequest, admin.FollowState], data []byte) (_ *file.Snapshot, err error) {
	to, err := os.CreateTemp(f.Dir, "source-*.tmp")
	if err != nil {
		return nil, err
	}
	defer func() { // errors.Join would put gRPC's code into the message of a refusal
		err = cmp.Or(err, os.Remove(to.Name()))
	}()
	w := bufio.NewWriterSize(to, 1<<20)
	for err == nil {
		if err = f.Disk.AdmitSnapshot(len(data)); err != nil {
			break
		}
		if _, err = w.Write(data); err == nil {
			var r *admin.LoadRequest
			r, err = stream.Recv()
			data = r.GetData()
		}
	}
	if !errors.Is(err, io.EOF) {
		_ = to.Close() // err is the reason
		return nil, err
	}
	if err := errors.Join(w.Flush(), to.Close()); err != nil {
		return nil, err
	}
	snapshot, err := file.Open(to.Name(), false)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, fmt.Sprintf("the source's snapshot: %v", err))
	}
	return snapshot, nil
}

// followErrors are the failures of commands that can be explained to the user.
var followErrors = []struct {
	cause error
	code  codes.Code
	text  string
}{
	{state.ErrFollowing, codes.FailedPrecondition, "this cluster follows another one already"},
	{state.ErrNotFollowing, codes.FailedPrecondition, "this cluster follows no other one"},
	{state.ErrNotEmpty, codes.FailedPrecondition, "this cluster has keys, leases, users or roles: only an empty one can follow another"},
	{state.ErrFormat, codes.FailedPrecondition,
		"a member of this cluster runs an older version: upgrade all members first, and remove those that are lost"},
	{state.ErrConflict, codes.Aborted, "this cluster is at another revision"},
}

// propose replicates a command if the disks have space for it.
func (f *Follower) propose(ctx context.Context, command []byte) error {
	done, err := f.Disk.AdmitReplay(ctx, command)
	if err != nil {
		return err
	}
	defer done()
	result, err := f.Propose(ctx, command)
	if errors.Is(err, raft.ErrTooLarge) {
		return f.proposeInParts(ctx, command)
	}
	if err == nil {
		_, err = state.ParseResult(result)
	}
	return explainFollowError(err)
}

func explainFollowError(err error) error {
	for _, known := range followErrors {
		if errors.Is(err, known.cause) {
			return status.Error(known.code, known.text)
		}
	}
	return err
}

func (f *Follower) proposeInParts(ctx context.Context, command []byte) error {
	for _, part := range state.InParts(command) {
		if err := f.propose(ctx, part); err != nil {
			return err
		}
	}
	return nil
}
