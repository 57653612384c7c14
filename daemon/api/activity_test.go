// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

func (s *testServer) activity() *admin.MemberActivity {
	return s.OwnActivity(&admin.OwnReportRequest{Report: &admin.ReportRequest{Counters: true, WatcherLimit: 1}})
}

func TestActivity_CountsForTheUserOfAToken(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	alice := s.asAlice(t)
	for range 2 {
		wantStatus(t, "put", putKey(alice, s.dial(t), "a/1"), nil)
	}
	_, err := pb.NewLeaseClient(s.dial(t)).LeaseGrant(alice, &pb.LeaseGrantRequest{TTL: 600})
	wantStatus(t, "grant", err, nil)
	s.watchAs(t, alice).create(key("a"))
	var got *admin.ClientActivity
	for _, c := range s.activity().Clients {
		if c.Client.User == "alice" {
			got = c
		}
	}
	if got.GetTraffic().GetRequests() != 4 || got.Traffic.ReceivedBytes == 0 || got.Traffic.SentBytes == 0 || got.Watchers != 1 || got.GrantedLeases != 1 {
		t.Errorf("alice has %v", got)
	}
	if _, text := s.get(t, "/metrics"); strings.Contains(text, "alice") {
		t.Error("the metrics name a user by default")
	}
	limits := s.config.Limits
	limits.MetricsUsers = 10
	s.SetLimits(limits)
	if _, text := s.get(t, "/metrics"); !strings.Contains(text, `cleat_user_requests_total{user="alice"} 4`) {
		t.Error("the metrics lack alice's requests")
	}
}

func TestActivity_RefusesUsersAndLargeLimits(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	for method, request := range map[string]any{
		admin.Activity_Report_FullMethodName: &admin.ReportRequest{WatcherLimit: maxActivityLimit + 1},
		admin.Activity_Leases_FullMethodName: &admin.LeasesRequest{Limit: -1},
		admin.Activity_Locks_FullMethodName:  &admin.LocksRequest{Prefix: make([]byte, maxActivityPrefixBytes+1)},
	} {
		wantStatus(t, method, s.dial(t).Invoke(s.asAlice(t), method, request, nil), rpctypes.ErrGRPCPermissionDenied)
		if err := s.dial(t).Invoke(t.Context(), method, request, nil); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: %v", method, err)
		}
	}
}

func TestActivity_CountsTheGatewayAndTheTakenBranch(t *testing.T) {
	s := startServer(t, nil)
	s.post(t, "/v3/kv/put", `{"key":"Zy9r"}`)
	for name, size := range map[string]int{"small": 1, "large": 2 * wire.MaxCopiedBytes} {
		k := name + "/k"
		for range 3 {
			_, err := s.client(t).Txn(t.Context()).If(clientv3.Compare(clientv3.Version(k), "=", 0)).
				Then(clientv3.OpPut(k, strings.Repeat("v", size)), clientv3.OpGet(k)).Else(clientv3.OpGet(k)).Commit()
			wantStatus(t, "txn", err, nil)
		}
	}
	r, got := s.activity(), map[string]int64{}
	for kind, prefixes := range map[string][]*admin.PrefixActivity{"write ": r.Writes, "read ": r.Reads} {
		for _, p := range prefixes {
			got[kind+string(p.Prefix)] = p.Traffic.Requests
		}
	}
	if want := map[string]int64{"write g/": 1, "write small/": 1, "write large/": 1, "read small/": 3, "read large/": 3}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if len(r.Clients) != 1 || r.Clients[0].Traffic.Requests != 7 {
		t.Errorf("one user at the socket appears as %v", r.Clients)
	}
}

func TestActivity_APutIsSlowButALockIsNot(t *testing.T) {
	s := startServer(t, nil)
	s.node.fail(nodeFaults{hold: func(ctx context.Context) error { return backoff.Sleep(ctx, activity.SlowAfter) }})
	_, err := recipe.NewLockClient(s.dial(t)).Lock(t.Context(), &recipe.LockRequest{Name: []byte("l")})
	wantStatus(t, "lock", err, nil)
	_, err = s.client(t).Put(t.Context(), "k", "secret")
	wantStatus(t, "put", err, nil)
	if r := s.activity(); len(r.Slow) != 1 || r.Slow[0].Call != "Put" || string(r.Slow[0].Key) != "k" || strings.Contains(r.String(), "secret") {
		t.Errorf("got %v", r)
	}
}

func TestActivity_ListsAStalledWatcherFirst(t *testing.T) {
	s := startServer(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for _, k := range []string{"a", "stalled", "z"} {
		s.watchAs(t, ctx).create(key(k))
	}
	eventually(t, func() error {
		s.put(t, "stalled", strings.Repeat("v", 256<<10))
		if r := s.activity(); r.WatcherCount != 3 || len(r.Watchers) != 1 || string(r.Watchers[0].Key) != "stalled" || r.Watchers[0].Lag < 3 {
			return fmt.Errorf("got %v of %d", r.Watchers, r.WatcherCount)
		}
		return nil
	})
	cancel()
	eventually(t, func() error {
		for client := range s.services.watch.groups {
			return fmt.Errorf("a closed stream of %v is still known", client)
		}
		return nil
	})
}

func TestActivity_ListsLeasesAndQueues(t *testing.T) {
	s := startServer(t, nil)
	conn, root := s.dial(t), state.Identity{Root: true}
	for _, id := range []int64{26, -3, 7} {
		s.apply(t, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
		for _, format := range []string{"a/%x", "jobs/a/%x", "jobs/b/%x", "jobs/no/0%x"} {
			s.apply(t, state.PutCommand(root, &pb.PutRequest{Key: fmt.Appendf(nil, format, id), Lease: id}))
		}
	}
	locks, err := admin.NewActivityClient(conn).Locks(t.Context(), &admin.LocksRequest{Prefix: []byte("jobs/"), Limit: 1})
	if err != nil || locks.Count != 2 || len(locks.Locks) != 1 {
		t.Fatalf("got %v, %v", locks, err)
	}
	if l := locks.Locks[0]; string(l.Name) != "jobs/a" || l.Waiters != 2 || l.Contenders[0].Lease.Id != 26 || l.Contenders[1].Lease.Id != -3 {
		t.Errorf("got %v", l)
	}
	for prefix, want := range map[string]int{"a/7": 1, "a/000000000000001a": 1, "a/8": 0} {
		locks, err := admin.NewActivityClient(conn).Locks(t.Context(), &admin.LocksRequest{Prefix: []byte(prefix), Limit: 9})
		if err != nil || len(locks.Locks) != want || want == 1 && locks.Locks[0].Waiters != 2 {
			t.Errorf("%s: %v, %v", prefix, locks, err)
		}
	}
	for after, want := range map[int64]int64{0: -3, -3: 7, 7: 26} {
		page, err := admin.NewActivityClient(conn).Leases(t.Context(), &admin.LeasesRequest{After: after, Limit: 1})
		if err != nil || len(page.Leases) != 1 {
			t.Fatalf("after %d: %v, %v", after, page, err)
		}
		if l := page.Leases[0]; l.Id != want || l.KeyCount != 4 || len(l.Keys) != 3 || page.Count != 3 || page.More != (want != 26) {
			t.Errorf("after %d: %v", after, page)
		}
	}
}

// A contender waits for all older keys under NAME/, including those of longer names.
func TestActivity_ABlockedContenderIsNotTheHolder(t *testing.T) {
	s := startServer(t, nil)
	root := state.Identity{Root: true}
	for i, k := range []string{"db/users/1", "db/2"} {
		s.apply(t, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: int64(i + 1), TTL: 600}))
		s.apply(t, state.PutCommand(root, &pb.PutRequest{Key: []byte(k), Lease: int64(i + 1)}))
	}
	leader, err := recipe.NewElectionClient(s.dial(t)).Leader(t.Context(), &recipe.LeaderRequest{Name: []byte("db")})
	wantStatus(t, "leader", err, nil)
	locks, err := admin.NewActivityClient(s.dial(t)).Locks(t.Context(), &admin.LocksRequest{Limit: 1})
	wantStatus(t, "locks", err, nil)
	if l := locks.Locks[0]; l.Contenders[0].Lease.Id != leader.Kv.Lease || string(l.Blocker) != "db/users/1" || l.Waiters != 1 {
		t.Errorf("%s is first under db/, but the list has %v", leader.Kv.Key, l)
	}
}

func TestActivity_TheAgeOfAHolderExcludesItsWait(t *testing.T) {
	// Each step happens an hour after the one before, the last an hour ago. +N queues lease N,
	// -N deletes its key, "c" compacts, and "." changes another key.
	for steps, want := range map[string]string{
		". +1 .":                 "2",
		". +1 +2 +3 -1 .":        "2 3",
		". +1 +2 +3 -2 . -1":     "1",
		". +1 +2 +3 -1 . -2 .":   "2",
		". +1 +2 -1 +1 .":        "3 2",
		". +1 +2 -1 +1 -1 +3 -3": "5",
		". +1 +2 . c -1 .":       "2",
		". +1 +2 -1 . c":         ">1",
	} {
		s, root := startServer(t, nil), state.Identity{Root: true}
		for id := range int64(3) {
			s.apply(t, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id + 1, TTL: 600}))
		}
		at := time.Now().Add(-time.Hour * time.Duration(len(strings.Fields(steps))))
		for step := range strings.FieldsSeq(steps) {
			key := []byte("job/" + step[1:])
			switch step[0] {
			case '+':
				s.apply(t, state.PutCommand(root, &pb.PutRequest{Key: key, Lease: int64(step[1] - '0')}))
			case '-':
				s.apply(t, state.DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: key}))
			default:
				s.put(t, "other", "")
			}
			s.apply(t, state.TimeCommand(0, at))
			at = at.Add(time.Hour)
			if step == "c" {
				_, err := s.client(t).Compact(t.Context(), s.services.activity.machine.Store().Revision())
				wantStatus(t, "compact", err, nil)
			}
		}
		locks, err := admin.NewActivityClient(s.dial(t)).Locks(t.Context(), &admin.LocksRequest{Limit: 1})
		wantStatus(t, "locks", err, nil)
		var hours []string
		for _, c := range locks.Locks[0].Contenders {
			hours = append(hours, fmt.Sprint(map[bool]string{true: ">"}[c.Older], int(c.Age.AsDuration().Hours())))
		}
		if got := strings.Join(hours, " "); got != want {
			t.Errorf("%s: the ages are %s hours, want %s", steps, got, want)
		}
	}
}

// The lock always has a holder, but changes hands while the leased keys are scanned.
func TestActivity_ListsTheHolderOfALockThatChangesHands(t *testing.T) {
	for name, requeue := range map[string]bool{"the first holder leaves": false, "the first holder queues again": true} {
		s, root := startServer(t, nil), state.Identity{Root: true}
		enqueue := func(id int64) {
			s.apply(t, state.PutCommand(root, &pb.PutRequest{Key: appendContender([]byte("job"), id), Lease: id}))
		}
		for _, id := range []int64{1, 2} {
			s.apply(t, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
		}
		enqueue(1)
		handOver := sync.OnceFunc(func() {
			enqueue(2)
			_, err := s.client(t).Delete(t.Context(), "job/1")
			wantStatus(t, "unlock", err, nil)
			if requeue {
				enqueue(1)
			}
		})
		got, err := s.services.activity.findLocks(&admin.LocksRequest{Limit: 1}, func(int) error { handOver(); return nil })
		if err != nil || len(got.Locks) != 1 || got.Locks[0].Blocker != nil {
			t.Errorf("%s: got {%v}, %v; want one lock with a holder", name, got, err)
		}
	}
}

func TestActivity_FindsALockByThePrefixOfItsKeys(t *testing.T) {
	s := startServer(t, nil)
	held, err := recipe.NewLockClient(s.dial(t)).Lock(t.Context(), &recipe.LockRequest{Name: []byte("/jobs")})
	wantStatus(t, "lock", err, nil)
	for _, prefix := range []string{"/jobs", "/jobs/", string(held.Key)} {
		locks, err := admin.NewActivityClient(s.dial(t)).Locks(t.Context(), &admin.LocksRequest{Prefix: []byte(prefix), Limit: 1})
		if err != nil || locks.Count != 1 {
			t.Errorf("%s: %d locks, %v", prefix, locks.GetCount(), err)
		}
	}
}

func TestActivity_CountsRequestsThatAreTooLargeOrMalformed(t *testing.T) {
	s := startServer(t, nil)
	_, err := pb.NewKVClient(s.dial(t)).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, s.maxMessageBytes-grpcOverheadBytes/2)})
	if err == nil {
		t.Fatal("the put succeeded")
	}
	// A user's name must be UTF-8.
	if s.dial(t).Invoke(t.Context(), "/etcdserverpb.Auth/UserGet", &pb.PutRequest{Key: []byte{0xff}}, new(pb.AuthUserGetResponse)) == nil {
		t.Fatal("the malformed request succeeded")
	}
	stream, err := pb.NewWatchClient(s.dial(t)).Watch(t.Context())
	wantStatus(t, "watch", err, nil)
	create := &pb.WatchCreateRequest{Key: make([]byte, s.maxMessageBytes)}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) // the refusal may come first
	eventually(t, func() error {
		if clients := s.activity().Clients; len(clients) != 1 || clients[0].Traffic.GetRequests() != 3 {
			return fmt.Errorf("the clients are %v", clients)
		}
		return nil
	})
}

func TestActivity_SortsLeasesOnceForAllPages(t *testing.T) {
	s, root := startServer(t, nil), state.Identity{Root: true}
	for _, id := range []int64{1, 2, 4} {
		s.apply(t, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
	}
	page := func(after int64, index uint64, want int64) uint64 {
		t.Helper()
		r, err := admin.NewActivityClient(s.dial(t)).Leases(t.Context(), &admin.LeasesRequest{After: after, Index: index, Limit: 1})
		if err != nil || len(r.Leases) != 1 || r.Leases[0].Id != want {
			t.Fatalf("got %v, %v; want lease %d", r, err, want)
		}
		return r.Index
	}
	index := page(0, 0, 1)
	s.apply(t, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 3, TTL: 600}))
	_, err := s.client(t).Revoke(t.Context(), 2)
	wantStatus(t, "revoke", err, nil)
	page(1, index, 4)
	page(1, index+1, 3) // a later list, whose first page came from another member
}

// BenchmarkMeter measures all that counting adds to a put. Compare it with BenchmarkPut.
func BenchmarkMeter(b *testing.B) {
	s := startServer(b, nil)
	from, response := s.admission.NetworkPeer(state.Identity{Name: "kube-apiserver"}, "127.0.0.1:1"), any(make(wire.Message, 30))
	for _, prefixes := range []int{10, 10_000} {
		b.Run(fmt.Sprint("prefixes=", prefixes), func(b *testing.B) {
			puts := make([]pb.PutRequest, prefixes)
			for i := range puts {
				puts[i].Key = fmt.Appendf(nil, "/registry/pods/%d/web", i)
			}
			ctx, c := b.Context(), call{caller: new(caller), start: time.Now()}
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				s.authorizer.identify(ctx, c.caller, from)
				s.dispatcher.reportUnary(c, &finishedCall{request: &puts[i%prefixes], received: 300}, response)
			}
		})
	}
}

// BenchmarkActivity has 100,000 each of leases, locks and watchers, and a million keys on
// these leases.
func BenchmarkActivity(b *testing.B) {
	s, root := startServer(b, nil), state.Identity{Root: true}
	s.watchStream(b).create(key("k"))
	for id := int64(1); id <= 100_000; id++ {
		txn := &pb.TxnRequest{Success: []*pb.RequestOp{putOp(contender{key: fmt.Appendf(nil, "locks/%d/%x", id, id), lease: id}, nil)}}
		for i := range 9 {
			txn.Success = append(txn.Success, putOp(contender{key: fmt.Appendf(nil, "keys/%d/k%d", id, i), lease: id}, nil))
		}
		s.apply(b, state.LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
		s.apply(b, state.TxnCommand(root, txn))
		for client, group := range s.services.watch.groups {
			s.dispatcher.tracker.Owners.NoteGrant(id, client, time.Now())
			group.Watch(kv.Range{Key: fmt.Append(nil, id)}, 0)
		}
	}
	conn := s.dial(b)
	for _, run := range []struct {
		name, method      string
		request, response any
	}{
		{"counters", "Report", &admin.ReportRequest{Counters: true}, new(admin.ReportResponse)},
		{"watchers=1000", "Report", &admin.ReportRequest{WatcherLimit: 1000}, new(admin.ReportResponse)},
		{"leases=10000", "Leases", &admin.LeasesRequest{Limit: 10_000}, new(admin.LeasesResponse)},
		{"locks=1000", "Locks", &admin.LocksRequest{Limit: 1000}, new(admin.LocksResponse)},
	} {
		b.Run(run.name, func(b *testing.B) {
			for b.Loop() {
				wantStatus(b, run.name, conn.Invoke(b.Context(), "/"+activityService+"/"+run.method, run.request, run.response), nil)
			}
		})
	}
}
