// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/reason"
)

func TestErrors_APrintedLineEachWithAHint(t *testing.T) {
	for _, c := range []struct {
		err  error
		code int
		want string
	}{
		{nil, ExitOK, ""},
		{Errorf("give KEY"), ExitUsage, "cleatctl: give KEY\n"},
		{fmt.Errorf("revoke: %w", rpctypes.ErrLeaseNotFound), ExitFailed,
			"cleatctl: revoke: etcdserver: requested lease not found: it expired or was revoked; cleatctl lease list shows the active leases\n"},
		{errors.Join(errors.New("one"), errors.Join(nil, errors.New("two"))), ExitFailed, "cleatctl: one\ncleatctl: two\n"},
		{errors.New("open ca.crt\r: no such file"), ExitFailed, "cleatctl: open ca.crt\\r: no such file\n"},
		{errors.New("disk on fire"), ExitFailed, "cleatctl: disk on fire\n"},
		{status.Error(codes.Internal, "odd"), ExitFailed, "cleatctl: odd\n"},
	} {
		var stderr strings.Builder
		if code := PrintError(&stderr, c.err); code != c.code || stderr.String() != c.want {
			t.Errorf("%v: exit code %d, %q; want %d, %q", c.err, code, &stderr, c.code, c.want)
		}
	}
}

func TestErrors_CommonResponsesHaveAHint(t *testing.T) {
	for _, err := range []error{
		context.DeadlineExceeded, status.Error(codes.DeadlineExceeded, "x"), status.Error(codes.Unavailable, "x"),
		status.Error(codes.Unimplemented, "x"),
	} {
		if hint(err) == "" {
			t.Errorf("%v: no advice", err)
		}
	}
	for _, known := range hints {
		if got := hint(fmt.Errorf("put: %w", known.err)); got != known.next {
			t.Errorf("%v: got %q", known.err, got)
		}
	}
}

func TestErrors_HintNamesTheLimitThatWasReached(t *testing.T) {
	for text, want := range map[string]string{
		"trying to send message larger than max (9 vs. 2)":                                          "--max-request-bytes",
		"grpc: received message larger than max (9 vs. 2)":                                          "--max-recv-bytes",
		"cleat: too many connections, calls and watches for the agent's memory: raise memory-bytes": "",
	} {
		if got := hint(status.Error(codes.ResourceExhausted, text)); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

func TestPrintError_HasNoControlCharactersOrPasswords(t *testing.T) {
	var got strings.Builder
	PrintError(&got, errors.New("connect to http://me:secret@h: a\x1b[2J\nb"))
	if want := `cleatctl: connect to http://xxxxx@h: a\x1b[2J\nb` + "\n"; got.String() != want {
		t.Errorf("%q, want %q", got.String(), want)
	}
}

func TestErrors_HintFollowsTheReason(t *testing.T) {
	responded := hint(rpctypes.ErrTimeout)
	for _, c := range []struct {
		err  error
		want string
	}{
		{reason.Error(codes.ResourceExhausted, reason.ReadTooLarge, "x"), "cleatctl get has --limit and --stream for that"},
		{reason.Error(codes.Unavailable, reason.MemberCorrupt, "x"), ""},
		{reason.Error(codes.Unavailable, reason.NotServing, "x"), responded},
		{reason.Error(codes.Unavailable, reason.AgentNeedsLogin, "x"), responded},
	} {
		if got := hint(fmt.Errorf("get: %w", c.err)); got != c.want {
			t.Errorf("%v with reason %q: got %q, want %q", c.err, reason.Attached(c.err), got, c.want)
		}
	}
}
