// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/internal/usertext"
)

// Exit codes, the same for every command. Only lock and exec exit with that of the
// command they have run, and diff --exit-code with 2 after any error.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
)

// usageError is an invalid command line. No request was sent.
type usageError struct{ text string }

func (e usageError) Error() string { return e.text }

func usageErrorf(format string, args ...any) error {
	return usageError{fmt.Sprintf(format, args...)}
}

// printError prints each error with a hint on its own line and returns the exit
// code.
func printError(stderr io.Writer, err error) int {
	if err == nil {
		return exitOK
	}
	all, unserved := err, unservedError{changes: true}
	if errors.As(err, &unserved) {
		all = unserved.err
	}
	for _, each := range unjoin(all) {
		fmt.Fprintf(stderr, "cleatctl: %s\n", unserved.message(each))
	}
	if unserved.outage != "" && !unserved.reported {
		fmt.Fprintf(stderr, "cleatctl: %s\n", usertext.Line(unserved.outage))
	}
	if ended := (commandFailed{}); errors.As(err, &ended) {
		return ended.code()
	}
	if errors.As(err, new(usageError)) || errors.As(err, new(comparisonError)) {
		return exitUsage
	}
	return exitFailed
}

func withoutGRPCCode(text string) string {
	before, after, found := strings.Cut(text, "rpc error: code = ")
	if _, description, ok := strings.Cut(after, " desc = "); found && ok {
		return before + withoutPackageNames(description)
	}
	return text
}

// withoutPackageNames removes the package prefixes that sentinel errors have.
func withoutPackageNames(text string) string {
	return strings.NewReplacer("pki: ", "", "raft: ", "", "client: ", "").Replace(text)
}

func memberMessage(err error) string { return withoutPackageNames(status.Convert(err).Message()) }

// unjoin returns the errors that errors.Join combined, at any depth.
func unjoin(err error) []error {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var all []error
	for _, each := range joined.Unwrap() {
		all = append(all, unjoin(each)...)
	}
	return all
}

// hints say what to try next, by the error of a member.
var hints = []struct {
	err  error
	next string
}{
	{rpctypes.ErrCompacted, "older revisions were compacted; cleatctl endpoint status -w fields shows the current revision"},
	{rpctypes.ErrFutureRev, "the revision does not exist yet; cleatctl endpoint status -w fields shows the current revision"},
	{rpctypes.ErrLeaseNotFound, "it expired or was revoked; cleatctl lease list shows the active leases"},
	{rpctypes.ErrLeaseExist, "use another ID, or omit it"},
	{rpctypes.ErrLeaseTTLTooLarge, "the maximum TTL is 9000000000 seconds"},
	{rpctypes.ErrEmptyKey, "use a key that is not empty"},
	{rpctypes.ErrKeyNotFound, "--ignore-value and --ignore-lease need an existing key"},
	{rpctypes.ErrLeaseProvided, "omit --lease or --ignore-lease"},
	{rpctypes.ErrNoSpace, "if the store takes the space, delete keys and compact (cleatctl del PREFIX --prefix --compact); " +
		"otherwise remove files outside the data directory, or enlarge the disk or quota; reads and small deletes still work"},
	{rpctypes.ErrTooManyOps, "split the transaction, or raise max-txn-ops on all members"},
	{rpctypes.ErrRequestTooLarge, "send smaller requests, or raise max-request-bytes on all members"},
	{rpctypes.ErrDuplicateKey, "a transaction can put each key only once"},
	{rpctypes.ErrPermissionDenied, "ask an administrator to grant this user the key or range"},
	{rpctypes.ErrUserEmpty, "authentication is enabled: add --user NAME"},
	{rpctypes.ErrAuthFailed, "check --user and --password"},
	{rpctypes.ErrRootUserNotExist, "add it first: cleatctl user add root"},
	{rpctypes.ErrUserNotFound, "cleatctl user list shows the users"},
	{rpctypes.ErrUserAlreadyExist, "cleatctl user get shows it, cleatctl user passwd changes its password"},
	{rpctypes.ErrRoleNotFound, "cleatctl role list shows the roles"},
	{rpctypes.ErrRoleAlreadyExist, "cleatctl role get shows it"},
	{rpctypes.ErrRoleNotGranted, "cleatctl user get shows the user's roles"},
	{rpctypes.ErrPermissionNotGranted, "cleatctl role get shows the ranges as they were granted"},
	{rpctypes.ErrAuthNotEnabled, "omit --user, or enable authentication with cleatctl auth enable"},
	{rpctypes.ErrInvalidAuthMgmt, "the user root and its role cannot be removed while authentication is enabled, and a range must end after its key"},
	{rpctypes.ErrNoLeader, "a majority of the members must be up and connected; try again, or check cleatctl status"},
	{rpctypes.ErrMemberNotFound, "cleatctl member list shows the members and their IDs"},
	{rpctypes.ErrMemberBadURLs, "use a peer URL such as https://10.0.0.2:2380"},
	{rpctypes.ErrPeerURLExist, "another member uses it; cleatctl member list shows which"},
	{rpctypes.ErrMemberNotLearner, "it is already a voter"},
	{rpctypes.ErrMemberLearnerNotReady, "it has not caught up with the leader yet; cleatctl endpoint status --cluster shows its progress"},
	{rpctypes.ErrTooManyLearners, "upgrade all members to lift the limit, or promote or remove a learner; cleatctl member list shows them"},
	{rpctypes.ErrMemberNotEnoughStarted, "the running members would have no quorum; start the others, or remove one that is down"},
	{rpctypes.ErrUnhealthy, "too few members are connected to do this safely; cleatctl endpoint health --cluster shows which are down"},
	{rpctypes.ErrNotLeader, "send the request to the leader; cleatctl endpoint status --cluster shows which member leads"},
	{rpctypes.ErrBadLeaderTransferee, "only a running voter can become the leader; cleatctl member list shows the members"},
	{rpctypes.ErrWrongDowngradeVersionFormat, "use the form 3.6"},
	{rpctypes.ErrInvalidDowngradeTargetVersion, "etcd can be downgraded by one minor version; cleat cannot be downgraded"},
	{rpctypes.ErrNoInflightDowngrade, "no downgrade is in progress"},
	{rpctypes.ErrTimeout, "cleatctl status shows the state of the members"},
	{context.DeadlineExceeded, "the request timed out; check that the member runs (cleatctl status, systemctl status cleatd), or raise --command-timeout"},
}

// explainedError needs no hint.
type explainedError struct{ error }

// explained marks an error that says itself what to do, so that it gets no hint.
func explained(err error) error { return explainedError{err} }

func (e explainedError) Unwrap() error { return e.error }

// message returns one of the command's errors as a line with its hint.
func (e unservedError) message(err error) string {
	text := withoutGRPCCode(err.Error())
	if next := e.hint(err); next != "" {
		text += ": " + next
	}
	return usertext.Line(strings.TrimSpace(text)) // a script with CRLF line endings adds \r to its last argument
}

// hint returns what to try after one of the command's errors. The reason of an outage
// replaces the guesses.
func (e unservedError) hint(err error) string {
	if errors.As(err, new(explainedError)) {
		return ""
	}
	var parts []string
	if e.changes && isTimeout(err) {
		parts = append(parts, "the change may or may not have been made, so check before you repeat it")
	}
	if next := hint(err); next != "" && (e.outage == "" || !isUnserved(err)) {
		parts = append(parts, next)
	}
	return strings.Join(parts, "; ")
}

// isTimeout reports whether the outcome of a request is unknown.
func isTimeout(err error) bool {
	known := etcdError(err)
	return errors.Is(known, rpctypes.ErrTimeout) || errors.Is(known, rpctypes.ErrTimeoutDueToLeaderFail) ||
		errors.Is(err, context.DeadlineExceeded) || rpcerror.Code(err) == codes.DeadlineExceeded
}

// etcdError converts a member's error as etcd's client does, which the admin API's
// clients do not.
func etcdError(err error) error {
	var sent interface {
		error
		GRPCStatus() *status.Status
	}
	if errors.As(err, &sent) {
		return rpctypes.Error(sent)
	}
	return err
}

// hint returns what to try next, or nothing.
func hint(err error) string {
	for _, known := range hints {
		if errors.Is(etcdError(err), known.err) {
			return known.next
		}
	}
	switch rpcerror.Code(err) {
	case codes.DeadlineExceeded:
		return hint(context.DeadlineExceeded)
	case codes.ResourceExhausted:
		switch text := err.Error(); { // other limits name their own remedy
		case strings.Contains(text, "send message larger than max"):
			return "send smaller requests, or raise --max-request-bytes here and max-request-bytes on all members"
		case strings.Contains(text, "larger than max"): // gRPC does not say which side has received it
			return "send smaller requests, or raise max-request-bytes on all members; for a response, raise --max-recv-bytes"
		case strings.Contains(text, "or with RangeStream"):
			return "cleatctl get has --limit and --stream for that"
		}
	case codes.Internal:
		if strings.Contains(err.Error(), "invalid UTF-8") {
			return "save the file in UTF-8, or let the terminal use it"
		}
	case codes.Unimplemented:
		return "the member does not support this request: it may be an older version, or not a cleat member"
	case codes.Unavailable:
		if text := err.Error(); strings.Contains(text, "etcdserver: ") || strings.Contains(text, "desc = cleat: ") { // the member has responded
			return hint(rpctypes.ErrTimeout)
		}
		return "check the address and that the member runs; a cleat member also requires --cacert, --cert and --key over the network"
	}
	return ""
}
