// SPDX-License-Identifier: Apache-2.0

package register

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// memory is a Store with one key, whose leases end when they are told to.
type memory struct {
	clientv3.KV
	clientv3.Lease
	clientv3.Watcher

	mu      sync.Mutex
	value   string
	owner   clientv3.LeaseID // of the key
	last    clientv3.LeaseID
	leases  map[clientv3.LeaseID]chan *clientv3.LeaseKeepAliveResponse
	watcher chan clientv3.WatchResponse
	down    error
}

func newMemory() *memory {
	return &memory{leases: map[clientv3.LeaseID]chan *clientv3.LeaseKeepAliveResponse{}}
}

// Close is a method of all three interfaces.
func (m *memory) Close() error { return nil }

func (m *memory) Grant(_ context.Context, _ int64) (*clientv3.LeaseGrantResponse, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.down != nil {
		return nil, m.down
	}
	m.last++
	m.leases[m.last] = make(chan *clientv3.LeaseKeepAliveResponse)
	return &clientv3.LeaseGrantResponse{ID: m.last}, nil
}

func (m *memory) Put(_ context.Context, key, value string, _ ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.value, m.owner = key+" "+value, m.last
	return &clientv3.PutResponse{Header: &pb.ResponseHeader{Revision: 2}}, nil
}

func (m *memory) KeepAlive(ctx context.Context, id clientv3.LeaseID) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	context.AfterFunc(ctx, func() { m.expire(id, false) })
	return m.leases[id], nil
}

// expire ends the renewal of a lease, and deletes its key if it has ended for the store,
// too.
func (m *memory) expire(id clientv3.LeaseID, everywhere bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c := m.leases[id]; c != nil {
		close(c)
		m.leases[id] = nil
	}
	if everywhere && m.owner == id {
		m.value = ""
	}
}

func (m *memory) Revoke(_ context.Context, id clientv3.LeaseID) (*clientv3.LeaseRevokeResponse, error) {
	m.mu.Lock()
	down := m.down
	m.mu.Unlock()
	if down == nil {
		m.expire(id, true)
	}
	return new(clientv3.LeaseRevokeResponse), down
}

// fail lets requests fail. With nil they work again.
func (m *memory) fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.down = err
}

func (m *memory) record() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.value
}

func (m *memory) Watch(ctx context.Context, _ string, _ ...clientv3.OpOption) clientv3.WatchChan {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := make(chan clientv3.WatchResponse, 1)
	m.watcher = c
	context.AfterFunc(ctx, func() { close(c) })
	return c
}

// fixture is a Registration whose check is a settable error.
type fixture struct {
	Registration
	store *memory

	mu       sync.Mutex
	health   error // under mu, like the rest
	reported []string
}

func newFixture(t *testing.T) *fixture {
	record, err := NewRecord("web", DefaultDomain, "10.0.0.1:80")
	if err != nil {
		t.Fatal(err)
	}
	record.TTL = 30
	f := &fixture{store: newMemory()}
	f.Registration = Registration{
		Store: f.store, Record: record, Request: time.Second, Interval: 5 * time.Second, Timeout: 3 * time.Second, Failures: 2,
		Check: func(ctx context.Context) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			if errors.Is(f.health, context.DeadlineExceeded) {
				<-ctx.Done()
			}
			return f.health
		},
		Added:   func() { f.report("added") },
		Removed: func(err error) { f.report("removed: %v", err) },
		Failed:  func(err error) { f.report("failed: %v", err) },
	}
	return f
}

func (f *fixture) report(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reported = append(f.reported, fmt.Sprintf(format, args...))
}

func (f *fixture) set(health error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.health = health
}

// after lets time pass, and checks what was reported and whether the record exists.
func (f *fixture) after(t *testing.T, d time.Duration, exists bool, want ...string) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	if got := strings.Join(f.reported, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("reported\n%s\nwant\n%s", got, strings.Join(want, "\n"))
	}
	f.reported = nil
	if f.store.record() != "" != exists {
		t.Errorf("the record is %q", f.store.record())
	}
}

// run runs the registration during a function, and returns its error.
func (f *fixture) run(t *testing.T, during func(t *testing.T)) (err error) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { err = f.Run(ctx); close(ended) }()
		during(t)
		cancel()
		<-ended
	})
	return err
}

func TestRegistration_FollowsTheCheck(t *testing.T) {
	f := newFixture(t)
	f.health = errors.New("sick")
	err := f.run(t, func(t *testing.T) {
		f.after(t, time.Minute, false, "failed: the check failed: sick")
		f.set(nil)
		f.after(t, 5*time.Second, true, "added")
		if want := `/skydns/local/skydns/web/10-0-0-1-80 {"host":"10.0.0.1","port":80,"ttl":30}`; f.store.record() != want {
			t.Errorf("the record is %s, want %s", f.store.record(), want)
		}
		f.set(errors.New("sick"))
		f.after(t, 5*time.Second, true) // one failure
		f.set(nil)
		f.after(t, 5*time.Second, true)
		f.set(context.DeadlineExceeded) // it hangs
		f.after(t, 9*time.Second, true)
		f.after(t, 5*time.Second, false, "removed: the check failed: no result within 3s")
		f.after(t, time.Minute, false)
		f.set(nil)
		f.after(t, 10*time.Second, true, "added")
	})
	if err != nil || f.store.record() != "" || strings.Join(f.reported, "") != "removed: <nil>" {
		t.Errorf("after the end: %v, the record %q, reported %q", err, f.store.record(), f.reported)
	}
}

func TestRegistration_ReturnsAfterALoss(t *testing.T) {
	f := newFixture(t)
	err := f.run(t, func(t *testing.T) {
		f.after(t, 0, true, "added")
		f.store.expire(1, true)
		const lost = "removed: its lease has expired, or somebody has deleted it"
		f.after(t, 2*time.Second, true, lost, "added")
		f.store.watcher <- clientv3.WatchResponse{Events: []*clientv3.Event{{}}}
		f.after(t, 2*time.Second, true, lost, "added")

		f.store.fail(errors.New("away"))
		f.store.expire(3, true)
		f.after(t, time.Minute, false, lost, "failed: grant a lease: away")
		f.store.fail(nil)
		f.after(t, 5*time.Second, true, "added")
		f.store.fail(errors.New("away"))
	})
	if err == nil || err.Error() != "remove the record, which otherwise expires within 30 seconds: away" {
		t.Errorf("without the cluster it ends with %v", err)
	}
}

// neighbour is a store that has the key of another instance.
type neighbour struct {
	*memory
	key string
}

func (n neighbour) Get(_ context.Context, prefix string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	if !strings.HasPrefix(n.key, prefix) {
		return new(clientv3.GetResponse), nil
	}
	return &clientv3.GetResponse{Kvs: []*mvccpb.KeyValue{{Key: []byte(n.key)}}}, nil
}

func TestRegistration_WarnsOfNamesThatCoreDNSMixes(t *testing.T) {
	const nested = `CoreDNS resolves "web.x" also to the instances of "api.web.x"`
	for _, c := range []struct{ name, other, want string }{
		{"web", "web/b", ""},
		{"web", "web2/api/b", ""},
		{"api.web", "web/api2/b", ""},
		{"company", "web/b", ""},
		{"web", "web/api/b", nested},
		{"api.web", "web/b", nested},
		{"any", "web/b", "CoreDNS treats the label any as a wildcard, so any.x also resolves to other services"},
	} {
		f := newFixture(t)
		var err error
		f.Record, err = NewRecord(c.name, "x", "10.0.0.1:80")
		if err != nil {
			t.Fatal(err)
		}
		var got string
		f.Store, f.Warned = neighbour{f.store, "/skydns/x/" + c.other}, func(text string) { got, _, _ = strings.Cut(text, ":") }
		if err := f.run(t, func(t *testing.T) { f.after(t, 0, true, "added") }); err != nil || got != c.want {
			t.Errorf("%+v: %q, %v", c, got, err)
		}
	}
}
