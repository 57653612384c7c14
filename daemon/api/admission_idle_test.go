// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
)

// A starting kube-apiserver asks for all its Secrets in one page.
func TestIdleMemory_ServesListsThatExceedTheirPool(t *testing.T) {
	s := startSmall(t, 4*listBytes)
	var readers sync.WaitGroup
	for range 4 {
		c := pb.NewKVClient(s.dial(t))
		readers.Go(func() {
			if r, err := c.Range(t.Context(), listAll(), grpc.MaxCallRecvMsgSize(2*listBytes)); len(r.GetKvs()) != listBytes/listValueBytes {
				t.Errorf("%d keys, %v", len(r.GetKvs()), err)
			}
		})
	}
	readers.Wait()
	s.expectReleased(t)
}

func TestIdleMemory_UnreadListLeavesRoomForOtherReads(t *testing.T) {
	s := startSmall(t, 4*listBytes)
	abandon := s.startUnread(t, s.dialNarrow(t), listAll())
	page := listAll()
	page.Limit = 4
	if _, err := pb.NewKVClient(s.dial(t)).Range(t.Context(), page); err != nil || s.admission.Stats().Oversize == 0 {
		t.Errorf("a page: %v, beside %+v", err, s.admission.Stats())
	}
	abandon()
	s.expectReleased(t)
}

func TestIdleMemory_ServesRevisionsThatExceedTheirPool(t *testing.T) {
	const keys = 100
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 128 << 20 })}
	s.deleteMany(t, keys, 200_000, func() {})
	r := &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("k0"), PrevKv: true, StartRevision: s.store.Revision() - 1, Fragment: true}
	watchers := []*testWatch{s.watchStream(t), s.watchStream(t), s.watchStream(t)}
	var readers sync.WaitGroup
	for _, w := range watchers {
		w.create(r)
		readers.Go(func() {
			for events := 0; events < keys; {
				response, err := w.stream.Recv()
				events += len(response.GetEvents())
				if err != nil || response.Canceled {
					t.Errorf("after %d events: %q, %v", events, response.GetCancelReason(), err)
					return
				}
			}
		})
	}
	readers.Wait()
	s.expectReleased(t)
}

func TestAdmission_BurstOfLargePutsWaitsInItsClients(t *testing.T) {
	const puts = 64 // far more than the pool holds
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 128 << 20 })}
	s.limit(func(l *admission.Limits) { l.UploadTurn = time.Hour })
	held, release := context.WithCancel(t.Context())
	defer release()
	s.node.fail(nodeFaults{hold: func(context.Context) error { <-held.Done(); return nil }})
	var writers sync.WaitGroup
	for i := range puts {
		c := pb.NewKVClient(s.dial(t))
		writers.Go(func() {
			if _, err := c.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 900<<10)}); err != nil {
				t.Errorf("put %d: %v", i, err)
				release()
			}
		})
	}
	eventually(t, func() error {
		if f := s.admission.Stats(); f.WaitingRequests < puts/2 && held.Err() == nil {
			return fmt.Errorf("%+v", f)
		}
		return nil
	})
	release()
	writers.Wait()
	s.expectReleased(t)
}

// The first frames of so many requests fill the pool while their handlers wait for a turn.
func TestAdmission_BurstBeyondThePoolKeepsItsConnection(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 128 << 20 })}
	c, value := pb.NewKVClient(s.dial(t)), make([]byte, 256<<10)
	var writers sync.WaitGroup
	var served atomic.Int64
	for range 400 {
		writers.Go(func() {
			if _, err := c.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: value}); err == nil {
				served.Add(1)
			} else {
				wantStatus(t, "a put", err, rpctypes.ErrGRPCRequestTooManyRequests)
			}
		})
	}
	writers.Wait()
	if served.Load() == 0 {
		t.Error("no put was served")
	}
	s.expectReleased(t)
}

func TestWatch_UnreadSmallEventsCount(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	w := watchOn(t, s.dialNarrow(t))
	const watchers = 64 // twice the client's window; many events of one watcher could form a large response
	for range watchers {
		w.create(key("k"))
	}
	idle := s.admission.Stats().Open
	s.put(t, "k", strings.Repeat("v", 2<<10))
	eventually(t, func() error {
		if used := s.admission.Stats().Open - idle; used < 32<<10 {
			return fmt.Errorf("%d bytes are counted while the events are unread", used)
		}
		return nil
	})
	for range watchers {
		w.receive()
	}
	eventually(t, func() error {
		if used := s.admission.Stats().Open - idle; used != 0 {
			return fmt.Errorf("%d bytes are counted after all was read", used)
		}
		return nil
	})
}

func TestSnapshots_BeyondTheFirstNeedMemory(t *testing.T) {
	begun := make(chan struct{})
	s := startServer(t, func(c *Config) {
		c.Snapshot = func(ctx context.Context) (Snapshot, error) {
			close(begun)
			<-ctx.Done()
			return nil, ctx.Err()
		}
	})
	s.resize(budget.Sessions, snapshotBytes)
	c := pb.NewMaintenanceClient(s.dial(t))
	if _, err := c.Snapshot(t.Context(), new(pb.SnapshotRequest)); err != nil {
		t.Fatal(err)
	}
	<-begun
	second, err := c.Snapshot(t.Context(), new(pb.SnapshotRequest))
	if err == nil {
		_, err = second.Recv()
	}
	wantStatus(t, "a second snapshot", err, admission.ErrTooManyOpen)
}

func TestConnections_BeyondThePoolLearnTheReason(t *testing.T) {
	ours, s := newAuthority(t), startServer(t, nil)
	s.resize(budget.Sessions, 0)
	address := startTLS(t, s, ours.serverConfig(t))
	conn := clientOver(t, address, ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))).ActiveConnection()
	wantStatus(t, "a put", putKey(t.Context(), conn, "k"), nil)
	stream, err := pb.NewWatchClient(conn).Watch(t.Context())
	if err == nil {
		_, err = stream.Recv()
	}
	wantStatus(t, "a watch", err, admission.ErrTooManyOpen)
}
