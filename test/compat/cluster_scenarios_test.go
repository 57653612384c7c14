// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdclient "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// allMembers has a client for each member of a cluster, the leader first. The
// embedded server is the leader, too, and collects the transcripts.
type allMembers struct {
	*server
	members [clusterSize]*server
	cluster *cluster
}

// A change through one member is visible through the others.
func TestCluster_MembersTogether(t *testing.T) {
	t.Parallel()
	cs := startClusters(t, fastHashing...)
	for _, b := range []struct {
		name string
		run  func(*allMembers)
	}{
		{"leases", (*allMembers).leases}, {"locks", (*allMembers).locks}, {"auth", (*allMembers).auth}, {"alarms", (*allMembers).alarms},
		{"history", (*allMembers).history}, {"client", (*allMembers).syncedClient}, {"mutexes", (*allMembers).mutexes}, {"kill a member", (*allMembers).killMember},
	} {
		passed := t.Run(b.name, func(t *testing.T) {
			cs.compare(t, memberRoles[0], func(s *server) {
				m := &allMembers{server: s, cluster: s.cluster}
				leader := m.cluster.leader()
				for i := range clusterSize {
					m.members[i] = m.cluster.connect(t, (leader+i)%clusterSize, overTLS)
				}
				b.run(m)
				for _, at := range m.members {
					m.transcript = append(m.transcript, at.transcript...)
				}
			})
		})
		if !passed {
			return // the histories may differ now, and so would every later step
		}
	}
}

// leases renews a lease through every member, and has another one expire under
// watches at every member.
func (m *allMembers) leases() {
	m.members[1].send(&pb.LeaseGrantRequest{ID: 7, TTL: 1000})
	var watches []*watchStream
	for _, at := range m.members {
		at.send(get("c", ""), &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true}, &pb.LeaseGrantRequest{ID: 7, TTL: 5}, &pb.PutRequest{Key: []byte("c"), Lease: 7})
		at.keepAlive(7, 9)
		w := at.openWatch()
		w.watch("a", "c", 2)
		watches = append(watches, w)
	}
	m.members[1].send(&pb.LeaseGrantRequest{ID: 8, TTL: 5}, txnThen(op(&pb.PutRequest{Key: []byte("b"), Lease: 8}), op(&pb.PutRequest{Key: []byte("a"), Lease: 8})))
	for i, w := range watches {
		w.awaitRevision(0, 6)
		w.finish()
		m.members[i].send(allKeys(), &pb.LeaseTimeToLiveRequest{ID: 8}, &pb.LeaseRevokeRequest{ID: 8})
		m.members[i].keepAlive(8)
	}
}

// locks passes a lock and an election between clients of different members.
func (m *allMembers) locks() {
	m.members[0].grantLeases(7, 8, 9)
	name := []byte("e")
	m.members[0].sendRecipe(&recipe.LockRequest{Name: []byte("l"), Lease: 7})
	second := m.members[1].startRecipe(m.Context(), &recipe.LockRequest{Name: []byte("l"), Lease: 8})
	m.members[2].awaitKey("l/8")
	third := m.members[2].startRecipe(m.Context(), &recipe.LockRequest{Name: []byte("l"), Lease: 9})
	m.members[0].awaitKey("l/9")
	m.members[2].sendRecipe(&recipe.UnlockRequest{Key: []byte("l/7")})
	second()
	m.members[0].send(&pb.LeaseRevokeRequest{ID: 8})
	third()
	won := m.members[2].sendRecipe(&recipe.CampaignRequest{Name: name, Lease: 7, Value: []byte("one")}).(*recipe.CampaignResponse).Leader
	finish := m.members[1].startRecipe(m.Context(), &recipe.CampaignRequest{Name: name, Lease: 9, Value: []byte("two")})
	m.members[0].awaitKey("e/9")
	m.members[0].sendRecipe(&recipe.ProclaimRequest{Leader: won, Value: []byte("three")})
	m.members[1].sendRecipe(&recipe.LeaderRequest{Name: name})
	m.members[0].sendRecipe(&recipe.ResignRequest{Leader: won})
	finish()
	m.members[2].sendRecipe(&recipe.LeaderRequest{Name: name})
	m.members[1].send(allKeys())
}

// auth creates users through one member. They and their tokens are valid at all
// members.
func (m *allMembers) auth() {
	m.members[1].createUsers()
	root := m.members[1].token
	tokens := []string{root}
	for i, at := range m.members {
		at.login([]string{"alice", "bob", "root"}[i])
		tokens = append(tokens, at.token)
	}
	for _, at := range m.members {
		for _, token := range tokens {
			at.token = token
			at.send(put("a", "1"), get("a", ""), put("b", "1"), &pb.AuthUserListRequest{}, &pb.AuthStatusRequest{}, &pb.LeaseGrantRequest{ID: 7, TTL: 100}, &pb.LeaseRevokeRequest{ID: 7})
			at.createWatch(&pb.WatchCreateRequest{Key: []byte("a")})
		}
	}
	m.members[2].token = root
	m.members[2].send(grantPermission("writer", "b", "c", 2), &pb.AuthUserChangePasswordRequest{Name: "bob", Password: "new"})
	for i, at := range m.members {
		at.token = tokens[1]
		at.send(put("b", "2"))
		at.token = tokens[2]
		at.send(get("a", ""), &pb.AuthenticateRequest{Name: "bob", Password: fmt.Sprint([]string{"bob", "new", "bob"}[i])})
	}
	m.members[0].token = root
	m.members[0].send(&pb.AuthDisableRequest{})
	m.members[1].token = tokens[2]
	m.members[1].send(get("a", ""))
}

// alarms raises an alarm at one member and disarms it at another.
func (m *allMembers) alarms() {
	for _, kind := range []pb.AlarmType{pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT} {
		m.members[1].sendAlarm(pb.AlarmRequest_ACTIVATE, kind, 5)
		for _, at := range m.members {
			at.recordAlarms()
			at.send(put("a", "1"), get("a", ""), del("a", ""), &pb.LeaseGrantRequest{ID: 7, TTL: 100})
		}
		m.members[2].sendAlarm(pb.AlarmRequest_DEACTIVATE, kind, 5)
		for _, at := range m.members {
			at.recordAlarms()
			at.send(put("a", "1"))
		}
	}
}

// history writes through all members, compacts through one, and takes hashes and
// snapshots from each.
func (m *allMembers) history() {
	for i := range 12 {
		m.members[i%clusterSize].send(put(fmt.Sprint("k", i%4), fmt.Sprint(i)), txnThen(opPut("x", fmt.Sprint(i)), opDelete(fmt.Sprint("k", (i+1)%4), "")))
	}
	m.members[1].send(&pb.CompactionRequest{Revision: 10, Physical: true}, &pb.CompactionRequest{Revision: 10})
	for _, at := range m.members {
		at.send(allKeys(), &pb.CompactionRequest{Revision: 9})
		readEveryRevision(at, 26)
		for _, revision := range []int64{11, 17, 25, 99} {
			at.send(&pb.HashKVRequest{Revision: revision})
		}
		at.send(&pb.DefragmentRequest{}, allKeys())
		at.recordSnapshotEnd()
	}
}

// clientOf returns one client of etcd's library for several members.
func (m *allMembers) clientOf(at ...*server) *etcdclient.Client {
	m.Helper()
	var endpoints []string
	for _, s := range at {
		endpoints = append(endpoints, s.target())
	}
	c, err := etcdclient.New(etcdclient.Config{Endpoints: endpoints, TLS: at[0].tls, DialTimeout: timeout, Logger: zap.NewNop()})
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { _ = c.Close() })
	return c
}

// syncedClient learns the endpoints of all members from one, and uses each of them.
func (m *allMembers) syncedClient() {
	ctx, cancel := context.WithTimeout(m.Context(), timeout)
	defer cancel()
	c := m.clientOf(m.members[1])
	m.recordResult("sync", nil, c.Sync(ctx))
	m.record("endpoints", fmt.Sprint(len(c.Endpoints())))
	met := map[uint64]bool{}
	testprocess.Eventually(m, "the client uses every member", func() error {
		get, err := c.Get(ctx, "a")
		if err != nil {
			m.Fatalf("%s: %d members have responded: %v", m.name, len(met), err)
		}
		met[get.Header.MemberId] = true
		if len(met) < clusterSize {
			return fmt.Errorf("%d members have responded", len(met))
		}
		return nil
	})
	for i := range 4 * clusterSize {
		put, err := c.Put(ctx, "a", fmt.Sprint(i))
		m.recordResult("put", (*pb.PutResponse)(put), err)
		get, err := c.Get(ctx, "a")
		m.recordResult("get", (*pb.RangeResponse)(get), err)
	}
	for _, endpoint := range c.Endpoints() {
		_, err := c.Status(ctx, endpoint)
		m.recordResult("status", nil, err)
	}
}

// mutexes passes the client library's locks and elections between clients of
// different members.
func (m *allMembers) mutexes() {
	ctx, cancel := context.WithTimeout(m.Context(), timeout)
	defer cancel()
	var mutexes []*concurrency.Mutex
	var elections []*concurrency.Election
	for i, at := range m.members {
		c := m.clientOf(at)
		m.grantLeases(int64(i + 7))
		session, err := concurrency.NewSession(c, concurrency.WithLease(etcdclient.LeaseID(i+7)))
		if err != nil {
			m.Fatal(err)
		}
		mutexes = append(mutexes, concurrency.NewMutex(session, "l"))
		elections = append(elections, concurrency.NewElection(session, "e"))
	}
	for i, mutex := range mutexes {
		m.recordResult(fmt.Sprint("lock ", i), nil, mutex.Lock(ctx))
		for _, other := range mutexes[i+1:] {
			m.recordResult("try", nil, other.TryLock(ctx))
		}
		if i+1 == len(mutexes) {
			break
		}
		next := m.start(fmt.Sprint("next ", i+1), func() error { return mutexes[i+1].Lock(ctx) })
		m.awaitKey(fmt.Sprintf("l/%x", i+8))
		m.recordResult("unlock", nil, mutex.Unlock(ctx))
		next()
		m.recordResult("unlock", nil, mutexes[i+1].Unlock(ctx))
	}
	observed := elections[2].Observe(ctx)
	for _, i := range []int{0, 1} {
		m.recordResult("campaign", nil, elections[i].Campaign(ctx, fmt.Sprint(i)))
		r := <-observed
		m.recordResult("observed", (*pb.RangeResponse)(r), nil)
		m.recordResult("resign", nil, elections[i].Resign(ctx))
	}
	m.send(allKeys())
}

// killMember kills one of a client's three members. No scenario can follow, because
// nothing restarts that member.
func (m *allMembers) killMember() {
	ctx, cancel := context.WithTimeout(m.Context(), timeout)
	defer cancel()
	c := m.clientOf(m.members[:]...)
	watch := c.Watch(ctx, "a", etcdclient.WithCreatedNotify())
	m.record("watch", fmt.Sprint((<-watch).Created))
	killed := slices.IndexFunc(m.cluster.members, func(candidate *member) bool {
		return candidate.endpoints[len(candidate.endpoints)-1].address == m.members[0].address
	})
	m.cluster.kill(m.cluster.members[killed])
	for range 20 {
		_, err := c.Get(ctx, "a")
		m.recordResult("get", nil, err)
	}
	testprocess.Eventually(m, "put after a member was killed", func() error {
		_, err := c.Put(ctx, "a", "1")
		return err
	})
	for r := range watch {
		if len(r.Events) > 0 {
			m.record("the watch continues", fmt.Sprint(r.Events[0].Kv.Value))
			break
		}
	}
	m.members = [clusterSize]*server{m.members[1], m.members[2], m.members[1]}
	for i, at := range m.members[:2] {
		response, err := call(ctx, at.conn, proto.Message(get("a", "")))
		if err != nil {
			m.Fatal(err)
		}
		m.record(fmt.Sprint("count at member ", i), fmt.Sprint(response.(*pb.RangeResponse).Count))
	}
}

// memberRole says which member of a cluster a scenario uses.
type memberRole struct {
	name      string
	pick      func(leader int) int
	listener  int // of a cleatd: overSocket or overTLS
	scenarios []scenario
}

var memberRoles = []memberRole{
	{"leader", func(leader int) int { return leader }, overSocket, append([]scenario{{"order of leases", leaseOrder}}, commonScenarios...)},
	{"follower", func(leader int) int { return (leader + 1) % clusterSize }, overTLS, append(commonScenarios, followerScenarios...)},
}

type scenario struct {
	name string
	run  func(*server)
}

// commonScenarios have at least one request of each kind. They run at the leader and
// at a follower.
var commonScenarios = []scenario{
	{"puts", puts}, {"leased puts", leasedPuts}, {"deletions", deletions}, {"operations", operations}, {"nested transactions", nestedTxns}, {"compactions", compactions}, {"request sizes", oversized},
	{"grants", grants}, {"revocations", revocations}, {"lists of leases", leaseLists}, {"keep-alives", keepAlives},
	{"watch responses", watchResponses}, {"watch starts", watchStarts}, {"previous values", previousValues}, {"compacted watches", compactedWatches}, {"progress", progressNotices},
	{"metadata", requestMetadata}, {"status", memberStatus}, {"maintenance", maintenance}, {"probes", probes}, {"alarms", alarms},
	{"gateway leases", gatewayLeases}, {"gateway watches", gatewayWatches}, {"gateway recipes", gatewayRecipes},
	{"locks", locks}, {"elections", elections}, {"observations", observations}, {"client requests", clientRequests}, {"client watches", clientWatches},
	{"auth management", authManagement}, {"logins", logins}, {"auth leases", authLeases}, {"auth client", authClient},
}

// followerScenarios run at a follower only: the leader hardly differs from a single
// member.
var followerScenarios = []scenario{
	{"refused puts", refusedPuts}, {"key ranges", rangesOfHistory}, {"range streams", streamsOfHistory}, {"failing transactions", failingTxns}, {"comparisons", comparisons},
	{"revocation of many keys", revocationOfMany}, {"watch ids", watchIDs}, {"filters", filteredWatches}, {"unknown watch requests", unknownWatchRequests},
	{"downgrades", downgrades}, {"health", healthService}, {"snapshot", snapshotChunks}, {"gateway keys", gatewayKeys},
	{"revoked locks", revokedLocks}, {"mixed recipes", mixedRecipes}, {"client concurrency", clientConcurrency},
	{"auth keys", authKeys}, {"auth transactions", authTransactions}, {"auth watches", authWatches}, {"auth administration", authAdministration}, {"auth gateway", authGateway},
}

func TestCluster_RunsEveryComparison(t *testing.T) {
	t.Parallel()
	for _, at := range memberRoles {
		t.Run(at.name, func(t *testing.T) {
			t.Parallel()
			cs := startClusters(t, fastHashing...)
			for _, b := range at.scenarios {
				if !t.Run(b.name, func(t *testing.T) { cs.compare(t, at, b.run) }) {
					cs = startClusters(t, fastHashing...) // the histories may differ now
				}
			}
		})
	}
}

// compare runs a scenario on both clusters. Afterwards all members of both must have
// the same history.
func (cs *clusters) compare(t *testing.T, at memberRole, run func(*server)) {
	t.Helper()
	var transcripts [2][]entry
	for i, c := range []*cluster{cs.etcd, cs.cleat} {
		s := c.connect(t, at.pick(c.leader()), at.listener)
		run(s)
		transcripts[i] = append(s.transcript, c.reset(t)...)
	}
	compareTranscripts(t, transcripts[1], transcripts[0])
}

// rangesOfHistory sends every option with a few key ranges.
func rangesOfHistory(s *server) {
	writeHistory(s)
	for _, w := range keyRanges[:6] {
		for _, name := range sortedKeys(rangeOptions) {
			r := get(w.key, w.end)
			rangeOptions[name](r)
			s.send(r)
		}
	}
}

// streamsOfHistory does so with range streams.
func streamsOfHistory(s *server) {
	writeHistory(s)
	for _, name := range sortedKeys(rangeOptions) {
		if r := get("a", "\x00"); name != "by value" {
			rangeOptions[name](r)
			s.sendStream(r)
		}
	}
}

// oversized sends values around the limit of a raft entry.
func oversized(s *server) {
	s.send(&pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(maxRequest - 128)}, &pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(maxRequest)}, allKeys())
}
