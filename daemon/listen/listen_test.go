// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestApply_WaitsForAnAddressButNotForever(t *testing.T) {
	for _, address := range []string{"192.0.2.1:2379", "[fe80::1%late0]:2379"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			waited := false
			err := newSet(nil, slog.New(slog.DiscardHandler)).Apply(ctx, Addresses{Client: address}, func(string) { waited = true })
			if !waited || ctx.Err() != nil || err == nil || errors.Is(err, settings.ErrConfig) {
				t.Errorf("%s: waited: %v, context: %v, error: %v", address, waited, ctx.Err(), err)
			}
		})
	}
}
