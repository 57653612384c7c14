// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// Errors of requests that only the state machine can detect.
var (
	// ErrKeyNotFound: ignore_value or ignore_lease for a missing key.
	ErrKeyNotFound = errors.New("state: key not found")
	// ErrLeaseProvided, ErrValueProvided: ignore_lease or ignore_value together
	// with what it ignores. The api package refuses such requests earlier.
	ErrLeaseProvided = errors.New("state: lease is provided")
	ErrValueProvided = errors.New("state: value is provided")
	// ErrConflict: a condition of a ledger commit does not hold.
	ErrConflict = errors.New("state: condition does not hold")
	// ErrFormed: the state already belongs to another cluster.
	ErrFormed = errors.New("state: already formed")
)

// resultErrors contains the error for each code of a result. Followers receive
// results from the leader, so codes must never change.
var resultErrors = []error{
	nil,
	ErrCommand,
	kv.ErrCompacted,
	kv.ErrFuture,
	lease.ErrNotFound,
	lease.ErrExists,
	ErrKeyNotFound,
	ErrLeaseProvided,
	ErrValueProvided,
	ErrConflict,
	ErrFormed,
	lease.ErrTTLTooLarge,
	ErrMemberExists,
	ErrMemberName,
	ErrPeerURL,
	ErrMemberNotFound,
	ErrMemberRemoved,
	ErrFormat,
	ErrCorrupt,
	ErrTooManyLearners,
	ErrNoSpace,
	ErrFollowing,
	ErrNotFollowing,
	ErrNotEmpty,
	ErrReadLimit,
	ErrEntryFull,
	ErrNoResponse,
	errCorruptValue,
	ErrRevocationsChanged,
	ErrFenced,

	40: auth.ErrRootUserNotExist,
	auth.ErrRootRoleNotExist,
	auth.ErrUserExists,
	auth.ErrUserEmpty,
	auth.ErrUserNotFound,
	auth.ErrRoleExists,
	auth.ErrRoleNotFound,
	auth.ErrRoleEmpty,
	auth.ErrPermissionNotGiven,
	auth.ErrFailed,
	auth.ErrNoPassword,
	auth.ErrDenied,
	auth.ErrRoleNotGranted,
	auth.ErrPermissionNotGranted,
	auth.ErrNotEnabled,
	auth.ErrOldRevision,
	auth.ErrManagement,
}

// ChangedNothing reports whether err is the error of a command that was applied without
// effect.
func ChangedNothing(err error) bool { return isResult(err) && !errors.Is(err, ErrNoResponse) }

// isResult reports whether an error has a result code.
func isResult(err error) bool {
	return err != nil && slices.ContainsFunc(resultErrors, func(result error) bool { return errors.Is(err, result) })
}

// Reply is the result of a successful command.
type Reply struct {
	Revision int64  // the revision after the command
	Payload  []byte // the response message in wire form, without its header (field 1)
}

// appendReply encodes a successful result: code 0, revision, payload.
func appendReply(b []byte, r Reply) []byte {
	b = append(b, 0)
	b = binary.AppendUvarint(b, uint64(r.Revision))
	return append(b, r.Payload...)
}

func errorResult(err error) []byte {
	for code, sentinel := range resultErrors {
		if sentinel != nil && errors.Is(err, sentinel) {
			return append([]byte{byte(code)}, err.Error()...)
		}
	}
	panic(fmt.Sprintf("state: no result code for: %v", err))
}

// noResponseResult is shared, because it is the usual result on other members.
var noResponseResult = slices.Clip(errorResult(ErrNoResponse))

// ParseResult decodes a result of [Machine.Apply]. The error is the request's:
// kv.ErrCompacted, kv.ErrFuture, lease.ErrNotFound, lease.ErrExists, one of
// package auth, or one of this package. The reply shares the result's memory.
func ParseResult(result []byte) (Reply, error) {
	if len(result) == 0 || int(result[0]) >= len(resultErrors) || (result[0] != 0 && resultErrors[result[0]] == nil) {
		return Reply{}, fmt.Errorf("state: malformed result of %d bytes", len(result))
	}
	if err := resultErrors[result[0]]; err != nil {
		return Reply{}, err
	}
	revision, n := binary.Uvarint(result[1:])
	if n <= 0 {
		return Reply{}, fmt.Errorf("state: result without a revision")
	}
	return Reply{Revision: int64(revision), Payload: result[1+n:]}, nil
}
