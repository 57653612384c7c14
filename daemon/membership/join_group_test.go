// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// zone has the addresses of names.
type zone map[string]string

// machineAt returns the search of a machine with one address, whose settings have no advertise.
func machineAt(own, hostname string, voters int, names zone) *Search {
	c := settings.Default()
	c.Voters = voters
	j := NewJoiner(nil, nil, settings.NewLive(c), new(listen.Set), 1, slog.New(slog.DiscardHandler))
	j.network = network{
		hostname: func() (string, error) { return hostname, nil },
		source: func(to string) string {
			if netip.MustParseAddr(to).IsLoopback() {
				return "127.0.0.1"
			}
			return own
		},
		resolve: func(_ context.Context, address string) (found []netip.AddrPort) {
			if literal, err := netip.ParseAddrPort(address); err == nil {
				return []netip.AddrPort{literal}
			}
			host, port, _ := net.SplitHostPort(address)
			for ip := range strings.FieldsSeq(names[host]) {
				found = append(found, netip.MustParseAddrPort(net.JoinHostPort(ip, port)))
			}
			return found
		},
	}
	return j.NewSearch(lifecycle.Facts{}, false, func(context.Context) error { return nil })
}

func TestGroup_HasOneFounderAtMost(t *testing.T) {
	const all = "10.0.0.10 10.0.0.9 10.0.0.11"
	hosts := map[string]string{"10.0.0.9": "db2", "10.0.0.10": "db1", "10.0.0.11": "db3"}
	for _, c := range []struct {
		name, join string
		voters     int
		names      zone
		founder    string // empty: none
	}{
		{"the lowest address of a name", "db", 3, zone{"db": all}, "10.0.0.9"},
		{"a name without voters", "db", 0, zone{"db": all}, ""},
		{"a name with too few addresses", "db", 5, zone{"db": all}, ""},
		{"both families count a machine once", "db", 3, zone{"db": "10.0.0.9 10.0.0.10 fd00::9 fd00::a"}, ""},
		{"the first name of a list", "db1 db2", 3, zone{"db1": "10.0.0.10", "db2": "10.0.0.9"}, "10.0.0.10"},
		{"the own name resolves to loopback", "db1.example.org db2", 0, zone{"db1.example.org": "127.0.1.1", "db2": "10.0.0.9"}, "10.0.0.10"},
		{"a name has loopback too", "db1 db2", 3, zone{"db1": "127.0.1.1 10.0.0.10", "db2": "10.0.0.9"}, "10.0.0.10"},
		{"localhost is nobody's", "localhost db2", 0, zone{"localhost": "127.0.0.1", "db2": "10.0.0.9"}, ""},
		{"a shared name in a list is nobody's", "db db2", 3, zone{"db": all, "db2": "10.0.0.9"}, ""},
		{"one machine has nobody to ask", "10.0.0.10", 3, nil, ""},
		{"one machine is the whole cluster", "db", 1, zone{"db": "10.0.0.11"}, "10.0.0.11"},
	} {
		var join, founders []string
		for host := range strings.FieldsSeq(c.join) {
			join = append(join, host+":2380")
		}
		for own, hostname := range hosts {
			s := machineAt(own, hostname, c.voters, c.names)
			g, err := s.findGroup(t.Context(), join)
			if err != nil || g.derivedHost != own {
				t.Fatalf("%s: %s derives %q, %v", c.name, own, g.derivedHost, err)
			}
			if s.whyNotFound(g, s.ownAddress(t.Context(), g), nil, nil) == nil {
				founders = append(founders, own)
			}
		}
		if !slices.Equal(founders, strings.Fields(c.founder)) {
			t.Errorf("%s: the founders are %v, want %q", c.name, founders, c.founder)
		}
	}
}

func TestGroup_KeepsARecordedAddressThatIsOnlyLate(t *testing.T) {
	const recorded = "10.0.0.3"
	debian := zone{"a": "10.0.0.1", "b": "10.0.0.2", "c": "127.0.1.1"}
	for _, c := range []struct {
		name, own string
		names     zone
		want      string // empty: it derives none
	}{
		{"the link is down", "", debian, ""},
		{"the DNS is down too", "", zone{"c": "127.0.1.1"}, ""},
		{"only another interface is up", "192.168.0.7", debian, recorded},
		{"join lists its new address", "10.0.0.4", zone{"a": "10.0.0.1", "c": "10.0.0.4"}, "10.0.0.4"},
	} {
		g, err := machineAt(c.own, "c", 3, c.names).findGroup(t.Context(), []string{"a:2380", "b:2380", "c:2380"})
		if (err != nil) != (c.want == "") || err == nil && g.hostInsteadOf(recorded) != c.want {
			t.Errorf("%s: it finds %+v, %v; want %q", c.name, g, err, c.want)
		}
	}
}

func TestIsAloneInJoin_DistrustsANameThatLacksVoters(t *testing.T) {
	for voters, want := range map[int]bool{0: true, 1: true, 3: false} {
		s := machineAt("10.0.0.9", "db1", voters, zone{"db": "10.0.0.9"})
		if got := s.IsAloneInJoin(t.Context(), []string{"db:2380"}); got != want {
			t.Errorf("with %d voters: %v", voters, got)
		}
	}
}

func TestGroup_NeedsAnAddressOfItsName(t *testing.T) {
	for _, voters := range []int{0, 3} {
		if g, err := machineAt("10.0.0.9", "db1", voters, nil).findGroup(t.Context(), []string{"db:2380"}); err == nil {
			t.Errorf("with %d voters it finds %+v", voters, g)
		}
	}
}

func TestAgree_NeedsTheSameAddressesAndNoFormerFounder(t *testing.T) {
	s := machineAt("10.0.0.3", "db3", 3, nil)
	with := func(addresses ...string) group { return group{addresses: addresses, isName: true} }
	request := func(g group) *admin.DiscoverRequest {
		return &admin.DiscoverRequest{Founder: g.founder(), Addresses: g.addresses}
	}
	round := func(g group, responses map[string]error) {
		before := s.vote.Load().group
		s.changeGroup(g)
		if !slices.Equal(before.addresses, g.addresses) && s.agree(request(g)) == nil {
			t.Errorf("it agrees to %v before it has asked", g)
		}
		s.vote.Store(&vote{g, s.object(t.Context(), g, responses)})
	}
	newer, older := with("a", "b", "c", "d"), with("b", "c", "d")
	round(newer, nil)
	if err := s.agree(request(newer)); err != nil {
		t.Errorf("the same addresses: %v", err)
	}
	if s.agree(request(with("a", "b", "c"))) == nil {
		t.Error("it agrees to other addresses")
	}
	round(older, map[string]error{"a": status.Error(codes.Unavailable, "no leader")})
	if s.agree(request(older)) == nil {
		t.Error("it agrees to a second founder while the first one runs")
	}
	round(older, map[string]error{"a": errors.New("connection refused")})
	if err := s.agree(request(older)); err != nil {
		t.Errorf("after the first founder is gone: %v", err)
	}
}
