// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// roundInterval is the time between the starts of a tenant's rounds, however long they take.
	roundInterval = 200 * time.Millisecond
	// sessionSeconds is the TTL of the lock holder's leases.
	sessionSeconds = 10
)

// A tenant is a well-behaved user of the cluster. The function sends one round of its requests.
// Rounds may overlap.
type tenant func(context.Context, *recording)

// measure runs the tenants for as long as during takes, and waits for their last rounds.
func measure(t *testing.T, tenants []tenant, during func()) *recording {
	r := new(recording)
	var running sync.WaitGroup
	defer running.Wait()
	ticking, stop := context.WithCancel(t.Context())
	defer stop()
	for _, round := range tenants {
		running.Go(func() {
			for tick := time.Tick(roundInterval); ticking.Err() == nil; <-tick {
				running.Go(func() { round(t.Context(), r) })
			}
		})
	}
	during()
	return r
}

// controlPlane is a kube-apiserver with a prefix of its own, and a client that watches its ConfigMaps.
type controlPlane struct {
	*kubernetes
	title   string
	awaited sync.Map // by the name of a ConfigMap, a channel that its first event closes
}

func startControlPlane(t *testing.T, s *store, team, port string) tenant {
	t.Helper()
	c := &controlPlane{title: "kube-apiserver " + team}
	c.kubernetes = startKubernetes(t, s, port, s.issue(team),
		"--etcd-prefix=/"+team, "--etcd-compaction-interval=0",
		"--endpoint-reconciler-type=lease", // the default, which writes keys of its own
		"--lease-reuse-duration-seconds=1", // so that Events need new leases all the time
	)
	t.Cleanup(func() { // kube-apiserver only logs these, and hides them from its clients
		if strings.Contains(c.process.String(), "permission denied") {
			t.Errorf("%s needs more than its prefix", c.title)
		}
		if s.cleatd != nil && strings.Contains(c.process.String(), "watch chan error") {
			t.Errorf("cleat has canceled a watcher of %s", c.title)
		}
	})
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		// kube-apiserver closes the watch of a client that falls behind for a moment. The next
		// watch begins with the ConfigMaps that exist, which include the awaited ones.
		for err := c.watch(t.Context()); t.Context().Err() == nil; err = c.watch(t.Context()) {
			t.Logf("watching %s again: %v", c.title, err)
			<-time.After(roundInterval)
		}
	})
	return c.round
}

func (c *controlPlane) watch(ctx context.Context) error {
	stream, err := c.Watch(ctx, configMaps)
	if err != nil {
		return err
	}
	defer stream.Close()
	for events := json.NewDecoder(stream); ; {
		var event struct {
			Object struct{ Metadata struct{ Name string } }
		}
		if err := events.Decode(&event); err != nil {
			return err
		}
		if seen, awaited := c.awaited.LoadAndDelete(event.Object.Metadata.Name); awaited {
			close(seen.(chan struct{}))
		}
	}
}

// round takes a ConfigMap through its life, and reports that in an Event, which has a lease.
func (c *controlPlane) round(ctx context.Context, r *recording) {
	call := func(kind, method, path, body string) bool {
		send := func(ctx context.Context) error { return c.Call(ctx, method, path, body, nil) }
		return r.time(ctx, c.title, kind, send)
	}
	name, seen := strings.ToLower(rand.Text()), make(chan struct{})
	c.awaited.Store(name, seen)
	object := fmt.Sprintf(`{"metadata": {"name": %q}, "data": {"text": %q}}`, name, strings.Repeat(name, 40))
	began := time.Now()
	if call("write", "POST", configMaps, object) {
		var missing error
		select {
		case <-seen:
		case <-time.After(requestTimeout):
			missing = errors.New("the event has not arrived")
		}
		r.add(c.title, "write until its watch event", time.Since(began), missing)
		call("read", "GET", configMaps+"/"+name, "")
		call("write", "PATCH", configMaps+"/"+name, `{"data": {"more": "text"}}`)
		call("write", "DELETE", configMaps+"/"+name, "")
	}
	call("read", "GET", configMaps, "")
	call("read", "GET", "/readyz/etcd-readiness", "")
	const event = `{"metadata": {"name": %q},
		"involvedObject": {"kind": "ConfigMap", "namespace": "default", "name": %[1]q}}`
	call("write", "POST", "/api/v1/namespaces/default/events", fmt.Sprintf(event, name))
}

// lockHolder holds one lock throughout the test.
type lockHolder struct {
	client *clientv3.Client
	held   *concurrency.Mutex
}

func startLockHolder(t *testing.T, s *store) tenant {
	t.Helper()
	client := s.client(t, s.issue("locks").TLS(t))
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionSeconds))
	if err != nil {
		t.Fatal(err)
	}
	l := &lockHolder{client, concurrency.NewMutex(session, "/locks/held")}
	if err := l.held.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	return l.round
}

func (l *lockHolder) round(ctx context.Context, r *recording) {
	r.time(ctx, "lock holder", "write under its lock", l.writeUnderLock)
	began := time.Now()
	err := l.takeAnother(ctx)
	r.add("lock holder", "new session, lock, watch and release", time.Since(began), err)
}

func (l *lockHolder) writeUnderLock(ctx context.Context) error {
	response, err := l.client.Txn(ctx).If(l.held.IsOwner()).Then(clientv3.OpPut("/locks/guarded", "value")).Commit()
	if err == nil && !response.Succeeded {
		return errors.New("the lock is lost")
	}
	return err
}

// takeAnother needs a new lease, and a new watcher, which sees the release as a waiting contender would.
// Each step has the timeout of a request.
func (l *lockHolder) takeAnother(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(requestTimeout, cancel)
	defer timeout.Stop()
	session, err := concurrency.NewSession(l.client, concurrency.WithTTL(sessionSeconds), concurrency.WithContext(ctx))
	if err != nil {
		return fmt.Errorf("new session: %w", err)
	}
	defer session.Orphan()
	lock := concurrency.NewMutex(session, "/locks/"+rand.Text())
	timeout.Reset(requestTimeout)
	if err := lock.Lock(ctx); err != nil {
		return fmt.Errorf("lock: %w", err)
	}
	timeout.Reset(requestTimeout)
	released := l.client.Watch(ctx, lock.Key(), clientv3.WithRev(lock.Header().Revision+1))
	if err := lock.Unlock(ctx); err != nil {
		return fmt.Errorf("unlock: %w", err)
	}
	timeout.Reset(requestTimeout)
	if response := <-released; len(response.Events) == 0 {
		return fmt.Errorf("the watcher has no event: %v", errors.Join(response.Err(), ctx.Err()))
	}
	timeout.Reset(requestTimeout)
	if err := session.Close(); err != nil {
		return fmt.Errorf("close the session: %w", err)
	}
	return nil
}
