// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestNotices_OfLoopbackAreAboutNamesOnly(t *testing.T) {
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
			got := Notices(t.Context(), &settings.Config{AdvertiseClient: host}, host, lookup)
			if len(got) != want || want > 0 && !strings.Contains(got[1].What, "store1 (setting advertise-client) resolves to the loopback address 127.0.1.1") {
				t.Errorf("%q: %v, want %d", host, got, want)
			}
		})
	}
}

// Other machines resolve the name by themselves, and reach a listener on all addresses.
func TestNotices_OfLoopbackSpareWildcardListeners(t *testing.T) {
	lookup := func(context.Context, string) ([]string, error) { return []string{"127.0.1.1"}, nil }
	for ca, want := range map[string]int{":2381": 0, "": 1} {
		c := &settings.Config{ListenClient: "0.0.0.0:2379", ListenPeer: "[::]:2380", ListenCA: ca}
		if got := Notices(t.Context(), c, "store1", lookup); len(got) != want {
			t.Errorf("listen-ca %q: %v, want %d", ca, got, want)
		}
	}
}

func TestNotices_SayWhenClientsAreSentElsewhere(t *testing.T) {
	lookup := func(_ context.Context, host string) ([]string, error) {
		if ips, isName := map[string][]string{"db": {"fd00::1", "10.0.0.1"}, "localhost": {"127.0.0.1"}, "unknown": nil}[host]; isName {
			return ips, nil
		}
		return []string{host}, nil
	}
	for _, tc := range []struct {
		advertise, forClients, client, peer string
		want                                int
	}{
		{"127.0.0.1", "", "192.168.0.1:2379", ":2380", 1}, // the one address that every machine has
		{"db", "", "192.168.0.1:2379", "", 1},
		{"db", "db", "192.168.0.1:2379", "", 0},            // the advice
		{"203.0.113.1", "", "10.0.0.1:2379", ":2380", 0},   // NAT
		{"203.0.113.1", "", "db:2379", "10.0.0.1:2380", 0}, // NAT
		{"10.0.0.1", "", "127.0.0.1:2379", "", 0},          // a proxy, or only local clients
		{"10.0.0.1", "", "localhost:2379", "", 0},
		{"10.0.0.1", "", "192.168.0.1:2379", "", 0},
		{"10.0.0.1", "", "192.168.0.1:2379", "192.168.0.1:2380", 0},
		{"10.0.0.1", "", ":2379", "", 0},
		{"10.0.0.1", "", "", ":2380", 0},
		{"db", "", "10.0.0.1:2379", "", 0},
		{"unknown", "", "10.0.0.1:2379", "", 0},
		{"", "", "10.0.0.1:2379", "", 0},
	} {
		c := &settings.Config{AdvertiseClient: tc.forClients, ListenClient: tc.client, ListenPeer: tc.peer}
		if got := Notices(t.Context(), c, tc.advertise, lookup); len(got) != tc.want {
			t.Errorf("%+v: %v", tc, got)
		}
	}
}
