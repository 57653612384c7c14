// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
)

// Once a take-over has closed this cluster (see state.Fence), its data is no longer the newest. So
// it refuses the requests that promise current data: linearizable reads, watches, renewals, and the
// waits for locks and elections. It still serves the requests that only promise its local state:
// serializable reads and snapshots, hashes and its status. Logins and the administration of members
// work too.
//
// A linearizable read checks the fence after its read index, so a member that lags refuses it too.
// A renewal is checked by the leader's lease keeper. Streams are canceled when this member applies
// the command; a member that is cut off from its cluster sends nothing on them, as in any
// partition.
//
// The errors are FailedPrecondition. After Unavailable, etcd's client would open its watch again
// and again, and tell the application nothing.
var (
	errFenced = status.Error(codes.FailedPrecondition,
		"cleat: this cluster is fenced and accepts no changes, because another one takes over from it: "+
			"use that cluster; cleatctl status names it")
	errClosed = reason.Error(codes.FailedPrecondition, reason.HandedOver,
		"cleat: this cluster has handed over to another one, and serves only serializable reads (--consistency s): "+
			"use that cluster; cleatctl status names it")
)

// fenceError returns why the cluster accepts no changes, or nil.
func fenceError(f state.Fence) error {
	switch {
	case f.Closed:
		return errClosed
	case f.Raised():
		return errFenced
	}
	return nil
}

// checkOpen returns errClosed if this member knows that the cluster is closed, unless the call
// belongs to a take-over. Anybody may claim that, as anybody may ask for a serializable read.
func (r *replica) checkOpen(ctx context.Context) error {
	if r.machine.Fence().Closed && !isTakeOver(ctx) {
		return errClosed
	}
	return nil
}

func isTakeOver(ctx context.Context) bool {
	_, given := metadataValue(ctx, admin.TakeOverHeader)
	return given
}

// syncData is sync for a read of what a successor takes over.
func (r *replica) syncData(ctx context.Context, start time.Time) error {
	if err := r.sync(ctx, start); err != nil {
		return err
	}
	return r.checkOpen(ctx)
}

// needsOpenCluster reports whether a stream waits for changes, or renews leases.
func needsOpenCluster(ctx context.Context, method string) bool {
	return method == "Watch" && !isTakeOver(ctx) || method == "LeaseKeepAlive" || method == "Observe"
}

// watchFence cancels the streams that need an open cluster when it is closed.
func (s *streams) watchFence(ctx context.Context, machine *state.Machine) {
	for {
		changed := machine.MembersChanged()
		if machine.Fence().Closed {
			s.cancelWhere(errClosed, func(n streamNeeds) bool { return n.openCluster })
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

var fenceActions = map[admin.FenceRequest_Action]state.FenceAction{
	admin.FenceRequest_RAISE: state.RaiseFence,
	admin.FenceRequest_CLOSE: state.CloseFence,
	admin.FenceRequest_LIFT:  state.LiftFence,
}

func (s *sourceServer) fence(ctx context.Context, c call, r *admin.FenceRequest) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	id, err := c.requireAdmin(ctx)
	if err != nil {
		return nil, err
	}
	action, isKnown := fenceActions[r.Action]
	isForced := r.Action == admin.FenceRequest_FORCE_LIFT
	switch own := s.encode.Header(0).ClusterId; {
	case r.ClusterId != 0 && r.ClusterId != own:
		return nil, status.Errorf(codes.FailedPrecondition, "cleat: this is cluster %x, not %x", own, r.ClusterId)
	case s.machine.Format() < state.FenceFormat:
		return nil, status.Errorf(codes.Unimplemented, "cleat: a fence needs data format %d", state.FenceFormat)
	case r.Action == admin.FenceRequest_GET:
		return fenceResponse(s.machine.Fence()), nil
	case !isKnown && !isForced:
		return nil, status.Errorf(codes.InvalidArgument, "cleat: a fence has no action %d", r.Action)
	case r.Successor == 0 || r.Successor == own:
		return nil, status.Error(codes.InvalidArgument, "cleat: a fence needs the ID of another cluster that takes over")
	}
	command := state.FenceCommand(id, action, r.Successor, r.Index)
	if isForced {
		command = state.UnfenceCommand(id, r.Successor, state.ClockRevision(time.Now()))
	}
	reply, err := s.propose(ctx, c, command)
	if err != nil {
		return nil, err
	}
	fence, err := state.FenceOf(reply)
	return fenceResponse(fence), err
}

func fenceResponse(f state.Fence) *admin.FenceResponse {
	return &admin.FenceResponse{Successor: f.Successor, Index: f.Index, Closed: f.Closed}
}
