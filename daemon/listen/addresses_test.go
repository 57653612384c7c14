// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestAdvertisedAddress_IsWhereTheListenerIsReached(t *testing.T) {
	const a, b, c, all, public = "127.0.0.2", "127.0.0.3", "127.0.0.4", "0.0.0.0", "db.example"
	for name, tc := range map[string]struct {
		advertise, forClients string
		listen, want          [3]string // the hosts of the client, the peer and the CA listener
	}{
		"one network":                 {a, "", [3]string{a, a, a}, [3]string{a, a, a}},
		"two networks":                {a, "", [3]string{b, a, b}, [3]string{b, a, b}},
		"the CA behind a proxy":       {a, "", [3]string{a, a, c}, [3]string{a, a, a}},
		"a name with split DNS":       {"localhost", "", [3]string{b, "localhost", b}, [3]string{"localhost", "localhost", "localhost"}},
		"NAT":                         {public, "", [3]string{b, a, b}, [3]string{public, public, public}},
		"all addresses":               {a, "", [3]string{all, a, all}, [3]string{a, a, a}},
		"a name and its address":      {"localhost", "", [3]string{"127.0.0.1", "localhost", "127.0.0.1"}, [3]string{"localhost", "localhost", "localhost"}},
		"clients behind NAT":          {a, public, [3]string{b, a, b}, [3]string{public, a, public}},
		"clients on all addresses":    {a, public, [3]string{all, a, all}, [3]string{public, a, public}},
		"the CA stays with the peers": {a, b, [3]string{b, a, a}, [3]string{b, a, a}},
	} {
		t.Run(name, func(t *testing.T) {
			config := &settings.Config{AdvertiseClient: tc.forClients, ListenClient: tc.listen[0] + ":0", ListenPeer: tc.listen[1] + ":0", ListenCA: tc.listen[2] + ":0"}
			ls := newSet(func() Advertised { return Advertised{Host: tc.advertise, ClientHost: tc.forClients} }, slog.New(slog.DiscardHandler))
			defer ls.Close()
			if err := ls.Apply(t.Context(), MemberAddresses(config, tc.advertise), nil); err != nil {
				t.Fatal(err)
			}
			for i, address := range []string{strings.TrimPrefix(ls.ClientURLs()[0], "https://"), ls.PeerAddress(), ls.LoginAddress()} {
				host, _, _ := net.SplitHostPort(address)
				if certified := config.CertificateHosts(tc.advertise); host != tc.want[i] || !slices.Contains(certified, host) {
					t.Errorf("listener %d is at %s, want %s; the certificate has %q", i, address, tc.want[i], certified)
				}
			}
		})
	}
}

// A test machine has only loopback addresses to listen at, so these listeners are elsewhere.
func TestClientURLs_FollowTheListenerOnlyToAnotherNetwork(t *testing.T) {
	for _, tc := range []struct{ advertise, peer, client, want string }{
		{"10.0.0.1", "10.0.0.1:2380", "192.168.0.1:2379", "192.168.0.1"},
		{"[fd00::1]", "[fd00::1]:2380", "[fd01::1]:2379", "fd01::1"},
		{"10.0.0.1", "10.0.0.1:2380", "127.0.0.1:2379", "10.0.0.1"}, // behind a local proxy
		{"10.0.0.1", "10.0.0.1:2380", "[::1]:2379", "10.0.0.1"},
		{"10.0.0.1", "10.0.0.1:2380", "localhost:2379", "10.0.0.1"},
		{"10.0.0.1", "", "192.168.0.1:2379", "10.0.0.1"}, // systemd has opened one of them
		{"10.0.0.1", "10.0.0.1:2380", "", "10.0.0.1"},
	} {
		ls := newSet(func() Advertised { return Advertised{Host: tc.advertise} }, slog.New(slog.DiscardHandler))
		defer ls.Close()
		if err := ls.Apply(t.Context(), Addresses{Client: "127.0.0.1:0"}, nil); err != nil {
			t.Fatal(err)
		}
		ls.addresses = map[string]string{Peer: tc.peer, Client: tc.client}
		if host, _, _ := net.SplitHostPort(strings.TrimPrefix(ls.ClientURLs()[0], "https://")); host != tc.want {
			t.Errorf("%+v: clients are sent to %s", tc, host)
		}
	}
}

func TestResolveAll_ExpandsNames(t *testing.T) {
	lookup := func(_ context.Context, host string) ([]string, error) {
		if host == "all" {
			return []string{"127.0.0.2", "::1"}, nil
		}
		return nil, errors.New("no such host")
	}
	got := ResolveAll(t.Context(), []string{"all:1", "unknown:2"}, lookup)
	if want := []string{"127.0.0.2:1", "[::1]:1", "unknown:2"}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestAddressInRoute_ParsesTheKernelsTable(t *testing.T) {
	for line, want := range map[string]string{
		"Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask": "",
		"eth0\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0":     "10.0.0.1",
		"eth1\t0002A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0":     "192.168.2.1",
		"lo\t0000007F\t00000000\t0001\t0\t0\t0\t000000FF\t0\t0\t0":       "",
		"": "",
	} {
		if got := addressInRoute(line); got != want {
			t.Errorf("%q is %q, want %q", line, got, want)
		}
	}
}
