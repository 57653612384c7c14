// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/systemd"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/pki"
)

func TestAskOneOf_PassesOverMachinesOutsideTheCluster(t *testing.T) {
	responses := map[string]codes.Code{"admits": codes.OK, "refuses": codes.PermissionDenied, "full": codes.FailedPrecondition, "down": codes.Unavailable}
	for addresses, want := range map[string]codes.Code{
		"outside down admits":    codes.OK,
		"outside refuses admits": codes.PermissionDenied,
		"outside down":           codes.Unavailable,
		"full down":              codes.FailedPrecondition,
		"down outside":           codes.Unavailable,
		"outside outside":        codes.FailedPrecondition,
	} {
		err := askOneOf(strings.Fields(addresses), func(address string) error {
			if address == "outside" {
				return outsiderError{pki.ErrTokenDigest}
			}
			return status.Error(responses[address], address)
		})
		if status.Code(err) != want {
			t.Errorf("%s: %v, want %v", addresses, err, want)
		}
	}
}

// systemd must restart the member: the attempt may have left a join that only a start finishes.
func TestRepeatJoin_ExitsOnADiskError(t *testing.T) {
	j := &Joiner{settings: live.New(settings.Default()), progress: new(systemd.StartProgress)}
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EROFS, syscall.EUCLEAN, syscall.EBADMSG} {
		err := j.repeatJoin(t.Context(), nil, func(context.Context) error {
			return &os.PathError{Op: "sync", Path: "joining", Err: errno}
		})
		if !errors.Is(err, errno) || errors.Is(err, settings.ErrConfig) {
			t.Errorf("it exited with %v, want %q and no ErrConfig", err, errno)
		}
	}
}

func TestAskOneOf_ReportsTheCauseAtEachAddress(t *testing.T) {
	err := askOneOf([]string{"denied", "down"}, func(address string) error { return status.Error(codes.Unavailable, address) })
	if s := status.Convert(err); s.Code() != codes.Unavailable || s.Message() != "denied; down" {
		t.Errorf("got %v, want both causes", err)
	}
}

// Without systemd, only the log tells why a machine does not join.
func TestRepeatJoin_LogsEachNewCauseOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		j := &Joiner{progress: new(systemd.StartProgress), log: slog.New(slog.NewTextHandler(&log, nil))}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		next := status.Error(codes.Unavailable, "connection refused")
		_ = j.repeatJoin(ctx, nil, func(context.Context) (err error) { // it returns ctx's error
			err, next = next, LoginError(&os.PathError{Op: "mkdir", Path: "agent.new", Err: syscall.EACCES})
			return err
		})
		for _, cause := range []string{"connection refused", "mkdir agent.new: permission denied"} {
			if n := strings.Count(log.String(), cause); n != 1 {
				t.Errorf("%q is logged %d times:\n%s", cause, n, &log)
			}
		}
	})
}

// After a power loss all agents log in at once, and the CA limits their rate.
func TestLoginError_RateLimitIsRetried(t *testing.T) {
	if err := LoginError(&client.Refused{Code: http.StatusTooManyRequests}); !rpcerror.Unserved(err) {
		t.Errorf("%v is final", err)
	}
}

// cleatctl chooses its advice by the reason that cleatd relays.
func TestErrors_KeepTheirReasons(t *testing.T) {
	_, malformed := ParseToken("hello")
	for want, err := range map[reason.Reason]error{
		reason.TokenMalformed:       malformed,
		reason.TokenOfOtherCluster:  outsiderError{pki.ErrTokenDigest},
		reason.LoginTokenMalformed:  LoginError(client.ErrToken),
		reason.ServerOfOtherCluster: LoginError(client.ErrCluster),
		reason.ConnectionRefused:    LoginError(reason.Wrap(reason.ConnectionRefused, syscall.ECONNREFUSED)),
	} {
		if got := reason.Attached(status.Convert(err).Err()); got != want {
			t.Errorf("%v has the reason %q, want %q", err, got, want)
		}
	}
}
