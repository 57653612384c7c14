// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdclient "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// sendRecipe sends a lock or election request.
func (s *server) sendRecipe(r proto.Message) proto.Message {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	response, err := callRecipe(ctx, recipe.NewLockClient(s.conn), recipe.NewElectionClient(s.conn), r)
	s.record(describe(r), outcome(r, response, err))
	if err != nil {
		return nil
	}
	return response
}

func callRecipe(ctx context.Context, locks recipe.LockClient, elections recipe.ElectionClient, r proto.Message) (proto.Message, error) {
	switch r := r.(type) {
	case *recipe.LockRequest:
		return locks.Lock(ctx, r)
	case *recipe.UnlockRequest:
		return locks.Unlock(ctx, r)
	case *recipe.CampaignRequest:
		return elections.Campaign(ctx, r)
	case *recipe.ProclaimRequest:
		return elections.Proclaim(ctx, r)
	case *recipe.LeaderRequest:
		return elections.Leader(ctx, r)
	case *recipe.ResignRequest:
		return elections.Resign(ctx, r)
	}
	return nil, fmt.Errorf("%T is not a lock or election request", r)
}

// startRecipe sends a lock or election request in the background. The returned
// function records its outcome.
func (s *server) startRecipe(ctx context.Context, r proto.Message) (finish func()) {
	type end struct {
		response proto.Message
		err      error
	}
	ended := make(chan end, 1)
	go func() {
		response, err := callRecipe(ctx, recipe.NewLockClient(s.conn), recipe.NewElectionClient(s.conn), r)
		ended <- end{response, err}
	}()
	return func() {
		e := <-ended
		s.record(describe(r), outcome(r, e.response, e.err))
	}
}

// awaitKey waits until a key exists. Earlier versions of it do not count.
func (s *server) awaitKey(key string) {
	s.Helper()
	c := s.client()
	w := etcdclient.NewWatcher(c)
	defer w.Close()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	for range w.Watch(ctx, key, etcdclient.WithRev(s.baseRevision+1), etcdclient.WithFilterDelete()) {
		if r, err := c.Get(ctx, key); err == nil && len(r.Kvs) > 0 {
			return
		}
	}
	s.Fatalf("%s: key %s was not created", s.name, key)
}

func (s *server) grantLeases(ids ...int64) {
	s.Helper()
	for _, id := range ids {
		s.send(&pb.LeaseGrantRequest{ID: id, TTL: 1000})
	}
}

func TestLocks(t *testing.T) { compareWithEtcd(t, tenantVariants, locks) }

func locks(s *server) {
	s.grantLeases(7, 8, 9)
	s.sendRecipe(&recipe.LockRequest{Name: []byte("l"), Lease: 7})
	s.sendRecipe(&recipe.LockRequest{Name: []byte("l"), Lease: 7})
	s.send(allKeys())
	finish := s.startRecipe(s.Context(), &recipe.LockRequest{Name: []byte("l"), Lease: 8})
	s.awaitKey("l/8")
	third := s.startRecipe(s.Context(), &recipe.LockRequest{Name: []byte("l"), Lease: 9})
	s.awaitKey("l/9")
	s.sendRecipe(&recipe.UnlockRequest{Key: []byte("l/7")})
	finish()
	s.send(&pb.LeaseRevokeRequest{ID: 8})
	third()
	s.sendRecipe(&recipe.UnlockRequest{Key: []byte("l/9")})
	s.sendRecipe(&recipe.UnlockRequest{Key: []byte("none")})
	s.sendRecipe(&recipe.UnlockRequest{})
	s.send(allKeys())
	for _, name := range []string{"", "/", "a/b", "\x00", "l\xff"} {
		s.sendRecipe(&recipe.LockRequest{Name: []byte(name), Lease: 7})
	}
	s.sendRecipe(&recipe.LockRequest{Name: []byte("l"), Lease: 99})
	s.sendRecipe(&recipe.LockRequest{Name: []byte("l"), Lease: -1})
	s.send(allKeys())
}

// The end of a lease deletes the key of a waiting client.
func TestLocks_LeaseEnds(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), revokedLocks) }

func revokedLocks(s *server) {
	s.grantLeases(7, 8)
	s.sendRecipe(&recipe.LockRequest{Name: []byte("l"), Lease: 7})
	finish := s.startRecipe(s.Context(), &recipe.LockRequest{Name: []byte("l"), Lease: 8})
	s.awaitKey("l/8")
	s.send(&pb.LeaseRevokeRequest{ID: 8}, &pb.LeaseRevokeRequest{ID: 7})
	finish()
	s.send(allKeys())
}

// A client that stops waiting leaves no key.
func TestLocks_CallerGivesUp(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		s.grantLeases(7, 8)
		for _, r := range []proto.Message{&recipe.LockRequest{Name: []byte("l"), Lease: 7}, &recipe.CampaignRequest{Name: []byte("e"), Lease: 7}} {
			s.sendRecipe(r)
		}
		for key, r := range map[string]proto.Message{"l/8": &recipe.LockRequest{Name: []byte("l"), Lease: 8}} {
			ctx, cancel := context.WithCancel(s.Context())
			finish := s.startRecipe(ctx, r)
			s.awaitKey(key)
			cancel()
			finish()
			s.awaitDeletion(key)
		}
		ctx, cancel := context.WithCancel(s.Context())
		finish := s.startRecipe(ctx, &recipe.CampaignRequest{Name: []byte("e"), Lease: 8, Value: []byte("x")})
		s.awaitKey("e/8")
		cancel()
		finish()
		s.awaitDeletion("e/8")
		s.send(allKeys())
	})
}

func (s *server) awaitDeletion(key string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	c := s.client()
	for r := range c.Watch(ctx, key, etcdclient.WithRev(s.baseRevision+1), etcdclient.WithFilterPut()) {
		if len(r.Events) > 0 {
			return
		}
	}
	s.Fatalf("%s: key %s was not deleted", s.name, key)
}

func TestElections(t *testing.T) { compareWithEtcd(t, tenantVariants, elections) }

func elections(s *server) {
	s.grantLeases(7, 8)
	name := []byte("e")
	s.sendRecipe(&recipe.LeaderRequest{Name: name})
	s.sendRecipe(&recipe.ProclaimRequest{})
	s.sendRecipe(&recipe.ResignRequest{})
	won := s.sendRecipe(&recipe.CampaignRequest{Name: name, Lease: 7, Value: []byte("one")}).(*recipe.CampaignResponse).Leader
	s.sendRecipe(&recipe.CampaignRequest{Name: name, Lease: 7, Value: []byte("one")})
	s.sendRecipe(&recipe.CampaignRequest{Name: name, Lease: 7, Value: []byte("another")})
	s.sendRecipe(&recipe.LeaderRequest{Name: name})
	s.sendRecipe(&recipe.ProclaimRequest{Leader: won, Value: []byte("two")})
	s.sendRecipe(&recipe.LeaderRequest{Name: name})
	finish := s.startRecipe(s.Context(), &recipe.CampaignRequest{Name: name, Lease: 8, Value: []byte("next")})
	s.awaitKey("e/8")
	s.sendRecipe(&recipe.LeaderRequest{Name: name})
	s.sendRecipe(&recipe.ResignRequest{Leader: won})
	finish()
	s.sendRecipe(&recipe.LeaderRequest{Name: name})
	s.sendRecipe(&recipe.ResignRequest{Leader: won})
	s.sendRecipe(&recipe.ProclaimRequest{Leader: won, Value: []byte("late")})
	s.sendRecipe(&recipe.ProclaimRequest{Leader: &recipe.LeaderKey{Lease: 7}})
	s.sendRecipe(&recipe.ResignRequest{Leader: &recipe.LeaderKey{Lease: 7}})
	s.sendRecipe(&recipe.ProclaimRequest{Leader: &recipe.LeaderKey{Name: name, Key: []byte("e/8"), Rev: 99, Lease: 8}})
	s.sendRecipe(&recipe.CampaignRequest{Name: name, Lease: 99})
	s.sendRecipe(&recipe.CampaignRequest{Lease: 8})
	s.send(allKeys())
}

// Locks and elections of the client library use the same keys as the server's.
func TestRecipesOfTheClientAndTheServer(t *testing.T) {
	compareWithEtcd(t, tenantVariants, mixedRecipes)
}

func mixedRecipes(s *server) {
	s.grantLeases(7, 8)
	c := s.client()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	session, err := concurrency.NewSession(c, concurrency.WithLease(7))
	if err != nil {
		s.Fatal(err)
	}
	mutex := concurrency.NewMutex(session, "l")
	s.recordResult("lock with the client library", nil, mutex.Lock(ctx))
	finish := s.startRecipe(ctx, &recipe.LockRequest{Name: []byte("l"), Lease: 8})
	s.awaitKey("l/8")
	s.recordResult("unlock with the client library", nil, mutex.Unlock(ctx))
	finish()
	s.recordResult("try lock with the client library", nil, mutex.TryLock(ctx))
	s.sendRecipe(&recipe.UnlockRequest{Key: []byte("l/8")})
	s.recordResult("try lock with the client library", nil, mutex.TryLock(ctx))
}

func TestObserve(t *testing.T) { compareWithEtcd(t, tenantVariants, observations) }

func observations(s *server) {
	s.grantLeases(7, 8)
	name := []byte("e")
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	early, err := recipe.NewElectionClient(s.conn).Observe(ctx, &recipe.LeaderRequest{Name: name})
	if err != nil {
		s.Fatal(err)
	}
	record := func(stream recipe.Election_ObserveClient) {
		s.Helper()
		response, err := stream.Recv()
		if err != nil && !errors.Is(err, io.EOF) {
			s.Fatal(err)
		}
		s.record("observed", outcome(nil, response, err))
	}
	won := s.sendRecipe(&recipe.CampaignRequest{Name: name, Lease: 7, Value: []byte("one")}).(*recipe.CampaignResponse).Leader
	record(early)
	late, err := recipe.NewElectionClient(s.conn).Observe(ctx, &recipe.LeaderRequest{Name: name})
	if err != nil {
		s.Fatal(err)
	}
	record(late)
	for _, value := range []string{"two", "three"} {
		s.sendRecipe(&recipe.ProclaimRequest{Leader: won, Value: []byte(value)})
		record(early)
		record(late)
	}
	finish := s.startRecipe(ctx, &recipe.CampaignRequest{Name: name, Lease: 8, Value: []byte("next")})
	s.awaitKey("e/8")
	s.sendRecipe(&recipe.ResignRequest{Leader: won})
	finish()
	record(early)
	record(late)
}

func TestGatewayRecipes(t *testing.T) { compareWithEtcd(t, cleatVariants, gatewayRecipes) }

func gatewayRecipes(s *server) {
	s.grantLeases(7, 8)
	s.post("/v3/lock/lock", `{"name":"@l","lease":"7"}`, `{"name":"@l","lease":7}`, `{"name":"@l","lease":"99"}`, `{`)
	s.post("/v3/lock/unlock", `{"key":"@l/7"}`, `{"key":"@l/7"}`, `{}`)
	s.post("/v3/election/leader", `{"name":"@e"}`, `{}`)
	s.post("/v3/election/campaign", `{"name":"@e","lease":"7","value":"@one"}`)
	s.post("/v3/election/leader", `{"name":"@e"}`)
	s.post("/v3/election/proclaim", `{"leader":{"name":"@e","key":"@e/7","rev":"4","lease":"7"},"value":"@two"}`, `{"leader":{"name":"@e","key":"@e/7","rev":"1","lease":"7"}}`, `{}`)
	s.post("/v3/election/resign", `{"leader":{"name":"@e","key":"@e/7","rev":"4","lease":"7"}}`, `{}`)
	s.fetch("GET", "/v3/lock/lock", "")
	s.fetch("GET", "/v3/election/observe", "")
}
