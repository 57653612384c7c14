// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// readingProxy is a proxy in front of a member, whose cached reads are counted.
type readingProxy struct {
	testing.TB
	pb.KVClient
	cached atomic.Int64
}

func startReading(t testing.TB, m *member, o Options) *readingProxy {
	t.Helper()
	p := &readingProxy{TB: t}
	o.OnCachedRead = func() { p.cached.Add(1) }
	p.KVClient = pb.NewKVClient(startProxy(t, m.conn, o))
	return p
}

func (p *readingProxy) get(r *pb.RangeRequest) *pb.RangeResponse {
	p.Helper()
	response, err := p.Range(p.Context(), r)
	if err != nil {
		p.Fatal(err)
	}
	return response
}

// awaitCached reads a range until the proxy answers. The member may restart meanwhile.
func (p *readingProxy) awaitCached(r *pb.RangeRequest) (response *pb.RangeResponse) {
	p.Helper()
	testprocess.Eventually(p, "the proxy answers", func() (err error) {
		before := p.cached.Load()
		response, err = p.Range(p.Context(), r)
		if err == nil && p.cached.Load() == before {
			return errors.New("the member has answered")
		}
		return err
	})
	return response
}

// readPrefix reads all keys from a to b.
func readPrefix() *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Serializable: true}
}

// writeAndRead has programs write a key each and read all of them, n times. They must
// see their own write, and never go back in time. Requests may fail.
func (p *readingProxy) writeAndRead(n int) {
	p.Helper()
	var programs sync.WaitGroup
	for i := range 4 {
		programs.Go(func() {
			key, last := fmt.Appendf(nil, "a%d", i), int64(0)
			for range n {
				written, err := p.Put(p.Context(), &pb.PutRequest{Key: key})
				if err != nil {
					continue
				}
				last = max(last, written.Header.Revision)
				r, err := p.Range(p.Context(), readPrefix())
				if err != nil {
					continue
				}
				own := slices.IndexFunc(r.Kvs, func(kv *mvccpb.KeyValue) bool { return string(kv.Key) == string(key) })
				if own < 0 || r.Kvs[own].ModRevision < written.Header.Revision || r.Header.Revision < last {
					p.Errorf("%s was written at revision %d, and revision %d was seen, but not in %v", key, written.Header.Revision, last, r)
					return
				}
				last = r.Header.Revision
			}
		})
	}
	programs.Wait()
}

func TestReadCache_ShowsProgramsTheirOwnWrites(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	p := startReading(t, m, Options{})
	p.awaitCached(readPrefix())
	p.writeAndRead(300)
	for range 2 { // restarts of the member
		p.awaitCached(readPrefix())
		var cut sync.WaitGroup
		cut.Go(func() {
			m.put(t, "a", "")
			m.cut()
		})
		p.writeAndRead(100)
		cut.Wait()
	}
}

func TestReadCache_LeavesOtherReadsToTheMember(t *testing.T) {
	m := startMember(t)
	revision := m.put(t, "a", "1")
	p := startReading(t, m, Options{})
	for name, change := range map[string]func(*pb.RangeRequest){
		"linearizable":                func(r *pb.RangeRequest) { r.Serializable = false },
		"of the past":                 func(r *pb.RangeRequest) { r.Revision = revision },
		"sorted after the limit":      func(r *pb.RangeRequest) { r.Limit, r.SortTarget = 1, pb.RangeRequest_MOD },
		"keys with lease, by value":   func(r *pb.RangeRequest) { r.KeysOnly, r.SortTarget = true, pb.RangeRequest_VALUE },
		"of a later version of etcd":  func(r *pb.RangeRequest) { r.ProtoReflect().SetUnknown([]byte{0xf8, 0x3f, 1}) },
		"with an unknown sort target": func(r *pb.RangeRequest) { r.SortTarget = 9 },
	} {
		p.awaitCached(readPrefix())
		before, r := p.cached.Load(), readPrefix()
		change(r)
		_, _ = p.Range(t.Context(), r) // the member may refuse it
		if p.cached.Load() != before {
			t.Errorf("the proxy has answered a read %s", name)
		}
	}
	for key, value := range map[string]string{rpctypes.TokenFieldNameGRPC: "secret", rpctypes.MetadataRequireLeaderKey: rpctypes.MetadataHasLeader} {
		p.awaitCached(readPrefix())
		before := p.cached.Load()
		_, _ = p.Range(metadata.AppendToOutgoingContext(t.Context(), key, value), readPrefix()) // likewise
		if p.cached.Load() != before {
			t.Errorf("the proxy has answered a read with the metadata %s", key)
		}
	}
}

func TestReadCache_ForgetsRangesWhenTheRightsChange(t *testing.T) {
	m := startMember(t)
	users := m.addAlice(t)
	responded := new(Answered)
	p := startReading(t, m, Options{Answered: responded})
	read := &pb.RangeRequest{Key: []byte("a"), Serializable: true}
	p.awaitCached(read)
	if _, err := users.RoleRevokePermission(t.Context(), &pb.AuthRoleRevokePermissionRequest{Role: "alice", Key: []byte("a")}); err != nil {
		t.Fatal(err)
	}
	responded.NoteUnknown() // a program may have changed them, so the next read asks
	for range 2 * repeatedReads {
		if r, err := p.Range(t.Context(), read); status.Code(err) != codes.PermissionDenied {
			t.Fatalf("got %v, %v after the right was revoked", r, err)
		}
	}
}

// The member restarts with a backup, which has fewer revisions.
func TestReadCache_FollowsTheRestoreOfABackup(t *testing.T) {
	t.Parallel()
	m, restored := startMember(t), startMember(t)
	for range 10 {
		m.put(t, "a", "lost")
	}
	revision := restored.put(t, "a", "restored")
	p := startReading(t, m, Options{})
	p.awaitCached(readPrefix())
	m.mu.Lock()
	m.socket = restored.socket
	m.mu.Unlock()
	m.cut()
	testprocess.Eventually(t, "the proxy answers from the backup", func() error {
		if r := p.awaitCached(readPrefix()); len(r.Kvs) != 1 || string(r.Kvs[0].Value) != "restored" || r.Header.Revision != revision {
			return fmt.Errorf("got %v", r)
		}
		return nil
	})
}

// The events that a copy has missed are compacted when the member is back.
func TestReadCache_BeginsAnewAfterARestart(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	m.put(t, "a", "1")
	p := startReading(t, m, Options{})
	p.awaitCached(readPrefix())
	m.setDown(true)
	revision := m.put(t, "a", "2")
	m.compact(t, revision)
	m.setDown(false)
	testprocess.Eventually(t, "the member answers again", func() error {
		_, err := p.Range(t.Context(), &pb.RangeRequest{Key: []byte("b")})
		return err
	})
	for range 2 {
		if r := p.get(readPrefix()); string(r.Kvs[0].Value) != "2" || r.Header.Revision < revision {
			t.Errorf("got %v", r)
		}
		p.awaitCached(readPrefix())
	}
}
