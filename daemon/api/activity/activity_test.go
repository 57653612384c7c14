// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/lease"
)

var (
	noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	one  = Traffic{1, 10, 100}
)

type leaseMap map[int64]lease.Lease

func (m leaseMap) Lookup(id int64) (lease.Lease, bool) { l, ok := m[id]; return l, ok }

func report(t *Tracker) *admin.MemberActivity {
	r := new(admin.MemberActivity)
	t.Report(r, noon, nil, nil)
	return r
}

func written(t *Tracker) map[string]int64 {
	counts := map[string]int64{}
	for _, p := range report(t).Writes {
		counts[string(p.Prefix)] = p.Traffic.Requests
	}
	return counts
}

func requests(t *Tracker) map[Client]int64 {
	counts := map[Client]int64{}
	for _, c := range report(t).Clients {
		counts[Client{c.Client.User, c.Client.Issuer, c.Client.Address}] = c.Traffic.GetRequests()
	}
	return counts
}

func naivePrefixes(key string) map[string]int64 {
	key = key[:min(len(key), maxTextBytes)]
	if key == "" {
		return map[string]int64{"": 1}
	}
	parts := strings.SplitAfter(key[1:], "/")
	if len(parts) == 1 {
		return map[string]int64{key: 1}
	}
	all := map[string]int64{}
	for i := range min(len(parts)-1, maxDepth) {
		all[key[:1]+strings.Join(parts[:i+1], "")] = 1
	}
	return all
}

func FuzzPrefix(f *testing.F) {
	for _, key := range []string{"", "/", "//", "a", "/a", "a/", "/registry/pods/default/web/0", "\xff/\x00", strings.Repeat("k", 300) + "/a"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		tracker, put := New(nil), &pb.PutRequest{Key: []byte(key)}
		tracker.CountKeys(put, noon, one)
		clear(put.Key)
		if got := written(tracker); !maps.Equal(got, naivePrefixes(key)) {
			t.Errorf("%q counts as %v, want %v", key, got, naivePrefixes(key))
		}
	})
}

func TestTracker_CountsExactlyWhileThereIsRoom(t *testing.T) {
	tracker, random := New(nil), rand.New(rand.NewPCG(1, 2))
	clients, prefixes := map[Client]int64{}, map[string]int64{}
	var callers sync.WaitGroup
	for range 2000 {
		c, key := Client{fmt.Sprint(random.IntN(2)), strings.Repeat("CA", random.IntN(2)), fmt.Sprint(random.IntN(4))}, ""
		for range 1 + random.IntN(5) {
			key += fmt.Sprint("/", random.IntN(2))
		}
		clients[c]++
		for prefix := range naivePrefixes(key) {
			prefixes[prefix]++
		}
		callers.Go(func() {
			tracker.Count(c, noon, one)
			tracker.CountKeys(&pb.PutRequest{Key: []byte(key)}, noon, one)
		})
	}
	callers.Wait()
	if !maps.Equal(requests(tracker), clients) || !maps.Equal(written(tracker), prefixes) {
		t.Errorf("got %v and %v, want %v and %v", requests(tracker), written(tracker), clients, prefixes)
	}
}

func TestTracker_FindsALateHeavyHitterInAFlood(t *testing.T) {
	const n = 40_000
	tracker, heavy := New(nil), Client{"app", "", "heavy"}
	for i := range n {
		tracker.Count(Client{"app", "", fmt.Sprint(i)}, noon, one)
		tracker.CountKeys(&pb.PutRequest{Key: fmt.Appendf(nil, "/jobs/%d/state", i)}, noon, one)
		if i >= n/2 {
			tracker.Count(heavy, noon, one)
			tracker.CountKeys(&pb.PutRequest{Key: []byte("/hot/spot/k")}, noon, one)
		}
	}
	clients, prefixes := requests(tracker), written(tracker)
	if other := clients[Client{"app", "", "other"}]; len(clients) > maxClients+1 || clients[heavy] < n/2*0.95 || other < n*0.85 {
		t.Errorf("%d clients; the heavy one has %d requests, the unlisted have %d", len(clients), clients[heavy], other)
	}
	if len(prefixes) > prefixesPerDepth+2 || prefixes["/hot/spot/"] < n/2*0.95 || prefixes["/jobs/"] < n*0.95 {
		t.Errorf("%d prefixes; /hot/spot/ has %d writes, /jobs/ has %d", len(prefixes), prefixes["/hot/spot/"], prefixes["/jobs/"])
	}
	cron := Client{"cron", "", "once"}
	tracker.Count(cron, noon.Add(2*time.Minute), one)
	if requests(tracker)[cron] != 1 {
		t.Error("a new client has not replaced an idle one")
	}
}

func TestTracker_KeepsTheNewestSlowRequests(t *testing.T) {
	tracker, key := New(nil), []byte(strings.Repeat("k", 1000))
	for i := range int64(3 * maxSlow) {
		tracker.RecordSlow(Client{User: "\xff"}, noon, time.Second, "Put", key, "OK", i)
	}
	clear(key)
	r := report(tracker)
	if _, err := proto.Marshal(r); err != nil || len(r.Slow) != maxSlow {
		t.Fatalf("%d requests, %v", len(r.Slow), err)
	}
	for _, slow := range r.Slow {
		if slow.SentBytes < 2*maxSlow || string(slow.Key) != strings.Repeat("k", maxTextBytes) {
			t.Fatalf("kept %v", slow)
		}
	}
}

func TestUsers_HaveBoundedSeries(t *testing.T) {
	tracker, registry := New(nil), prometheus.NewPedanticRegistry()
	registry.MustRegister(&tracker.Users)
	for i := range 2 * maxUsers {
		tracker.Count(Client{User: fmt.Sprint("\xff", i)}, noon, one)
	}
	for _, exported := range []int{2, maxUsers} {
		tracker.Users.Export(exported)
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		series, sum := families[1].Metric, 0.0
		for _, m := range series {
			sum += m.Counter.GetValue()
		}
		if len(series) != exported+1 || sum != 2*maxUsers || len(tracker.Users.all()) != maxUsers+1 {
			t.Errorf("%d of %d users have %d series with %v requests", exported, len(tracker.Users.all()), len(series), sum)
		}
	}
}

func TestOwners_ForgetLeasesThatAreGone(t *testing.T) {
	leases, alice := leaseMap{-1: {TTL: 10, Granted: 1}}, Client{User: "alice"}
	owners := &New(leases).Owners
	owners.NoteGrant(-1, alice, noon)
	owners.NoteRenewal(-1, alice, noon)
	for id := range int64(10_000) {
		leases[id] = lease.Lease{TTL: 10, Granted: 2}
		owners.NoteGrant(id, alice, noon)
		delete(leases, id)
	}
	for i := range owners.shards {
		if n := len(owners.shards[i].owners); n > minOwners {
			t.Fatalf("a shard has %d owners", n)
		}
	}
	for after, want := range map[time.Duration]int64{0: 1, time.Minute: 0} {
		if granted, renewed := owners.count(noon.Add(after)); granted[alice] != 1 || renewed[alice] != want {
			t.Errorf("after %s: granted %v, renewed %v", after, granted, renewed)
		}
	}
	leases[-1] = lease.Lease{TTL: 10, Granted: 3}
	if c, _, known := owners.Of(-1); known {
		t.Errorf("%v owns another grant of the ID", c)
	}
}

func TestPrefixes_UniqueKeysAddUpAtALowRate(t *testing.T) {
	const keys = 10_000
	p, start := newPrefixes(), time.Now()
	for i := range keys {
		p.count(fmt.Appendf(nil, "/jobs/%d/state", i), start.Add(time.Duration(i)*time.Second/2), Traffic{Requests: 1})
	}
	var total int64
	for _, row := range p.report() {
		if string(row.Prefix) == "/jobs/" {
			total = row.Traffic.Requests
		}
	}
	if total != keys {
		t.Errorf("/jobs/ has %d of %d requests", total, keys)
	}
}
