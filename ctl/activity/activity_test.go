// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

// member has one client and one prefix, with counters that started at since.
func member(id uint64, address string, now, since, requests int64) *admin.MemberActivity {
	traffic := &admin.Traffic{Since: &timestamppb.Timestamp{Seconds: since}, Requests: requests, ReceivedBytes: 2 * requests, SentBytes: 3 * requests}
	return &admin.MemberActivity{
		Id: id, Time: &timestamppb.Timestamp{Seconds: now},
		Clients: []*admin.ClientActivity{{Client: &admin.Requester{User: "app", Address: address}, Traffic: traffic}},
		Writes:  []*admin.PrefixActivity{{Prefix: []byte("a/"), Traffic: traffic}},
	}
}

func sample(members ...*admin.MemberActivity) Sample {
	return Sample{&admin.ReportResponse{Members: members}}
}

func TestSince_ComputesRates(t *testing.T) {
	const host = "192.0.2.1"
	before := sample(member(1, host, 10, 1, 100), member(2, host, 50, 1, 100))
	for name, c := range map[string]struct {
		now  Sample
		want float64
	}{
		"members add up, each by its own clock": {sample(member(1, host, 12, 1, 120), member(2, host, 54, 1, 120)), 15},
		"counters that were reset start at 0":   {sample(member(1, host, 12, 11, 8)), 4},
		"a member that was missing has no rate": {sample(member(3, host, 12, 1, 1000)), 0},
		"a clock that went back gives no rate":  {sample(member(1, host, 9, 1, 120)), 0},
	} {
		r := c.now.Since(before)
		if l := r.Clients[0].Load; len(r.Clients) != 1 || l.Requests != c.want || l.Received != 2*c.want || l.Sent != 3*c.want || r.Writes[0].Load != l {
			t.Errorf("%s: got %+v, want %v requests a second", name, r, c.want)
		}
	}
}

func TestSince_KeepsSocketsApartAndRanksBytes(t *testing.T) {
	lister := member(2, "uid 0", 2, 1, 1)
	lister.Clients[0].Traffic.SentBytes = 100 << 20
	r := sample(member(1, "uid 0", 2, 1, 50), lister).Since(sample(member(1, "uid 0", 1, 1, 0), member(2, "uid 0", 1, 1, 0)))
	if len(r.Clients) != 2 || r.Clients[0].Members[0] != "2" {
		t.Errorf("got %+v", r.Clients)
	}
}

// pagedLeases has the leases from 1 to count, and a missing member.
type pagedLeases struct {
	grpc.ClientConnInterface
	count int64
}

func (p pagedLeases) Invoke(_ context.Context, _ string, request, response any, _ ...grpc.CallOption) error {
	r, page := request.(*admin.LeasesRequest), response.(*admin.LeasesResponse)
	for id := r.After + 1; id <= min(p.count, r.After+r.Limit); id++ {
		page.Leases = append(page.Leases, &admin.LeaseDetail{Id: id})
	}
	page.More, page.Missing = r.After+r.Limit < p.count, []*admin.MissingMember{{Id: 2}}
	return nil
}

func TestLeases_ReadsPagesUpToTheLimit(t *testing.T) {
	for limit, want := range map[int]int{0: MaxLimit + 5, 3: 3, MaxLimit + 1: MaxLimit + 1} {
		list, err := Leases(t.Context(), pagedLeases{count: MaxLimit + 5}, limit)
		if err != nil || len(list.Leases) != want || len(list.Missing) != 1 {
			t.Errorf("limit %d: %d leases, missing %v, %v", limit, len(list.Leases), list.Missing, err)
		}
	}
}

// With kubeadm, each kube-apiserver connects to the member on its own machine.
func TestSince_KeepsLoopbackClientsApart(t *testing.T) {
	for _, address := range []string{"127.0.0.1", "::1"} {
		r := sample(member(1, address, 2, 1, 5000), member(2, address, 2, 1, 1)).Since(Sample{})
		if len(r.Clients) != 2 {
			t.Errorf("clients on two machines appear as %+v", r.Clients)
		}
	}
}

func TestSince_OmitsRedundantParentsAndNamesAllKeys(t *testing.T) {
	m := new(admin.MemberActivity)
	for prefix, n := range map[string]int64{"/a/": 5, "/a/b/": 5, "/a/b/c/": 5, "jobs/": 4, "jobs/1/": 3, "\x00": 1} {
		m.Reads = append(m.Reads, &admin.PrefixActivity{Prefix: []byte(prefix), Traffic: &admin.Traffic{Requests: n}})
	}
	var got []string
	for _, l := range sample(m).Since(Sample{}).Reads {
		got = append(got, l.Prefix)
	}
	if want := []string{"/a/b/c/", "jobs/", "jobs/1/", "(all keys)"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSince_CountsASessionAtTwoMembersOnce(t *testing.T) {
	a, b := member(1, "192.0.2.1", 2, 1, 1), member(2, "192.0.2.1", 2, 1, 1)
	a.Clients[0].GrantedLeases, b.Clients[0].RenewedLeases = 1, 1
	for _, s := range []Sample{sample(a), sample(b), sample(a, b)} {
		if c := s.Since(Sample{}).Clients[0]; c.Leases != 1 {
			t.Errorf("got %+v", c)
		}
	}
}

func TestSince_KeepsIssuersApartAndPrintable(t *testing.T) {
	plain, issued := member(1, "192.0.2.1", 10, 1, 1), member(2, "192.0.2.1", 10, 1, 1)
	issued.Clients[0].Client.Issuer = "\x1b[2J"
	if got := sample(issued, plain).Since(Sample{}).Clients; len(got) != 2 || got[0].Issuer != "" || got[1].Issuer != `"\x1b[2J"` {
		t.Errorf("got %+v", got)
	}
}
