// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"net/http"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/client"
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

func TestAskOneOf_ReportsTheCauseAtEachAddress(t *testing.T) {
	err := askOneOf([]string{"denied", "down"}, func(address string) error { return status.Error(codes.Unavailable, address) })
	if s := status.Convert(err); s.Code() != codes.Unavailable || s.Message() != "denied; down" {
		t.Errorf("got %v, want both causes", err)
	}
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
