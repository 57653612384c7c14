// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/watch"
)

// errLeaderLost cancels streams of clients that require a leader.
var errLeaderLost = errors.New("api: the cluster has had no leader for too long")

var (
	errReadLimit = status.Error(codes.ResourceExhausted, fmt.Sprintf(
		"cleat: a write may read at most %d MiB in its compares, ranges and previous values, and a key counts at least 256 bytes; nothing was changed: "+
			"read with Range or a read-only transaction, or split the request", state.MaxReadCost>>20))
	errNoResponse = status.Error(codes.Internal, fmt.Sprintf(
		"cleat: the write was executed, but its response was dropped because writes may read at most %d MiB: read the keys with Range", state.MaxReadCost>>20))
)

// clientErrors maps errors to what clients receive. The texts are etcd's, by
// which its clients recognize them. Clients retry reads after Unavailable, so
// it is used only if the request was not executed, or may not have been.
var clientErrors = []struct{ cause, status error }{
	{kv.ErrCompacted, rpctypes.ErrGRPCCompacted},
	{kv.ErrFuture, rpctypes.ErrGRPCFutureRev},
	{kv.ErrClosed, rpctypes.ErrGRPCStopped},
	{kv.ErrFailed, rpctypes.ErrGRPCStopped},
	{lease.ErrNotFound, rpctypes.ErrGRPCLeaseNotFound},
	{lease.ErrExists, rpctypes.ErrGRPCLeaseExist},
	{lease.ErrTTLTooLarge, rpctypes.ErrGRPCLeaseTTLTooLarge},
	{lease.ErrNotLeading, rpctypes.ErrGRPCLeaderChanged},
	{state.ErrKeyNotFound, rpctypes.ErrGRPCKeyNotFound},
	{state.ErrValueProvided, rpctypes.ErrGRPCValueProvided},
	{state.ErrLeaseProvided, rpctypes.ErrGRPCLeaseProvided},
	{state.ErrCorrupt, rpctypes.ErrGRPCCorrupt},
	{auth.ErrRootUserNotExist, rpctypes.ErrGRPCRootUserNotExist},
	{auth.ErrRootRoleNotExist, rpctypes.ErrGRPCRootRoleNotExist},
	{auth.ErrUserExists, rpctypes.ErrGRPCUserAlreadyExist},
	{auth.ErrUserEmpty, rpctypes.ErrGRPCUserEmpty},
	{auth.ErrUserNotFound, rpctypes.ErrGRPCUserNotFound},
	{auth.ErrRoleExists, rpctypes.ErrGRPCRoleAlreadyExist},
	{auth.ErrRoleNotFound, rpctypes.ErrGRPCRoleNotFound},
	{auth.ErrRoleEmpty, rpctypes.ErrGRPCRoleEmpty},
	{auth.ErrPermissionNotGiven, rpctypes.ErrGRPCPermissionNotGiven},
	{auth.ErrFailed, rpctypes.ErrGRPCAuthFailed},
	{auth.ErrNoPassword, status.Error(codes.Unknown, auth.ErrNoPassword.Error())},
	{auth.ErrDenied, rpctypes.ErrGRPCPermissionDenied},
	{auth.ErrRoleNotGranted, rpctypes.ErrGRPCRoleNotGranted},
	{auth.ErrPermissionNotGranted, rpctypes.ErrGRPCPermissionNotGranted},
	{auth.ErrNotEnabled, rpctypes.ErrGRPCAuthNotEnabled},
	{auth.ErrOldRevision, rpctypes.ErrGRPCAuthOldRevision},
	{auth.ErrInvalidToken, rpctypes.ErrGRPCInvalidAuthToken},
	{auth.ErrManagement, rpctypes.ErrGRPCInvalidAuthMgmt},
	{auth.ErrPasswordTooLong, status.Error(codes.Unknown, auth.ErrPasswordTooLong.Error())},
	{auth.ErrBusy, rpctypes.ErrGRPCRequestTooManyRequests},
	{auth.ErrVerifyOnly, status.Error(codes.Unknown, auth.ErrVerifyOnly.Error())},
	{state.ErrReadLimit, errReadLimit},
	{state.ErrEntryFull, rpctypes.ErrGRPCRequestTooManyRequests},
	{state.ErrNoResponse, errNoResponse},
	{state.ErrNoSpace, rpctypes.ErrGRPCNoSpace},
	{state.ErrFollowing, status.Error(codes.FailedPrecondition, "cleat: this cluster follows another one and accepts no changes until it takes over (cleatctl follow --take-over)")},
	{state.ErrFenced, errFenced},
	{watch.ErrStopped, rpctypes.ErrGRPCStopped},
	{raft.ErrNoLeader, rpctypes.ErrGRPCNoLeader},
	{raft.ErrUnknown, rpctypes.ErrGRPCTimeoutDueToLeaderFail},
	{raft.ErrTooLarge, rpctypes.ErrGRPCRequestTooLarge},
	{raft.ErrStopped, rpctypes.ErrGRPCStopped},
	{raft.ErrNotMember, rpctypes.ErrGRPCStopped}, // the leader has just removed this member
	{admission.ErrStopping, rpctypes.ErrGRPCStopped},
	{errLeaderLost, rpctypes.ErrGRPCNoLeader},
	{context.Canceled, rpctypes.ErrGRPCCanceled},
	{context.DeadlineExceeded, rpctypes.ErrGRPCDeadlineExceeded},
}

// clientError translates an error for a client. An unknown error is a bug or a
// broken disk, so it is logged.
func clientError(log *slog.Logger, rpc string, err error) error {
	if err == nil {
		return nil
	}
	translated, known := statusOf(err)
	if !known {
		log.Error("request failed with an unknown error", "rpc", rpc, "err", err)
	}
	return translated
}

// statusOf returns the client's error, and whether it is a known one.
func statusOf(err error) (translated error, known bool) {
	if withStatus := (interface{ GRPCStatus() *status.Status })(nil); errors.As(err, &withStatus) {
		return withStatus.GRPCStatus().Err(), true
	}
	switch { // the member keeps running, and the operator needs the details
	case errors.Is(err, kv.ErrUnreadable):
		first, _, _ := strings.Cut(err.Error(), "\n") // Pebble repeats itself
		return status.Error(codes.DataLoss, "cleat: "+first), true
	case errors.Is(err, raft.ErrSalvaging):
		return status.Errorf(codes.FailedPrecondition, "cleat: %v; it serves only snapshots and serializable reads (cleatctl get --consistency s); to save all that is readable, stop it and run cleatd salvage", err), true
	}
	for _, f := range clientErrors {
		if errors.Is(err, f.cause) {
			return f.status, true
		}
	}
	return status.Error(codes.Internal, err.Error()), false
}
