// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// withShortLog makes members keep only a short log. raft-boltdb truncates it
// exactly.
func withShortLog(o Options) Options {
	o.Config.RaftLog = "boltdb"
	o.faults.raft = func(c *raft.Config) { c.SnapshotBytes, c.TrailingBytes = 4<<10, 1 }
	return o
}

// cutLog writes until the log begins after entry past.
func (m *testMember) cutLog(past uint64) {
	m.t.Helper()
	for i := 0; m.member().consensus.node.Status().First <= past+1; i++ {
		m.mustPut(fmt.Sprint("filler ", i%50), strings.Repeat("x", 1000))
	}
}

// sameHistory fails unless all members have the same data.
func sameHistory(t *testing.T, members ...*testMember) {
	t.Helper()
	var first *clientv3.HashKVResponse
	for _, m := range members {
		if _, err := m.client.Get(testContext(t), "k"); err != nil { // it is as new as the others
			t.Fatal(err)
		}
		r, err := m.client.HashKV(testContext(t), m.client.Endpoints()[0], 0)
		if err != nil {
			t.Fatal(err)
		}
		if first == nil {
			first = r
		}
		if r.Hash != first.Hash || r.CompactRevision != first.CompactRevision || r.HashRevision != first.HashRevision {
			t.Errorf("%s: hash %d at %d since %d, another %d at %d since %d", m.d.process.Config().Name,
				r.Hash, r.HashRevision, r.CompactRevision, first.Hash, first.HashRevision, first.CompactRevision)
		}
	}
}

// The member was stopped until the others had truncated their logs.
func TestCheckpoint_CatchesUpAnAbsentMember(t *testing.T) {
	o := withShortLog(advertisedOptions(t, "three"))
	members := []*testMember{startMember(t, withShortLog(advertisedOptions(t, "one"))), startMember(t, withShortLog(advertisedOptions(t, "two"))), startMember(t, o)}
	invitation := members[0].invite(&admin.InviteRequest{Uses: 2})
	for _, m := range members[1:] {
		m.join(invitation)
		m.awaitVoter()
	}
	one, three := members[0], members[2]
	three.mustPut("k", "old")
	revoked, err := three.client.Grant(testContext(t), 1000)
	if err != nil {
		t.Fatal(err)
	}
	last := three.member().consensus.node.Status().Last
	if err := three.shutdown(); err != nil {
		t.Error(err)
	}

	if _, err := one.client.Revoke(testContext(t), revoked.ID); err != nil {
		t.Fatal(err)
	}
	came, err := one.client.Grant(testContext(t), 1000)
	if err != nil {
		t.Fatal(err)
	}
	mark, err := one.client.Put(testContext(t), "k", "new", clientv3.WithLease(came.ID))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := one.client.Compact(testContext(t), mark.Header.Revision); err != nil {
		t.Fatal(err)
	}
	for _, m := range members[:2] {
		m.cutLog(last)
	}

	three = startMember(t, o)
	sameHistory(t, members[0], members[1], three)
	if r, err := three.client.Leases(testContext(t)); err != nil || len(r.Leases) != 1 || r.Leases[0].ID != came.ID {
		t.Errorf("leases %v, %v, want the one that was granted meanwhile", r, err)
	}
	if r, err := three.client.TimeToLive(testContext(t), came.ID, clientv3.WithAttachedKeys()); err != nil || len(r.Keys) != 1 {
		t.Errorf("the lease has %v, %v", r, err)
	}
	w := nextResponse(t, three.client.Watch(testContext(t), "k", clientv3.WithRev(2)))
	if !errors.Is(w.Err(), rpctypes.ErrCompacted) || w.CompactRevision != mark.Header.Revision {
		t.Errorf("a watch from before the compaction: %+v", w)
	}
	w = nextResponse(t, three.client.Watch(testContext(t), "k", clientv3.WithRev(mark.Header.Revision)))
	if len(w.Events) != 1 || string(w.Events[0].Kv.Value) != "new" {
		t.Errorf("a watch from the compaction: %+v", w)
	}
	three.mustPut("k", "newest")
	sameHistory(t, members[0], members[1], three)
}

func TestCheckpoint_StartsANewMember(t *testing.T) {
	one := startMember(t, withShortLog(advertisedOptions(t, "one")))
	one.mustPut("k", "v")
	one.cutLog(1)
	two := startMember(t, withShortLog(advertisedOptions(t, "two")))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	sameHistory(t, one, two)
	three := startMember(t, withShortLog(advertisedOptions(t, "three")))
	three.join(two.invite(&admin.InviteRequest{}))
	three.awaitVoter()
	sameHistory(t, one, two, three)
	if err := one.shutdown(); err != nil {
		t.Error(err)
	}
	if r, err := three.client.Get(testContext(t), "k"); err != nil || len(r.Kvs) != 1 {
		t.Errorf("after the first has gone: %v, %v", r, err)
	}
}

// nextResponse waits for the next response of a watch.
func nextResponse(t *testing.T, w clientv3.WatchChan) clientv3.WatchResponse {
	t.Helper()
	select {
	case r := <-w:
		return r
	case <-time.After(testTimeout):
		t.Fatal("the watch sends nothing")
		return clientv3.WatchResponse{}
	}
}

// A learner answers every request, and forwards those that need the leader.
func TestLearner_ServesAllRequests(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{Learner: true}))
	c := two.client
	watched := c.Watch(testContext(t), "k", clientv3.WithCreatedNotify())
	if r := nextResponse(t, watched); !r.Created {
		t.Fatalf("watch: %+v", r)
	}
	one.mustPut("k", "1")
	for _, options := range [][]clientv3.OpOption{nil, {clientv3.WithSerializable()}} { // the linearizable get waits until the member has applied the put
		if r, err := c.Get(testContext(t), "k", options...); err != nil || len(r.Kvs) != 1 || r.Header.MemberId != two.d.process.Dir.MemberID() || r.Header.RaftTerm == 0 {
			t.Errorf("get with %d options: %v, %v", len(options), r, err)
		}
	}
	if r := nextResponse(t, watched); len(r.Events) != 1 || string(r.Events[0].Kv.Value) != "1" {
		t.Errorf("watch: %+v", r)
	}
	if err := c.RequestProgress(testContext(t)); err != nil {
		t.Error(err)
	}
	l, err := c.Grant(testContext(t), 100)
	if err != nil {
		t.Fatal(err)
	}
	if r, err := c.KeepAliveOnce(testContext(t), l.ID); err != nil || r.TTL != 100 {
		t.Errorf("keep alive: %v, %v", r, err)
	}
	txn := c.Txn(testContext(t)).If(clientv3.Compare(clientv3.Value("k"), "=", "1")).Then(clientv3.OpPut("k", "2"))
	if r, err := txn.Commit(); err != nil || !r.Succeeded {
		t.Errorf("txn: %v, %v", r, err)
	}
	if r, err := c.Status(testContext(t), c.Endpoints()[0]); err != nil || !r.IsLearner || r.Leader != one.d.process.Dir.MemberID() || len(r.Errors) != 0 {
		t.Errorf("status: %v, %v", r, err)
	}
}

func TestNoLeader_RequestsEndInTime(t *testing.T) {
	members := startThree(t)
	left, c := members[2], members[2].client
	if _, err := c.Put(testContext(t), "k", "v"); err != nil {
		t.Fatal(err)
	}
	lease, err := c.Grant(testContext(t), 1000)
	if err != nil {
		t.Fatal(err)
	}
	insists := clientv3.WithRequireLeader(testContext(t))
	watched := c.Watch(insists, "k", clientv3.WithCreatedNotify())
	nextResponse(t, watched)
	for _, m := range members[:2] {
		m.shutdown()
	}
	left.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Raft.Leader != 0 {
			return errors.New("a leader still")
		}
		return nil
	})
	if _, err := c.Put(insists, "k", "w"); !errors.Is(err, rpctypes.ErrNoLeader) {
		t.Errorf("put that requires a leader: %v", err)
	}
	left.respondsWithoutALeader(lease.ID)
	if r, err := c.Get(testContext(t), "k", clientv3.WithSerializable()); err != nil || len(r.Kvs) != 1 {
		t.Errorf("serializable: %v, %v", r, err)
	}
	if r, err := c.Status(testContext(t), c.Endpoints()[0]); err != nil || r.Leader != 0 || !slices.Contains(r.Errors, "etcdserver: no leader") {
		t.Errorf("status: %v, %v", r, err)
	}
	if r := nextResponse(t, watched); !errors.Is(r.Err(), rpctypes.ErrNoLeader) {
		t.Errorf("watch that requires a leader: %+v, %v", r, r.Err())
	}
}

// answersWithoutALeader sends each request that needs a leader without a
// deadline. The member must end it with etcd's error.
func (m *testMember) respondsWithoutALeader(lease clientv3.LeaseID) {
	m.t.Helper()
	conn, id := m.grpcConn(), m.d.process.Dir.MemberID()
	kv, leases, members := pb.NewKVClient(conn), pb.NewLeaseClient(conn), pb.NewClusterClient(conn)
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}}}
	closed := "https://" + testprocess.ClosedAddress(m.t) // of a member that is added once there is a leader
	calls := map[string]func(context.Context) error{
		"put":              unary(kv.Put, &pb.PutRequest{Key: []byte("k")}),
		"linearizable get": unary(kv.Range, &pb.RangeRequest{Key: []byte("k")}),
		"txn":              unary(kv.Txn, &pb.TxnRequest{Success: []*pb.RequestOp{put}}),
		"delete":           unary(kv.DeleteRange, &pb.DeleteRangeRequest{Key: []byte("k")}),
		"compact":          unary(kv.Compact, &pb.CompactionRequest{Revision: 1}),
		"lease grant":      unary(leases.LeaseGrant, &pb.LeaseGrantRequest{TTL: 10}),
		"lease revoke":     unary(leases.LeaseRevoke, &pb.LeaseRevokeRequest{ID: int64(lease)}),
		"lease timetolive": unary(leases.LeaseTimeToLive, &pb.LeaseTimeToLiveRequest{ID: int64(lease)}),
		"member list":      unary(members.MemberList, &pb.MemberListRequest{Linearizable: true}),
		"member add":       unary(members.MemberAdd, &pb.MemberAddRequest{PeerURLs: []string{closed}}),
		"member remove":    unary(members.MemberRemove, &pb.MemberRemoveRequest{ID: id}),
		"member update":    unary(members.MemberUpdate, &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{closed}}),
		"member promote":   unary(members.MemberPromote, &pb.MemberPromoteRequest{ID: id}),
		"lease keepalive": func(ctx context.Context) error {
			stream, err := leases.LeaseKeepAlive(ctx)
			if err != nil {
				return err
			}
			if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease)}); err != nil {
				return err
			}
			_, err = stream.Recv()
			return err
		},
	}
	type response struct {
		call string
		err  error
	}
	responses := make(chan response, len(calls))
	for name, call := range calls {
		go func() { responses <- response{name, call(m.t.Context())} }() // ends with the test at the latest
	}
	for late := time.After(testTimeout); len(calls) > 0; {
		select {
		case a := <-responses:
			delete(calls, a.call)
			if text := status.Convert(a.err).Message(); text != "etcdserver: request timed out" && text != "etcdserver: no leader" {
				m.t.Errorf("%s: %v", a.call, a.err)
			}
		case <-late:
			m.t.Fatalf("no answer to %v", slices.Collect(maps.Keys(calls)))
		}
	}
}

// unary turns a call into a function that returns only its error.
func unary[Q, A any](call func(context.Context, Q, ...grpc.CallOption) (A, error), request Q) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := call(ctx, request)
		return err
	}
}

// watchDir returns a function that reports whether a file was renamed in a
// directory, and whether the directory was opened after that, or at all without
// a rename. It is opened only to sync it.
func watchDir(t *testing.T, dir string) (seen func() (renamed, opened bool)) {
	t.Helper()
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(watch) }) // holds nothing
	if _, err := unix.InotifyAddWatch(watch, dir, unix.IN_OPEN|unix.IN_MOVED_TO); err != nil {
		t.Fatal(err)
	}
	return func() (renamed, opened bool) {
		t.Helper()
		raw := make([]byte, 64<<10)
		n, err := unix.Read(watch, raw)
		if err != nil && !errors.Is(err, unix.EAGAIN) {
			t.Fatal(err)
		}
		for raw = raw[:max(n, 0)]; len(raw) > 0; {
			mask, name := binary.NativeEndian.Uint32(raw[4:]), binary.NativeEndian.Uint32(raw[12:])
			switch {
			case mask&unix.IN_MOVED_TO != 0:
				renamed, opened = true, false
			case mask&unix.IN_ISDIR != 0 && name == 0: // not a directory in it
				opened = true
			}
			raw = raw[unix.SizeofInotifyEvent+name:]
		}
		return renamed, opened
	}
}

// If a power loss removes the name of the log file, the synced entries in it are
// lost.
func TestRaftLog_DirectorySyncedBeforeAcknowledgement(t *testing.T) {
	o := testOptions(t, shortDir(t))
	if err := startMember(t, o).shutdown(); err != nil {
		t.Fatal(err)
	}
	starting := watchDir(t, filepath.Join(o.Config.DataDir, "raft"))
	m := startMember(t, o)
	if _, opened := starting(); !opened {
		t.Error("the log's directory was not synced")
	}
	if err := m.shutdown(); err != nil {
		t.Error(err)
	}
}

func TestLock_ExcludesClientsOfTwoFollowers(t *testing.T) {
	members := leaderFirst(t)
	const rounds = 20
	var both errgroup.Group
	for _, m := range members[1:] {
		session, err := concurrency.NewSession(m.client, concurrency.WithContext(testContext(t)))
		if err != nil {
			t.Fatal(err)
		}
		both.Go(func() error {
			lock := concurrency.NewMutex(session, "lock/")
			for range rounds {
				if err := lock.Lock(testContext(t)); err != nil {
					return err
				}
				if err := m.increment(testContext(t)); err != nil {
					return err
				}
				if err := lock.Unlock(testContext(t)); err != nil {
					return err
				}
			}
			return session.Close()
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	if r, err := members[0].client.Get(testContext(t), "count"); err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != fmt.Sprint(2*rounds) {
		t.Errorf("the count is %v, %v", r, err)
	}
}
