// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestAskOneOf_PassesOverMachinesOutsideTheCluster(t *testing.T) {
	answers := map[string]codes.Code{"admits": codes.OK, "refuses": codes.PermissionDenied, "outside": codes.FailedPrecondition, "down": codes.Unavailable}
	for addresses, want := range map[string]codes.Code{
		"outside down admits":    codes.OK,
		"outside refuses admits": codes.PermissionDenied,
		"outside down":           codes.Unavailable,
		"down outside":           codes.Unavailable,
		"outside outside":        codes.FailedPrecondition,
	} {
		err := askOneOf(strings.Fields(addresses), func(address string) error { return status.Error(answers[address], address) })
		if status.Code(err) != want {
			t.Errorf("%s: %v, want %v", addresses, err, want)
		}
	}
}
