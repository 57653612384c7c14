// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestLoopbackNotices_AreAboutNamesOnly(t *testing.T) {
	lookup := func(ctx context.Context, host string) ([]string, error) {
		switch host {
		case "real":
			return []string{"10.0.0.1"}, nil
		case "silent":
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return []string{"fd00::1", "127.0.1.1"}, nil
	}
	for host, want := range map[string]int{
		"store1": 2, "real": 0, "silent": 0, "": 0, "127.0.1.1": 0, "[::1]": 0, "LocalHost.": 0, "db.localhost": 0, "localhost.localdomain": 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			got := LoopbackNotices(t.Context(), &settings.Config{AdvertiseClient: host}, host, lookup)
			if len(got) != want || want > 0 && !strings.Contains(got[1].What, "store1 (setting advertise-client) resolves to the loopback address 127.0.1.1") {
				t.Errorf("%q: %v, want %d", host, got, want)
			}
		})
	}
}
