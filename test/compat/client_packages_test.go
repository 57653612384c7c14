// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdclient "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"go.etcd.io/etcd/client/v3/ordering"
	"go.etcd.io/etcd/client/v3/snapshot"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// runOps records the results of operations.
func (s *server) runOps(kv etcdclient.KV, ops ...etcdclient.Op) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	for i, op := range ops {
		r, err := kv.Do(ctx, op)
		if err != nil {
			s.recordResult(fmt.Sprint("op ", i), nil, err)
			continue
		}
		s.recordResult(fmt.Sprint("op ", i), responseOf(r), nil)
	}
}

// recordEvents records the next n events, regardless of how they are split into
// responses.
func (s *server) recordEvents(step string, ch etcdclient.WatchChan, n int) {
	s.Helper()
	for n > 0 {
		r, open := <-ch
		if !open || r.Err() != nil {
			s.Fatalf("%s: %s: the watch ended: %v", s.name, step, r.Err())
		}
		n -= len(r.Events)
		for _, e := range r.Events {
			s.record(step, fmt.Sprint(e.Type, e.Kv, " before ", e.PrevKv))
		}
	}
}

func TestClientNamespace(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		s.grantLeases(7)
		s.send(put("a", "outside"), put("app", "outside"), put("app0", "outside"))
		kv, watcher, lease := namespace.NewKV(c.KV, "app/"), namespace.NewWatcher(c.Watcher, "app/"), namespace.NewLease(c.Lease, "app/")
		live := watcher.Watch(ctx, "", etcdclient.WithPrefix(), etcdclient.WithPrevKV())
		one := watcher.Watch(ctx, "b", etcdclient.WithRev(1))
		s.runOps(kv,
			etcdclient.OpPut("a", "1", etcdclient.WithLease(7)), etcdclient.OpPut("b", "1"), etcdclient.OpPut("a", "2", etcdclient.WithPrevKV(), etcdclient.WithIgnoreLease()),
			etcdclient.OpPut("", "x"), etcdclient.OpGet(""), etcdclient.OpGet("a"), etcdclient.OpGet("", etcdclient.WithPrefix()), etcdclient.OpGet("b", etcdclient.WithFromKey()),
			etcdclient.OpGet("a", etcdclient.WithRange("b")), etcdclient.OpGet("a", etcdclient.WithRev(99)),
			etcdclient.OpTxn([]etcdclient.Cmp{etcdclient.Compare(etcdclient.Value("a"), "=", "2"), etcdclient.Compare(etcdclient.Version("").WithPrefix(), ">", 0)},
				[]etcdclient.Op{etcdclient.OpPut("c", "1"), etcdclient.OpTxn(nil, []etcdclient.Op{etcdclient.OpGet("", etcdclient.WithPrefix()), etcdclient.OpDelete("b", etcdclient.WithPrevKV())}, nil)},
				[]etcdclient.Op{etcdclient.OpGet("a")}),
			etcdclient.OpDelete("", etcdclient.WithFromKey(), etcdclient.WithPrevKV()),
		)
		s.recordEvents("below the namespace", live, 7)
		s.recordEvents("one key", one, 2)
		s.runOps(kv, etcdclient.OpPut("z", "1", etcdclient.WithLease(7)))
		s.recordEvents("below the namespace", live, 1)
		remaining, err := lease.TimeToLive(ctx, 7, etcdclient.WithAttachedKeys())
		if err != nil {
			s.Fatal(err)
		}
		s.record("keys of the lease", fmt.Sprintf("%q", remaining.Keys))
		s.send(&pb.LeaseRevokeRequest{ID: 7})
		s.recordEvents("after the lease was revoked", live, 1)
		s.send(allKeys(), &pb.CompactionRequest{Revision: 5})
		s.recordWatch("compacted", <-watcher.Watch(ctx, "", etcdclient.WithPrefix(), etcdclient.WithRev(2)))
	})
}

// staleKV repeats an old response for a while, as a member that lags behind would.
type staleKV struct {
	etcdclient.KV
	response etcdclient.OpResponse
	left     int
}

func (s *staleKV) Do(ctx context.Context, op etcdclient.Op) (etcdclient.OpResponse, error) {
	s.left--
	if s.left >= 0 {
		return s.response, nil
	}
	return s.KV.Do(ctx, op)
}

func TestClientOrdering(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		behind := &staleKV{KV: c.KV}
		kv := ordering.NewKV(behind, func(_ etcdclient.Op, r etcdclient.OpResponse, before int64) error {
			s.record("order violation", fmt.Sprint(r.Get().Header.Revision, " after ", before))
			return nil
		})
		for i := range 3 {
			s.send(put("a", fmt.Sprint(i)))
			r, err := kv.Get(ctx, "a", etcdclient.WithSerializable())
			s.recordResult("serializable", (*pb.RangeResponse)(r), err)
			if i == 0 {
				behind.response = r.OpResponse()
			}
		}
		behind.left = 2
		r, err := kv.Get(ctx, "a")
		s.recordResult("behind", (*pb.RangeResponse)(r), err)
		txn, err := kv.Txn(ctx).If(etcdclient.Compare(etcdclient.Version("a"), ">", 9)).Else(etcdclient.OpGet("a"), etcdclient.OpPut("b", "1")).Commit()
		s.recordResult("transaction", (*pb.TxnResponse)(txn), err)
		behind.left = 99
		_, err = ordering.NewKV(behind, ordering.NewOrderViolationSwitchEndpointClosure(c)).Get(ctx, "a")
		s.recordResult("first response is old", nil, err)
		strict := ordering.NewKV(behind, ordering.NewOrderViolationSwitchEndpointClosure(c))
		behind.left = 0
		_, err = strict.Get(ctx, "a")
		s.recordResult("first response is current", nil, err)
		behind.left = 99
		_, err = strict.Get(ctx, "a")
		s.recordResult("all later responses are old", nil, err)
	})
}

// A mirror copies all keys in pages and then follows the changes. It fails when the
// revision that it needs has been compacted.
func TestClientMirror(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		for i := range 10 {
			r := &pb.TxnRequest{}
			for j := range 128 {
				r.Success = append(r.Success, opPut(fmt.Sprintf("k%d/%03d", i, j), "x"))
			}
			s.send(r)
		}
		s.send(put("a", "1"), put("z", "1"))
		for _, prefix := range []string{"", "k", "k3/", "none"} {
			syncer := mirror.NewSyncer(c, prefix, 0)
			pages, errs := syncer.SyncBase(ctx)
			for r := range pages {
				s.recordResult("page of "+prefix, (*pb.RangeResponse)(r), nil)
			}
			s.recordResult("base of "+prefix, nil, <-errs)
			updates := syncer.SyncUpdates(ctx)
			s.send(put(prefix+"new", "1"), del(prefix+"new", ""))
			s.recordEvents("update of "+prefix, updates, 2)
		}
		early := mirror.NewSyncer(c, "k", 3)
		s.send(&pb.CompactionRequest{Revision: 12, Physical: true})
		_, errs := early.SyncBase(ctx)
		s.recordResult("compacted base", nil, <-errs)
		s.recordWatch("compacted updates", <-early.SyncUpdates(ctx))
	})
}

func TestClientSnapshot(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		s.send(put("a", "1"), put("b", "2"), del("a", ""), &pb.LeaseGrantRequest{ID: 7, TTL: 1000}, &pb.PutRequest{Key: []byte("c"), Lease: 7})
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		config := etcdclient.Config{Endpoints: []string{s.target()}, TLS: s.tls}
		path := filepath.Join(s.TempDir(), "db")
		version, err := snapshot.SaveWithVersion(ctx, zap.NewNop(), config, path)
		s.recordResult("saved, of version "+maskStorageVersion(version), nil, err)
		info, err := os.Stat(path)
		if err != nil {
			s.Fatal(err)
		}
		s.record("size of the file", fmt.Sprint("modulo 512: ", info.Size()%512))
		for _, name := range []string{"key", "lease"} {
			s.record("bucket "+name, fmt.Sprint(buckets(s, path)[name]))
		}
		config.Endpoints = append(config.Endpoints, "another")
		_, err = snapshot.SaveWithVersion(ctx, zap.NewNop(), config, path)
		s.record("two endpoints are refused", fmt.Sprint(err != nil))
		cancel()
		_, err = snapshot.SaveWithVersion(ctx, zap.NewNop(), etcdclient.Config{Endpoints: []string{s.target()}, TLS: s.tls}, filepath.Join(s.TempDir(), "db"))
		s.recordResult("canceled", nil, err)
	})
}

func TestClientKubernetes(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c, err := kubernetes.New(etcdclient.Config{Endpoints: []string{s.target()}, TLS: s.tls, Logger: zap.NewNop()})
		if err != nil {
			s.Fatal(err)
		}
		defer c.Close()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		record := func(step string, response any, err error) { s.record(step, fmt.Sprintf("%+v %v", response, err)) }
		write := func(key, value string, expected int64, options kubernetes.PutOptions) {
			r, err := c.Kubernetes.OptimisticPut(ctx, key, []byte(value), expected, options)
			record(fmt.Sprint("put ", key, expected, options), r, err)
		}
		remove := func(key string, expected int64, options kubernetes.DeleteOptions) {
			r, err := c.Kubernetes.OptimisticDelete(ctx, key, expected, options)
			record(fmt.Sprint("delete ", key, expected, options), r, err)
		}
		s.grantLeases(7)
		for i := range 5 {
			write(fmt.Sprint("/registry/pods/", i), "pod", 0, kubernetes.PutOptions{})
		}
		write("/registry/pods/0", "taken", 0, kubernetes.PutOptions{GetOnFailure: true})
		write("/registry/pods/0", "taken", 0, kubernetes.PutOptions{})
		write("/registry/pods/0", "moved", 2, kubernetes.PutOptions{LeaseID: 7})
		write("/registry/pods/0", "late", 2, kubernetes.PutOptions{GetOnFailure: true})
		write("/registry/pods/9", "none", 2, kubernetes.PutOptions{GetOnFailure: true})
		write("/registry/pods/9", "none", 0, kubernetes.PutOptions{LeaseID: 99})
		for _, options := range []kubernetes.ListOptions{{}, {Limit: 2}, {Limit: 2, Continue: "/registry/pods/1\x00"}, {Revision: 3}, {Revision: 99}, {Limit: 1, Revision: 4, Continue: "/registry/pods/4"}} {
			r, err := c.Kubernetes.List(ctx, "/registry/pods/", options)
			record(fmt.Sprint("list ", options), r, err)
		}
		count, err := c.Kubernetes.Count(ctx, "/registry/pods/", kubernetes.CountOptions{})
		record("count", count, err)
		remove("/registry/pods/1", 9, kubernetes.DeleteOptions{GetOnFailure: true})
		remove("/registry/pods/1", 9, kubernetes.DeleteOptions{})
		remove("/registry/pods/1", 3, kubernetes.DeleteOptions{GetOnFailure: true})
		remove("/registry/pods/1", 3, kubernetes.DeleteOptions{GetOnFailure: true})
		s.send(&pb.LeaseRevokeRequest{ID: 7}, &pb.CompactionRequest{Revision: 7})
		for _, revision := range []int64{0, 3, 7, 99} {
			r, err := c.Kubernetes.Get(ctx, "/registry/pods/0", kubernetes.GetOptions{Revision: revision})
			record(fmt.Sprint("get at ", revision), r, err)
			list, err := c.Kubernetes.List(ctx, "/registry/", kubernetes.ListOptions{Revision: revision})
			record(fmt.Sprint("list at ", revision), list, err)
		}
	})
}

// recordEndpointUpdates records the next updates of a name.
func (s *server) recordEndpointUpdates(ch endpoints.WatchChannel) {
	s.Helper()
	var updates []string
	for _, u := range <-ch {
		updates = append(updates, fmt.Sprintf("%v %s %v", u.Op, u.Key, u.Endpoint))
	}
	s.record("updates", strings.Join(updates, "; "))
}

func TestClientEndpoints(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		manager, err := endpoints.NewManager(c, "service")
		if err != nil {
			s.Fatal(err)
		}
		s.grantLeases(7)
		first := endpoints.Endpoint{Addr: "127.0.0.1:1", Metadata: "the first"}
		s.recordResult("add", nil, manager.AddEndpoint(ctx, "service/1", first, etcdclient.WithLease(7)))
		updates, err := manager.NewWatchChannel(ctx)
		s.recordResult("watch", nil, err)
		s.recordEndpointUpdates(updates)
		s.recordResult("add", nil, manager.AddEndpoint(ctx, "service/2", endpoints.Endpoint{Addr: "127.0.0.1:2"}))
		s.recordEndpointUpdates(updates)
		s.recordResult("add outside the service", nil, manager.AddEndpoint(ctx, "elsewhere/2", first))
		s.recordResult("add with an unknown lease", nil, manager.AddEndpoint(ctx, "service/3", first, etcdclient.WithLease(99)))
		s.recordResult("several", nil, manager.Update(ctx, []*endpoints.UpdateWithOpts{
			endpoints.NewDeleteUpdateOpts("service/2"), endpoints.NewAddUpdateOpts("service/4", first), endpoints.NewAddUpdateOpts("service/5", first),
		}))
		s.recordEndpointUpdates(updates)
		s.recordResult("the same key twice", nil, manager.Update(ctx, []*endpoints.UpdateWithOpts{
			endpoints.NewAddUpdateOpts("service/6", first), endpoints.NewAddUpdateOpts("service/6", first),
		}))
		s.send(&pb.LeaseRevokeRequest{ID: 7})
		s.recordEndpointUpdates(updates)
		s.recordResult("delete", nil, manager.DeleteEndpoint(ctx, "service/4"))
		s.recordEndpointUpdates(updates)
		s.recordResult("delete again", nil, manager.DeleteEndpoint(ctx, "service/4"))
		all, err := manager.List(ctx)
		s.recordResult(fmt.Sprint("all: ", all), nil, err)
		s.send(allKeys())
	})
}

// startGreeter starts a server that knows one health service: its own name.
func startGreeter(t testing.TB, name string) (address string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	known := health.NewServer()
	known.SetServingStatus(name, healthpb.HealthCheckResponse_SERVING)
	g := grpc.NewServer()
	healthpb.RegisterHealthServer(g, known)
	ended := make(chan error, 1)
	go func() { ended <- g.Serve(listener) }()
	t.Cleanup(func() {
		g.Stop()
		<-ended
	})
	return listener.Addr().String()
}

// A connection by name follows the endpoint that the name has at the moment.
func TestClientResolver(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		manager, err := endpoints.NewManager(c, "greeters")
		if err != nil {
			s.Fatal(err)
		}
		byName, err := resolver.NewBuilder(c)
		if err != nil {
			s.Fatal(err)
		}
		conn, err := grpc.NewClient("etcd:///greeters", grpc.WithResolvers(byName), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			s.Fatal(err)
		}
		defer conn.Close()
		s.grantLeases(7)
		for _, name := range []string{"one", "two", "three"} {
			where := endpoints.Endpoint{Addr: startGreeter(s, name)}
			s.recordResult("add "+name, nil, manager.AddEndpoint(ctx, "greeters/it", where, etcdclient.WithLease(7)))
			for !greets(ctx, conn, name) {
				if ctx.Err() != nil {
					s.Fatalf("%s: the name does not resolve to %s", s.name, name)
				}
			}
			s.record("greeted by", name)
		}
		s.send(&pb.LeaseRevokeRequest{ID: 7}, get("greeters", "greeterz"))
	})
}

func greets(ctx context.Context, conn *grpc.ClientConn, name string) bool {
	r, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: name}, grpc.WaitForReady(true))
	return err == nil && r.Status == healthpb.HealthCheckResponse_SERVING
}

// recordCached records a response without its revisions, which depend on how often
// the clients took a key from each other.
func (s *server) recordCached(step string, r *etcdclient.GetResponse, err error) {
	s.Helper()
	if err != nil {
		s.recordResult(step, nil, err)
		return
	}
	text := fmt.Sprint(r.Count, r.More)
	for _, kv := range r.Kvs {
		text += fmt.Sprintf(" %s=%s, of version %d", kv.Key, kv.Value, kv.Version)
	}
	s.record(step, text)
}

// Two clients cache keys under leases. Each sees what the other writes, also after
// their leases have been revoked.
func TestClientLeasing(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		brief := concurrency.WithTTL(12) // a client notices the loss of its lease after a third of the TTL
		one, done, err := leasing.NewKV(c, "leased/", brief)
		if err != nil {
			s.Fatal(err)
		}
		defer done()
		other, finished, err := leasing.NewKV(s.client(), "leased/", brief)
		if err != nil {
			s.Fatal(err)
		}
		defer finished()
		read := func() {
			for _, kv := range []etcdclient.KV{one, other, one} {
				for _, key := range []string{"a", "b", "none"} {
					r, err := kv.Get(ctx, key)
					s.recordCached("get "+key, r, err)
				}
			}
			r, err := one.Get(ctx, "a", etcdclient.WithRange("c"))
			s.recordCached("get both", r, err)
		}
		write := func() {
			for _, kv := range []etcdclient.KV{one, other} {
				_, err := kv.Put(ctx, "a", "put")
				s.recordResult("put", nil, err)
				read()
				r, err := kv.Txn(ctx).If(etcdclient.Compare(etcdclient.Value("a"), "=", "put"), etcdclient.Compare(etcdclient.Version("none"), "=", 0)).
					Then(etcdclient.OpPut("b", "then"), etcdclient.OpGet("a")).Else(etcdclient.OpDelete("a")).Commit()
				s.recordResult("txn "+fmt.Sprint(r.Succeeded, len(r.Responses)), nil, err)
				read()
				gone, err := kv.Delete(ctx, "a")
				s.recordResult("delete "+fmt.Sprint(gone.Deleted), nil, err)
				read()
				gone, err = kv.Delete(ctx, "a", etcdclient.WithRange("c")) // not the clients' own keys below leased/
				s.recordResult("delete all "+fmt.Sprint(gone.Deleted), nil, err)
			}
		}
		write()
		r, err := c.Leases(ctx)
		if err != nil || len(r.Leases) != 2 {
			s.Fatalf("%s: want two leases: %v, %v", s.name, r, err)
		}
		for _, l := range r.Leases {
			_, err := c.Revoke(ctx, l.ID)
			s.recordResult("revoke a lease", nil, err)
		}
		// A client uses its old lease and cache until it notices the loss, which may
		// be during any request.
		for renewed := false; !renewed; {
			now, err := c.Leases(ctx)
			if err != nil {
				s.Fatalf("%s: the clients did not get new leases: %v", s.name, err)
			}
			renewed = len(now.Leases) == 2
		}
		for _, key := range []string{"a", "b", "none"} {
			_, err := c.Put(ctx, key, "by a third client")
			s.recordResult("put by a third client", nil, err)
			s.awaitValue(ctx, one, key, "by a third client") // that its cache is out of date
			s.awaitValue(ctx, other, key, "by a third client")
		}
		_, err = one.Delete(ctx, "none")
		s.recordResult("delete", nil, err)
		write()
		_, err = one.Get(ctx, "a", etcdclient.WithRev(9999))
		s.recordResult("a future revision", nil, err)
		_, err = one.Put(ctx, "", "x")
		s.recordResult("no key", nil, err)
		rest, err := c.Get(ctx, "a", etcdclient.WithRange("b\x00"))
		s.recordCached("final state", rest, err)
	})
}

func (s *server) awaitValue(ctx context.Context, kv etcdclient.KV, key, value string) {
	s.Helper()
	for {
		r, err := kv.Get(ctx, key)
		if err != nil {
			s.Fatalf("%s: %s does not become %s: %v", s.name, key, value, err)
		}
		if len(r.Kvs) == 1 && string(r.Kvs[0].Value) == value {
			return
		}
	}
}
