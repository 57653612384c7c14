// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// Report is the activity of a cluster in one interval. The busiest clients and prefixes
// come first, and the newest slow requests. Idle ones stay while members remember them.
type Report struct {
	Time    time.Time     `json:"time"`
	Clients []ClientLoad  `json:"clients,omitzero"`
	Writes  []PrefixLoad  `json:"writes,omitzero"`
	Reads   []PrefixLoad  `json:"reads,omitzero"`
	Slow    []SlowRequest `json:"slow,omitzero"`
	Missing []Missing     `json:"missing"`
}

// Load is traffic from the members' point of view, summed over them.
type Load struct {
	Requests float64   `json:"requests_per_second"`
	Received float64   `json:"received_bytes_per_second"`
	Sent     float64   `json:"sent_bytes_per_second"`
	Total    int64     `json:"requests"` // also before the interval
	Last     time.Time `json:"last,omitzero"`
}

// ClientLoad is the load that one client causes.
type ClientLoad struct {
	Client
	Load
	Members  []string `json:"members"` // that it has used
	Watchers int64    `json:"watchers"`
	Leases   int64    `json:"leases"`

	granted, renewed int64 // usually the same leases, often at different members
}

// PrefixLoad is the load on a prefix, including that of longer prefixes in the list.
type PrefixLoad struct {
	Prefix string `json:"prefix"` // empty: all other keys
	Load
}

// SlowRequest is a request that took 100 ms or more.
type SlowRequest struct {
	Client
	Time    time.Time `json:"time"`
	Seconds float64   `json:"seconds"`
	Member  string    `json:"member"`
	Call    string    `json:"call"`
	Key     string    `json:"key"`
	Result  string    `json:"result"`
	Sent    int64     `json:"sent_bytes"`
}

// Sample is the counters of all members at one moment. It is immutable.
type Sample struct{ response *admin.ReportResponse }

// Collect takes a sample.
func Collect(ctx context.Context, conn grpc.ClientConnInterface) (Sample, error) {
	response, err := admin.NewActivityClient(conn).Report(ctx, &admin.ReportRequest{Counters: true})
	if err != nil {
		return Sample{}, Explain("list the clients", err)
	}
	return Sample{response}, nil
}

// Since returns the report for the time since an earlier sample. A member that is not
// in that sample adds nothing to the rates, so all are zero since the zero Sample.
func (s Sample) Since(before Sample) Report {
	r := Report{Slow: []SlowRequest{}, Missing: MissingOf(s.response.GetMissing())}
	earlier := map[uint64]*admin.MemberActivity{}
	for _, m := range before.response.GetMembers() {
		earlier[m.Id] = m
	}
	clients, writes, reads := clientLoads{}, prefixLoads{}, prefixLoads{}
	for _, m := range s.response.GetMembers() {
		was, name := cmp.Or(earlier[m.Id], m), memberName(m.Name, m.Id)
		seconds := m.Time.AsTime().Sub(was.Time.AsTime()).Seconds()
		clients.add(name, m.Clients, was.Clients, seconds)
		writes.add(m.Writes, was.Writes, seconds)
		reads.add(m.Reads, was.Reads, seconds)
		for _, slow := range m.Slow {
			r.Slow = append(r.Slow, SlowRequest{
				Client: clientOf(slow.Client, name), Time: slow.Time.AsTime(), Seconds: slow.Duration.AsDuration().Seconds(),
				Member: name, Call: slow.Call, Key: firstKeyText(slow.Key), Result: slow.Result, Sent: slow.SentBytes,
			})
		}
		if at := m.Time.AsTime(); at.After(r.Time) {
			r.Time = at
		}
	}
	r.Clients, r.Writes, r.Reads = clients.sorted(), writes.sorted(), reads.sorted()
	slices.SortStableFunc(r.Slow, func(a, b SlowRequest) int { return b.Time.Compare(a.Time) })
	return r
}

func (l *Load) add(now, was *admin.Traffic, seconds float64) {
	if now == nil {
		return
	}
	l.Total += now.Requests
	if last := now.Last.AsTime(); last.After(l.Last) {
		l.Last = last
	}
	if seconds <= 0 {
		return
	}
	if !now.Since.AsTime().Equal(was.GetSince().AsTime()) {
		was = nil // an eviction or a restart has reset the counters
	}
	l.Requests += float64(now.Requests-was.GetRequests()) / seconds
	l.Received += float64(now.ReceivedBytes-was.GetReceivedBytes()) / seconds
	l.Sent += float64(now.SentBytes-was.GetSentBytes()) / seconds
}

// requestBytes is the traffic that ranks like one request, so that a client with a few
// huge ranges is not listed below all those with small requests.
const requestBytes = 4 << 10

func (l Load) weight() float64 { return l.Requests + (l.Received+l.Sent)/requestBytes }

func (l Load) compare(other Load) int {
	return cmp.Or(cmp.Compare(other.weight(), l.weight()), other.Last.Compare(l.Last), cmp.Compare(other.Total, l.Total))
}

type clientLoads map[Client]ClientLoad

func (loads clientLoads) add(member string, now, was []*admin.ClientActivity, seconds float64) {
	earlier := map[Client]*admin.Traffic{}
	for _, c := range was {
		earlier[clientOf(c.Client, member)] = c.Traffic
	}
	for _, c := range now {
		key := clientOf(c.Client, member)
		l := loads[key]
		l.Client, l.Members = key, append(l.Members, member)
		l.Watchers += c.Watchers
		l.granted += c.GrantedLeases
		l.renewed += c.RenewedLeases
		l.Leases = max(l.granted, l.renewed)
		l.add(c.Traffic, earlier[key], seconds)
		loads[key] = l
	}
}

func (loads clientLoads) sorted() []ClientLoad {
	all := slices.AppendSeq([]ClientLoad{}, maps.Values(loads))
	slices.SortFunc(all, func(a, b ClientLoad) int {
		return cmp.Or(a.Load.compare(b.Load), a.Client.compare(b.Client), slices.Compare(a.Members, b.Members))
	})
	return all
}

type prefixLoads map[string]PrefixLoad

func (loads prefixLoads) add(now, was []*admin.PrefixActivity, seconds float64) {
	earlier := map[string]*admin.Traffic{}
	for _, p := range was {
		earlier[string(p.Prefix)] = p.Traffic
	}
	for _, p := range now {
		l := loads[string(p.Prefix)]
		l.Prefix = firstKeyText(p.Prefix)
		l.add(p.Traffic, earlier[string(p.Prefix)], seconds)
		loads[string(p.Prefix)] = l
	}
}

// sorted omits a directory whose requests all belong to one subdirectory.
func (loads prefixLoads) sorted() []PrefixLoad {
	listed := maps.Clone(loads)
	for prefix, l := range loads {
		slash := strings.LastIndexByte(strings.TrimSuffix(prefix, "/"), '/')
		if parent := prefix[:slash+1]; slash > 0 && loads[parent].Total == l.Total {
			delete(listed, parent)
		}
	}
	all := slices.AppendSeq([]PrefixLoad{}, maps.Values(listed))
	slices.SortFunc(all, func(a, b PrefixLoad) int { return cmp.Or(a.compare(b.Load), cmp.Compare(a.Prefix, b.Prefix)) })
	return all
}

// firstKeyText describes the first key of a request.
func firstKeyText(key []byte) string {
	if string(key) == "\x00" {
		return "(all keys)"
	}
	return text(key)
}
