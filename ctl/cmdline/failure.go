// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/internal/usertext"
)

// [PrintError] turns the error of a command into messages and an exit code.
//
// Each error becomes one line without control characters, followed by what to try next.
// Commands return errors, and only those that keep running print any. Package connect adds
// the reason of an outage, as an Unserved.

// Exit codes, the same for every command. Only lock, exec and maintain exit with that
// of the command they have run, and diff --exit-code with 2 after any error. Only render
// exits with ExitPermanent.
const (
	ExitOK        = 0
	ExitFailed    = 1
	ExitUsage     = 2
	ExitPermanent = 3
)

// PrintError prints each error with a hint on its own line and returns the exit
// code.
func PrintError(stderr io.Writer, err error) int {
	if err == nil {
		return ExitOK
	}
	all, unserved := err, Unserved{Changes: true}
	if errors.As(err, &unserved) {
		all = unserved.Err
	}
	denied, isDenied := errors.AsType[Denied](err)
	if isDenied {
		all = denied.Err
	}
	for _, each := range unjoin(all) {
		if isDenied && MayBeDenied(each) {
			each = Explained(each)
		}
		fmt.Fprintf(stderr, "cleatctl: %s\n", unserved.Message(each))
	}
	if isDenied {
		fmt.Fprintf(stderr, "cleatctl: %s\n", usertext.Line(denied.Advice))
	}
	if unserved.Outage != "" && !unserved.Reported {
		fmt.Fprintf(stderr, "cleatctl: %s\n", usertext.Line(unserved.Outage))
	}
	if ended := (ChildFailed{}); errors.As(err, &ended) {
		return ended.code()
	}
	if errors.As(err, new(Permanent)) {
		return ExitPermanent
	}
	if errors.As(err, new(Error)) || errors.As(err, new(Comparison)) {
		return ExitUsage
	}
	return ExitFailed
}

// WithoutGRPCCode removes gRPC's "rpc error: code = … desc = " from the text of an error.
func WithoutGRPCCode(text string) string {
	before, after, found := strings.Cut(text, "rpc error: code = ")
	if _, description, ok := strings.Cut(after, " desc = "); found && ok {
		return before + WithoutPackageNames(description)
	}
	return text
}

// WithoutPackageNames removes the package prefixes that sentinel errors have.
func WithoutPackageNames(text string) string {
	return strings.NewReplacer("pki: ", "", "raft: ", "", "client: ", "").Replace(text)
}

// MemberMessage returns what a member has said in an error. Wrapping this text, not the
// error, prevents a hint.
func MemberMessage(err error) string { return WithoutPackageNames(status.Convert(err).Message()) }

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
	{rpctypes.ErrCompacted, "older revisions were compacted; " +
		"cleatctl endpoint status -w fields shows the current revision"},
	{rpctypes.ErrFutureRev, "the revision does not exist yet; " +
		"cleatctl endpoint status -w fields shows the current revision"},
	{rpctypes.ErrLeaseNotFound, "it expired or was revoked; cleatctl lease list shows the active leases"},
	{rpctypes.ErrLeaseExist, "use another ID, or omit it"},
	{rpctypes.ErrLeaseTTLTooLarge, "the maximum TTL is 9000000000 seconds"},
	{rpctypes.ErrEmptyKey, "use a key that is not empty"},
	{rpctypes.ErrKeyNotFound, "--ignore-value and --ignore-lease need an existing key"},
	{rpctypes.ErrLeaseProvided, "omit --lease or --ignore-lease"},
	{rpctypes.ErrNoSpace, "cleatctl du shows whether a prefix has reached its quota; " +
		"if the whole store takes the space, delete keys and compact " +
		"(cleatctl del PREFIX --prefix --compact), which discards the history of all keys; " +
		"otherwise remove files outside the data directory, or enlarge the disk or quota; " +
		"reads and small deletes still work"},
	{rpctypes.ErrTooManyOps, "split the transaction, or raise max-txn-ops on all members"},
	{rpctypes.ErrRequestTooLarge, "send smaller requests, or raise max-request-bytes on all members"},
	{rpctypes.ErrDuplicateKey, "a transaction can put each key only once"},
	{rpctypes.ErrPermissionDenied, "an administrator shows the user's permissions with " +
		"cleatctl user get NAME --detail, and adds one with cleatctl role grant-permission"},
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
	{rpctypes.ErrInvalidAuthMgmt, "the user root and its role cannot be removed " +
		"while authentication is enabled, and a range must end after its key"},
	{rpctypes.ErrNoLeader, "a majority of the members must be up and connected; try again, or check cleatctl status"},
	{rpctypes.ErrMemberNotFound, "cleatctl member list shows the members and their IDs"},
	{rpctypes.ErrMemberBadURLs, "use a peer URL such as https://10.0.0.2:2380"},
	{rpctypes.ErrPeerURLExist, "another member uses it; cleatctl member list shows which"},
	{rpctypes.ErrMemberNotLearner, "it is already a voter"},
	{rpctypes.ErrMemberLearnerNotReady, "it has not caught up with the leader yet; " +
		"cleatctl endpoint status --cluster shows its progress"},
	{rpctypes.ErrTooManyLearners, "promote or remove a learner; cleatctl member list shows them"},
	{rpctypes.ErrMemberNotEnoughStarted, "the running members would have no quorum; " +
		"start the others, or remove one that is down"},
	{rpctypes.ErrUnhealthy, "too few members are connected to do this safely; " +
		"cleatctl endpoint health --cluster shows which are down"},
	{rpctypes.ErrNotLeader, "send the request to the leader; " +
		"cleatctl endpoint status --cluster shows which member leads"},
	{rpctypes.ErrBadLeaderTransferee, "only a running voter can become the leader; " +
		"cleatctl member list shows the members"},
	{rpctypes.ErrWrongDowngradeVersionFormat, "use the form 3.6"},
	{rpctypes.ErrInvalidDowngradeTargetVersion, "etcd can be downgraded by one minor version; " +
		"cleat needs no such command: " +
		"install an older version that supports the data format which cleatctl status shows"},
	{rpctypes.ErrNoInflightDowngrade, "no downgrade is in progress"},
	{rpctypes.ErrTimeout, "cleatctl status shows the state of the members"},
	{context.DeadlineExceeded, "the request timed out; " +
		"check that the member runs (cleatctl status, systemctl status cleatd), or raise --command-timeout"},
}

// explainedError needs no hint.
type explainedError struct{ error }

// Explained marks an error that says itself what to do, so that it gets no hint.
func Explained(err error) error { return explainedError{err} }

// IsExplained reports whether [Explained] has marked an error.
func IsExplained(err error) bool { return errors.As(err, new(explainedError)) }

func (e explainedError) Unwrap() error { return e.error }

// isTimeout reports whether the outcome of a request is unknown.
func isTimeout(err error) bool {
	known := EtcdError(err)
	return errors.Is(known, rpctypes.ErrTimeout) || errors.Is(known, rpctypes.ErrTimeoutDueToLeaderFail) ||
		errors.Is(err, context.DeadlineExceeded) || rpcerror.Code(err) == codes.DeadlineExceeded
}

// EtcdError converts a member's error as etcd's client does, which the admin API's
// clients do not.
func EtcdError(err error) error {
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
		if errors.Is(EtcdError(err), known.err) {
			return known.next
		}
	}
	switch rpcerror.Code(err) {
	case codes.DeadlineExceeded:
		return hint(context.DeadlineExceeded)
	case codes.ResourceExhausted:
		if reason.Is(err, reason.ReadTooLarge) {
			return "cleatctl get has --limit and --stream for that"
		}
		return messageSizeHint(err) // other limits name their own remedy
	case codes.Internal:
		if isInvalidUTF8(err) {
			return "save the file in UTF-8, or let the terminal use it"
		}
	case codes.Unimplemented:
		return "the member does not support this request: it may be an older version, or not a cleat member"
	case codes.Unavailable:
		if IsWaiting(err) { // it has named the next step
			return ""
		}
		if serverHasResponded(err) {
			return hint(rpctypes.ErrTimeout)
		}
		return "check the address and that the member runs; " +
			"a cleat member also requires --cacert, --cert and --key over the network"
	}
	return ""
}

// IsWaiting reports whether an error comes from a machine that serves no data, and says why.
func IsWaiting(err error) bool {
	return reason.Is(err, reason.NoCluster) || reason.Is(err, reason.MemberCorrupt)
}

// messageSizeHint returns what to try if gRPC has refused a message for its size, or nothing.
func messageSizeHint(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, "send message larger than max"):
		return "send smaller requests, or raise --max-request-bytes here and max-request-bytes on all members"
	case strings.Contains(text, "larger than max"): // gRPC does not say which side has received it
		return "send smaller requests, or raise max-request-bytes on all members; " +
			"for a response, raise --max-recv-bytes"
	}
	return ""
}

// isInvalidUTF8 reports whether protobuf has refused a string of a message. gRPC passes on
// only the text of that error.
func isInvalidUTF8(err error) bool { return strings.Contains(err.Error(), "invalid UTF-8") }

// serverHasResponded reports whether an error with the code Unavailable comes from a member, an
// agent or etcd, and not from a failure to connect.
func serverHasResponded(err error) bool {
	// etcd's errors have no reason, and this prefix is a part of its protocol.
	isEtcdError := strings.Contains(err.Error(), "etcdserver: ")
	return isEtcdError || reason.Is(err, reason.NotServing) || reason.Is(err, reason.AgentNeedsLogin)
}

// Unserved is the failure of a command whose requests were not served.
type Unserved struct {
	Err      error
	Outage   string // the reason with the next step; empty: unknown
	Reported bool   // the user has been told the reason
	Changes  bool   // the command may have changed something
}

func (e Unserved) Error() string { return e.Err.Error() }

func (e Unserved) Unwrap() error { return e.Err }

// Message returns one of the command's errors as a line with its hint.
func (e Unserved) Message(err error) string {
	text := WithoutGRPCCode(err.Error())
	if next := e.hint(err); next != "" {
		text += ": " + next
	}
	return usertext.Line(strings.TrimSpace(text)) // a script with CRLF line endings adds \r to its last argument
}

// hint returns what to try after one of the command's errors. The reason of an outage
// replaces the guesses.
func (e Unserved) hint(err error) string {
	if IsExplained(err) {
		return ""
	}
	var parts []string
	if e.Changes && isTimeout(err) {
		parts = append(parts, "the change may or may not have been made, so check before you repeat it")
	}
	if next := hint(err); next != "" && (e.Outage == "" || !IsUnserved(err)) {
		parts = append(parts, next)
	}
	return strings.Join(parts, "; ")
}

// IsUnserved reports whether an outage can be the cause of an error.
func IsUnserved(err error) bool {
	return slices.ContainsFunc(unjoin(err), func(err error) bool {
		code := ErrorCode(err)
		return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, context.DeadlineExceeded)
	})
}

// ErrorCode returns the gRPC code of an error, also of one that etcd's client has translated.
func ErrorCode(err error) codes.Code {
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return known.Code()
	}
	return rpcerror.Code(err)
}

// ChildFailed makes the program exit with the exit code of the command that it
// ran.
type ChildFailed struct {
	Command string
	State   interface { // such as an *os.ProcessState
		fmt.Stringer
		ExitCode() int
	}
}

func (e ChildFailed) Error() string { return fmt.Sprintf("%s: %s", e.Command, e.State) }

// code is 255 for a command that was killed by a signal, as in etcdctl.
func (e ChildFailed) code() int { return e.State.ExitCode() & 0xff }

// Permanent is a failure after which a service manager must not start the command again,
// because the next one would not know the reason, and would do harm.
type Permanent struct{ Err error }

func (e Permanent) Error() string { return e.Err.Error() }

func (e Permanent) Unwrap() error { return e.Err }

// Comparison is a failure of diff --exit-code. It has another exit code than a
// difference, as in diff(1).
type Comparison struct{ Err error }

func (e Comparison) Error() string { return e.Err.Error() }

func (e Comparison) Unwrap() error { return e.Err }
