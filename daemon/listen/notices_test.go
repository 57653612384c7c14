// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/daemon/settings"
)

// fakeNetwork is a machine with private and loopback addresses, and a proxy at 10.0.0.9.
func fakeNetwork(names map[string][]string) Network {
	return Network{
		Lookup: func(ctx context.Context, host string) ([]string, error) {
			if host == "silent" {
				<-ctx.Done()
			}
			return names[host], ctx.Err()
		},
		IsOwn:   func(ip netip.Addr) bool { return ip.IsPrivate() || ip.IsLoopback() },
		Refuses: func(_ context.Context, address string) bool { return hostOf(address) != "10.0.0.9" },
	}
}

func TestNotices_OfLoopbackAreAboutNamesOnly(t *testing.T) {
	loopback := []string{"fd00::1", "127.0.1.1"}
	n := fakeNetwork(map[string][]string{
		"real": {"10.0.0.1"}, "store1": loopback, "LocalHost.": loopback, "db.localhost": loopback, "localhost.localdomain": loopback,
	})
	for host, want := range map[string]int{
		"store1": 2, "real": 0, "silent": 0, "": 0, "127.0.1.1": 0, "[::1]": 0, "LocalHost.": 0, "db.localhost": 0, "localhost.localdomain": 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			got := PlannedLayout(&settings.Config{Advertise: host, AdvertiseClient: host}).Notices(t.Context(), n)
			if len(got) != want || want > 0 && !strings.Contains(got[1].What, "store1 (setting advertise-client) resolves to the loopback address 127.0.1.1") {
				t.Errorf("%q: %v, want %d", host, got, want)
			}
		})
	}
}

// Other machines resolve the name by themselves, and reach a listener on all addresses.
func TestNotices_OfLoopbackSpareWildcardListeners(t *testing.T) {
	n := fakeNetwork(map[string][]string{"store1": {"127.0.1.1"}})
	for ca, want := range map[string]int{":2381": 0, "": 1} {
		c := &settings.Config{Advertise: "store1", ListenClient: "0.0.0.0:2379", ListenPeer: "[::]:2380", ListenCA: ca}
		if got := PlannedLayout(c).Notices(t.Context(), n); len(got) != want {
			t.Errorf("listen-ca %q: %v, want %d", ca, got, want)
		}
	}
}

func TestNotices_SayWhenOthersAreSentWhereNothingListens(t *testing.T) {
	n := fakeNetwork(map[string][]string{"db": {"fd00::1", "10.0.0.1"}, "localhost": {"127.0.0.1"}})
	const a, b, public = "10.0.0.1", "192.168.0.1", "203.0.113.1"
	for name, tc := range map[string]struct{ advertise, forClients, client, peer, ca, want string }{
		"one network":                  {a, "", "", "", "", ""},
		"no advertised host":           {"", "", a + ":2379", b + ":2380", "", ""},
		"two networks":                 {a, "", b + ":2379", "", b + ":2381", ""},
		"all addresses":                {a, "", ":2379", "0.0.0.0:2380", "[::]:2381", ""},
		"a name and its address":       {"db", "", a + ":2379", "", "", ""},
		"an unknown name":              {"unknown", "", a + ":2379", "", "", ""},
		"NAT":                          {public, "", "db:2379", a + ":2380", ":2381", ""},
		"a load balancer":              {a, public + ":443", "", "", "", ""},
		"a local proxy":                {"10.0.0.9", "", "127.0.0.1:2379", "", "", ""},
		"a published port":             {a, "localhost:12379", ":2379", "", ":2381", ""},
		"clients on loopback":          {a, "", "localhost:2379", "", "", "advertise-client"},
		"clients elsewhere":            {"db", "", b + ":2379", "", "", "advertise-client"},
		"clients at another port":      {a, a + ":443", "", "", "", "advertise-client"},
		"only advertise-client is set": {a, b, "", "", "", "advertise-client listen-ca"},
		"members elsewhere":            {a, "", "", b + ":2380", "", "advertise"},
		"logins elsewhere":             {a, "", "", "", b + ":2381", "listen-ca"},
		"all listeners are elsewhere":  {a, "", b + ":2379", b + ":2380", b + ":2381", "advertise-client advertise listen-ca"},
	} {
		c := &settings.Config{Advertise: tc.advertise, AdvertiseClient: tc.forClients, ListenClient: tc.client, ListenPeer: tc.peer, ListenCA: tc.ca}
		var checks []string
		notices := PlannedLayout(c).Notices(t.Context(), n)
		for _, notice := range notices {
			checks = append(checks, notice.Check)
		}
		if strings.Join(checks, " ") != tc.want {
			t.Errorf("%s: %v, want %q", name, notices, tc.want)
		}
	}
}

func TestNotices_JudgeTheSocketsOfSystemd(t *testing.T) {
	for _, tc := range []struct {
		advertise, bound string
		want             int
	}{
		{"10.0.0.1", "[::]:2379", 0}, {"10.0.0.1", "0.0.0.0:2379", 0}, {"10.0.0.1", "10.0.0.1:2379", 0}, {"10.0.0.1", "/run/s", 0},
		{"10.0.0.1", "192.168.0.1:2379", 1}, {"fd00::1", "0.0.0.0:2379", 1},
	} {
		layout := Layout{to: Advertised{Host: tc.advertise}, bound: map[string][]string{Client: {tc.bound}}}
		got := layout.Notices(t.Context(), fakeNetwork(nil))
		if len(got) != tc.want || tc.want > 0 && !strings.Contains(got[0].Advice, "ListenStream=") {
			t.Errorf("%+v: %v", tc, got)
		}
	}
}

func TestForeignHost_IsConfirmedByAdvertiseClient(t *testing.T) {
	for hosts, want := range map[[2]string]bool{
		{"203.0.113.1", ""}: true, {"203.0.113.1", "203.0.113.1"}: false, {"10.0.0.1", ""}: false, {"unknown", ""}: false, {"", ""}: false,
	} {
		layout := PlannedLayout(&settings.Config{Advertise: hosts[0], AdvertiseClient: hosts[1]})
		if got := layout.ForeignHost(t.Context(), fakeNetwork(nil)); (got != nil) != want {
			t.Errorf("%q: %v", hosts, got)
		}
	}
}

func TestOpenMoved_FollowsAHostName(t *testing.T) {
	ls := newSet(func() Advertised { return Advertised{Host: "localhost"} }, slog.New(slog.DiscardHandler))
	defer ls.Close()
	at := Addresses{Client: "localhost:0", Peer: "localhost:0"}
	if err := ls.Apply(t.Context(), at, nil); err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(ls.Named(Client)[0].Addr().String())
	for _, step := range []struct {
		resolves []string
		notices  int // before the reload
		want     string
	}{
		{nil, 0, "127.0.0.1"},
		{[]string{"127.0.0.2", "127.0.0.1"}, 0, "127.0.0.1"},
		{[]string{"192.0.2.1"}, 1, "127.0.0.1"}, // this machine lacks it
		{[]string{"127.0.0.2"}, 1, "127.0.0.2"},
		{[]string{"127.0.0.2"}, 0, "127.0.0.2"},
	} {
		ls.system = fakeNetwork(map[string][]string{"localhost": step.resolves})
		notices := ls.Layout().Notices(t.Context(), ls.system)
		if len(notices) != step.notices || step.notices > 0 && !strings.Contains(fmt.Sprint(notices), "reload") {
			t.Errorf("%+v: %v", step, notices)
		}
		if err := ls.Apply(t.Context(), at, nil); err != nil {
			t.Fatal(err)
		}
		if got := ls.Named(Client)[0].Addr().String(); got != net.JoinHostPort(step.want, port) {
			t.Errorf("%+v: the listener is at %s", step, got)
		}
	}
}

// A hosts file may get Debian's entry for the host name, and a DNS filter responds with 0.0.0.0.
func TestOpenMoved_DoesNotFollowANameToLoopbackOrAllAddresses(t *testing.T) {
	ls := newSet(func() Advertised { return Advertised{} }, slog.New(slog.DiscardHandler))
	defer ls.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	at := Addresses{Client: "db:2379"}
	address := &net.TCPAddr{IP: net.ParseIP("10.0.0.1"), Port: l.Addr().(*net.TCPAddr).Port}
	ls.CommitMoves([]Move{{Name: Client, address: at.Client, Opened: []*Listener{ls.limited(Client, listenerAt{l.(*net.TCPListener), address})}}})
	for _, ip := range []string{"127.0.1.1", "0.0.0.0", "::"} {
		ls.system = fakeNetwork(map[string][]string{"db": {ip}})
		moves, err := ls.OpenMoved(at)
		AbortMoves(moves)
		if len(moves) > 0 || err != nil {
			t.Errorf("%s: %d listeners move, %v", ip, len(moves), err)
		}
	}
}

// listenerAt claims an address that this machine need not have.
type listenerAt struct {
	*net.TCPListener
	address net.Addr
}

func (l listenerAt) Addr() net.Addr { return l.address }

// A proxy forwards each test connection to the member, which logs it as a failed handshake.
func TestSystemNetwork_ConnectsOnlyUntilAnAddressAccepts(t *testing.T) {
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n, address := SystemNetwork(), proxy.Addr().String()
	if n.Refuses(t.Context(), address) {
		t.Error("the proxy was not found")
	}
	_ = proxy.Close()
	if n.Refuses(t.Context(), address) {
		t.Error("the address was tested again")
	}
	n = SystemNetwork()
	for range 2 {
		if !n.Refuses(t.Context(), address) {
			t.Error("the closed address does not refuse")
		}
	}
}

func TestAcceptsRemoteClients_UnlessAllIsOnLoopback(t *testing.T) {
	remote := [][2]string{{":0", ""}, {"127.0.0.1:0", "db.example"}, {"127.0.0.1:0", "10.0.0.1"}}
	for _, tc := range append([][2]string{{"127.0.0.1:0", ""}, {"127.0.0.1:0", "localhost"}}, remote...) {
		ls := newSet(func() Advertised { return Advertised{ClientHost: tc[1]} }, slog.New(slog.DiscardHandler))
		defer ls.Close()
		if err := ls.Apply(t.Context(), Addresses{Client: tc[0]}, nil); err != nil {
			t.Fatal(err)
		}
		if got := ls.AcceptsRemoteClients(); got != slices.Contains(remote, tc) {
			t.Errorf("%q: %v", tc, got)
		}
	}
}
