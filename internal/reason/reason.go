// SPDX-License-Identifier: Apache-2.0

// Package reason tells another process why a request has failed, so that no program has to read
// a message that was written for people.
//
// A reason is a constant that accompanies an error. The code that detects the failure attaches
// it, and the code that decides upon it asks [Is]:
//
//	member that admits          cleatd that joins         cleatctl join
//	New(TokenExpired, "…")
//	Status(code, err) ──gRPC──> returns the status ──gRPC──> Is(err, TokenExpired)
//
// In gRPC a reason is a google.rpc.ErrorInfo with the domain "cleat" among the details of the
// status. Wrapping with %w and returning a received status keep it; building a new error from the
// message loses it. Other protocols carry it in a field beside the message: the sender fills that
// with [Attached], and the receiver calls [Wrap].
//
// The invariant: a reason changes neither the code nor the message of an error, and rewording a
// message changes no decision. Errors that etcd also has get no reason, because they must stay
// identical to etcd's.
//
// Neighbours: within one process, use sentinels and errors.Is. Package rpcerror classifies the
// errors of gRPC itself.
package reason

import (
	"errors"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Reason names the cause of a failure. Programs of different versions exchange the values, so a
// value never changes its spelling or its meaning. A receiver may get one that it does not know.
type Reason string

// None is the reason of an error that has none.
const None Reason = ""

// Reasons why a join or a login fails.
const (
	// TokenMalformed means that a member cannot parse a token.
	TokenMalformed Reason = "TOKEN_MALFORMED"
	// TokenOfOtherCluster means that a token names the root certificate of another cluster.
	TokenOfOtherCluster Reason = "TOKEN_OF_OTHER_CLUSTER"
	// TokenOfOtherKind means that a login token was used to join, or a join token to log in.
	TokenOfOtherKind Reason = "TOKEN_OF_OTHER_KIND"
	// TokenUnknown means that the cluster has no record of a token.
	TokenUnknown Reason = "TOKEN_UNKNOWN"
	// TokenExpired means that the lifetime of a token is over.
	TokenExpired Reason = "TOKEN_EXPIRED"
	// TokenUsedUp means that a token has no uses left.
	TokenUsedUp Reason = "TOKEN_USED_UP"
	// TokenRevoked means that an administrator has revoked a token.
	TokenRevoked Reason = "TOKEN_REVOKED"
	// TokenFromFuture means that a token was created by a clock that was too far ahead.
	TokenFromFuture Reason = "TOKEN_FROM_FUTURE"
	// ClocksDiffer means that the clocks of two machines differ too much.
	ClocksDiffer Reason = "CLOCKS_DIFFER"
	// NameTaken means that a member has the name of the machine that joins. See [NameHolder].
	NameTaken Reason = "NAME_TAKEN"
	// NoQuorum means that a member with the cluster token has been found, but reaches no quorum.
	NoQuorum Reason = "NO_QUORUM"

	// LoginTokenMalformed means that the client cannot parse a token, and has sent nothing.
	LoginTokenMalformed Reason = "LOGIN_TOKEN_MALFORMED"
	// ServerOfOtherCluster means that the server is not a member of the client's cluster.
	ServerOfOtherCluster Reason = "SERVER_OF_OTHER_CLUSTER"
	// NoCAListener means that the server does not respond as the CA listener of a member does.
	NoCAListener Reason = "NO_CA_LISTENER"
	// ConnectionRefused means that nothing listens at the address of the CA listener.
	ConnectionRefused Reason = "CONNECTION_REFUSED"
)

// Reasons why a member or an agent refuses a request.
const (
	// MemberCorrupt means that the member waits for its repair. The message has the next step.
	MemberCorrupt Reason = "MEMBER_CORRUPT"
	// NoCluster means that the machine has no cluster yet. The message has the next step.
	NoCluster Reason = "NO_CLUSTER"
	// NotServing means that a member or an agent was reached, and has itself responded with
	// Unavailable. gRPC uses the same code if it cannot connect.
	NotServing Reason = "NOT_SERVING"
	// AgentNeedsLogin means that the agent has no connection to a member, and that its message
	// advises a new login.
	AgentNeedsLogin Reason = "AGENT_NEEDS_LOGIN"
	// OutsideNamespace means that a request concerns more than the namespace to which the agent
	// limits the caller.
	OutsideNamespace Reason = "OUTSIDE_NAMESPACE"
	// ReadTooLarge means that the member has no memory for the response, now or ever, and that
	// a read in pages or as a stream may succeed.
	ReadTooLarge Reason = "READ_TOO_LARGE"
	// SiteFull means that a cluster which follows another one has no space for its next changes.
	SiteFull Reason = "SITE_FULL"
)

// DiskFull means that "cleatd restore" has run out of disk space.
const DiskFull Reason = "DISK_FULL"

// LinePrefix begins the line by which "cleatd restore" passes a reason to cleatctl, among its lines
// of progress.
const LinePrefix = "reason="

// domain distinguishes cleat's reasons from those of other servers, such as a proxy.
const domain = "cleat"

// reasonedError is an error of this process with its reason.
type reasonedError struct {
	error
	reason Reason
}

func (e *reasonedError) Unwrap() error { return e.error }

// New returns a sentinel error that has a reason.
func New(r Reason, text string) error { return Wrap(r, errors.New(text)) }

// Wrap returns an error with the text of err and the reason r, which overrides a reason that err
// has. It returns err itself if that is nil or if r is None. A reason leaves the process only by
// [Status] or [Attached].
func Wrap(r Reason, err error) error {
	if r == None || err == nil {
		return err
	}
	return &reasonedError{err, r}
}

// Status returns a gRPC error with the text of err as its message, and with the reason of err if
// it has one.
func Status(code codes.Code, err error) error {
	r := Attached(err)
	if r == None {
		return status.Error(code, err.Error())
	}
	return withInfo(code, err.Error(), &errdetails.ErrorInfo{Domain: domain, Reason: string(r)})
}

// Error returns a gRPC error that has a reason.
func Error(code codes.Code, r Reason, message string) error { return Status(code, New(r, message)) }

func withInfo(code codes.Code, message string, info *errdetails.ErrorInfo) error {
	// gRPC sends a status with details as a protobuf message, whose strings must be valid UTF-8.
	// Otherwise it drops the details, or panics if it is served through net/http. Each invalid
	// byte becomes U+FFFD here, as it does in gRPC's encoding of a message without details.
	plain := status.New(code, string([]rune(message)))
	detailed, err := plain.WithDetails(info)
	if err != nil {
		return plain.Err() // the message matters more than the reason
	}
	return detailed.Err()
}

// Is reports whether err has the reason r.
func Is(err error, r Reason) bool { return Attached(err) == r }

// Attached returns the reason that accompanies err, or None.
func Attached(err error) Reason {
	if local, ok := errors.AsType[*reasonedError](err); ok {
		return local.reason
	}
	return Reason(infoOf(err).GetReason())
}

// infoOf returns cleat's detail of a gRPC error, or nil.
func infoOf(err error) *errdetails.ErrorInfo {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetDomain() == domain {
			return info
		}
	}
	return nil
}

// Message returns the message that came with the reason of err, without the context that callers
// have put before it.
func Message(err error) string {
	if local, ok := errors.AsType[*reasonedError](err); ok {
		return local.Error()
	}
	var received interface{ GRPCStatus() *status.Status }
	if errors.As(err, &received) {
		return received.GRPCStatus().Message()
	}
	return err.Error()
}

// tokenReasons are the reasons of a join that a new token remedies.
var tokenReasons = []Reason{
	TokenMalformed, TokenOfOtherCluster, TokenOfOtherKind, TokenUnknown,
	TokenExpired, TokenUsedUp, TokenRevoked, TokenFromFuture,
}

// BlamesToken reports whether a join was refused because of its token.
func BlamesToken(err error) bool { return slices.Contains(tokenReasons, Attached(err)) }

// Holder is the member that has the name which a joining machine wants.
type Holder struct {
	ID   string // 16 hexadecimal digits
	Name string
}

// The keys of a Holder in the metadata of the reason NameTaken.
const (
	holderIDKey   = "member"
	holderNameKey = "name"
)

// NameTakenError returns a gRPC error with the reason NameTaken.
func NameTakenError(h Holder, message string) error {
	return withInfo(codes.AlreadyExists, message, &errdetails.ErrorInfo{
		Domain:   domain,
		Reason:   string(NameTaken),
		Metadata: map[string]string{holderIDKey: h.ID, holderNameKey: h.Name},
	})
}

// NameHolder reports whether err has the reason NameTaken, and which member has the name.
func NameHolder(err error) (h Holder, taken bool) {
	info := infoOf(err)
	if Reason(info.GetReason()) != NameTaken {
		return Holder{}, false
	}
	return Holder{ID: info.GetMetadata()[holderIDKey], Name: info.GetMetadata()[holderNameKey]}, true
}
