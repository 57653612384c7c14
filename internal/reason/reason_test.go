// SPDX-License-Identifier: Apache-2.0

package reason

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// received returns a gRPC error as another process gets it.
func received(t *testing.T, err error) error {
	t.Helper()
	encoded, err := proto.Marshal(status.Convert(err).Proto())
	if err != nil {
		t.Fatal(err)
	}
	decoded := new(spb.Status)
	if err := proto.Unmarshal(encoded, decoded); err != nil {
		t.Fatal(err)
	}
	return status.ErrorProto(decoded)
}

func TestIs_FindsTheReasonOnEveryPath(t *testing.T) {
	sentinel := New(TokenExpired, "reworded")
	sent := Status(codes.PermissionDenied, fmt.Errorf("%w at noon", sentinel))
	for name, err := range map[string]error{
		"a sentinel":                 sentinel,
		"a wrapped sentinel":         fmt.Errorf("join: %w", sentinel),
		"a status":                   received(t, sent),
		"a wrapped status":           fmt.Errorf("join: %w", received(t, sent)),
		"a joined status":            errors.Join(errors.New("other"), received(t, sent)),
		"a relayed status":           received(t, fmt.Errorf("join: %w", received(t, sent))),
		"a status with another code": received(t, Status(codes.Unavailable, received(t, sent))),
	} {
		if !Is(err, TokenExpired) || Is(err, TokenRevoked) || !BlamesToken(err) {
			t.Errorf("%s has the reason %q", name, Attached(err))
		}
	}
}

func TestStatus_KeepsTheCodeAndTheText(t *testing.T) {
	plain := status.Error(codes.NotFound, "no such thing")
	if got := Error(codes.NotFound, TokenUnknown, "no such thing"); got.Error() != plain.Error() {
		t.Errorf("got %v, want %v", got, plain)
	}
	if got := Status(codes.NotFound, errors.New("no such thing")); !errors.Is(got, plain) {
		t.Errorf("an error without a reason has the details %v", status.Convert(got).Details())
	}
}

func TestStatus_CanBeSentWithInvalidUTF8(t *testing.T) {
	err := received(t, Error(codes.Unavailable, NotServing, "a\xff\xfeb"))
	if got := status.Convert(err).Message(); got != "a\ufffd\ufffdb" || !Is(err, NotServing) {
		t.Errorf("message %q, reason %q", got, Attached(err))
	}
}

func TestIs_IgnoresTheMessage(t *testing.T) {
	const text = "pki: the token expired at noon"
	foreign := &errdetails.ErrorInfo{Domain: "proxy", Reason: string(TokenExpired)}
	ofProxy, err := status.New(codes.Unknown, text).WithDetails(foreign)
	if err != nil {
		t.Fatal(err)
	}
	for name, err := range map[string]error{
		"no error":                    nil,
		"no reason":                   status.Error(codes.Unknown, text),
		"another domain's reason":     ofProxy.Err(),
		"another reason":              Error(codes.Unknown, NotServing, text),
		"a reason of a newer version": Error(codes.Unknown, "NEW", text),
	} {
		if Is(err, TokenExpired) || BlamesToken(err) {
			t.Errorf("%s counts as an expired token", name)
		}
	}
}

func TestMessage_LeavesOutTheContext(t *testing.T) {
	for want, err := range map[string]error{
		"reworded":          New(MemberCorrupt, "reworded"),
		"reworded and sent": Error(codes.Unavailable, MemberCorrupt, "reworded and sent"),
	} {
		if got := Message(fmt.Errorf("get the status: %w", err)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestNameHolder_NamesTheMember(t *testing.T) {
	want := Holder{ID: "00000000000000ab", Name: "one"}
	if got, taken := NameHolder(received(t, NameTakenError(want, "reworded"))); got != want || !taken {
		t.Errorf("got %v, %v", got, taken)
	}
	for _, err := range []error{nil, errors.New("other"), Error(codes.Unknown, TokenUnknown, "other")} {
		if _, taken := NameHolder(err); taken {
			t.Errorf("%v names a member", err)
		}
	}
}

// Programs of different versions exchange these values.
func TestReasons_KeepTheirSpelling(t *testing.T) {
	for is, was := range map[Reason]string{
		domain:               "cleat",
		LinePrefix:           "reason=",
		holderIDKey:          "member",
		holderNameKey:        "name",
		TokenMalformed:       "TOKEN_MALFORMED",
		TokenOfOtherCluster:  "TOKEN_OF_OTHER_CLUSTER",
		TokenOfOtherKind:     "TOKEN_OF_OTHER_KIND",
		NoQuorum:             "NO_QUORUM",
		TokenUnknown:         "TOKEN_UNKNOWN",
		TokenExpired:         "TOKEN_EXPIRED",
		TokenUsedUp:          "TOKEN_USED_UP",
		TokenRevoked:         "TOKEN_REVOKED",
		TokenFromFuture:      "TOKEN_FROM_FUTURE",
		ClocksDiffer:         "CLOCKS_DIFFER",
		NameTaken:            "NAME_TAKEN",
		LoginTokenMalformed:  "LOGIN_TOKEN_MALFORMED",
		ServerOfOtherCluster: "SERVER_OF_OTHER_CLUSTER",
		NoCAListener:         "NO_CA_LISTENER",
		ConnectionRefused:    "CONNECTION_REFUSED",
		MemberCorrupt:        "MEMBER_CORRUPT",
		NotServing:           "NOT_SERVING",
		AgentNeedsLogin:      "AGENT_NEEDS_LOGIN",
		OutsideNamespace:     "OUTSIDE_NAMESPACE",
		ReadTooLarge:         "READ_TOO_LARGE",
		DiskFull:             "DISK_FULL",
	} {
		if string(is) != was {
			t.Errorf("%q was %q", is, was)
		}
	}
}
