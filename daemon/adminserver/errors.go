// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"errors"
	"log/slog"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

var errNoPeerListener = errors.New("this member has no peer listener that others can reach: " +
	"set advertise (--advertise HOST) and restart it")

var errNoCAListener = errors.New("this member has no CA listener: " +
	"set advertise (--advertise HOST) or listen-ca, and restart it")

// statusCodes maps errors to gRPC codes. Unavailable means that nothing has
// happened, so that a client can safely retry.
var statusCodes = []struct {
	cause error
	code  codes.Code
}{
	{pki.ErrCertificateRequest, codes.InvalidArgument},
	{pki.ErrPublicKey, codes.InvalidArgument},
	{pki.ErrName, codes.InvalidArgument},
	{pki.ErrTTL, codes.InvalidArgument},
	{pki.ErrProfile, codes.InvalidArgument},
	{pki.ErrClusterKey, codes.FailedPrecondition},
	{pki.ErrLocked, codes.FailedPrecondition},
	{pki.ErrLastClusterKey, codes.FailedPrecondition},
	{pki.ErrClusterKeyRotation, codes.FailedPrecondition},
	{pki.ErrSealed, codes.FailedPrecondition},
	{pki.ErrImport, codes.InvalidArgument},
	{pki.ErrRotationStep, codes.InvalidArgument},
	{pki.ErrRotationInProgress, codes.FailedPrecondition},
	{pki.ErrRotation, codes.FailedPrecondition},
	{errUnknownRotationAct, codes.InvalidArgument},
	{pki.ErrTokenRequest, codes.InvalidArgument},
	{pki.ErrCertificateUnknown, codes.NotFound},
	{pki.ErrCertificateExpired, codes.FailedPrecondition},
	{pki.ErrRevocationReason, codes.InvalidArgument},
	{pki.ErrNoCRL, codes.Unavailable},
	{pki.ErrTokenFormat, codes.InvalidArgument},
	{pki.ErrTokenAmbiguous, codes.InvalidArgument},
	{pki.ErrTokenUnknown, codes.NotFound},
	{pki.ErrTokenKind, codes.PermissionDenied},
	{pki.ErrTokenExpired, codes.PermissionDenied},
	{pki.ErrTokenUsed, codes.PermissionDenied},
	{pki.ErrTokenRevoked, codes.PermissionDenied},
	{pki.ErrClusterToken, codes.PermissionDenied},
	{pki.ErrTokenDigest, codes.FailedPrecondition},
	{pki.ErrClock, codes.FailedPrecondition},
	{errNoPeerListener, codes.FailedPrecondition},
	{errNoCAListener, codes.FailedPrecondition},
	{state.ErrFenced, codes.FailedPrecondition},
	{raft.ErrNoLeader, codes.Unavailable},
	{raft.ErrStopped, codes.Unavailable},
	{raft.ErrWrongMember, codes.Unavailable}, // the leader has just removed this member
	{raft.ErrUnknown, codes.Unknown},
	{raft.ErrTooLarge, codes.ResourceExhausted},
	{context.Canceled, codes.Canceled},
	{context.DeadlineExceeded, codes.DeadlineExceeded},
}

// statusError converts an error for the client. It logs unknown errors, which
// are bugs or broken disks.
func statusError(log *slog.Logger, call string, err error) error {
	for _, f := range statusCodes {
		if errors.Is(err, f.cause) {
			return reason.Status(f.code, err)
		}
	}
	log.Error("request failed with an unexpected error", "rpc", call, "err", err)
	return status.Error(codes.Internal, err.Error())
}
