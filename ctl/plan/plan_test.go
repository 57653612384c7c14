// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/keyfile"
)

// store serves ranges of a map. Its revision rises with each request.
type store struct {
	pb.KVClient
	prefix   string
	values   map[string]string
	requests int64
	err      error // of Range

	streams    int64
	goodChunks int
	fault      func(context.Context) error // called before each later chunk
}

func randomStore(seed uint64, prefix string, keys int) *store {
	random, s := rand.New(rand.NewPCG(seed, uint64(len(prefix)))), &store{prefix: prefix, values: map[string]string{}}
	for range keys {
		s.values[fmt.Sprint(random.IntN(500))] = "ab"[:random.IntN(3)]
	}
	return s
}

func (s *store) source() Source {
	s.requests = 0
	return Source{Client: clientv3.NewKVFromKVClient(s, nil), Prefix: s.prefix}
}

func (s *store) Range(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	s.requests++
	if s.requests > 1 && r.Revision != 1 {
		return nil, errors.New("the pages have different revisions")
	}
	records := s.recordsFrom(r.Key)
	n := int64(len(records))
	return &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: s.requests}, Kvs: records[:min(n, r.Limit)], Count: n, More: n > r.Limit}, s.err
}

func (s *store) recordsFrom(first []byte) []*mvccpb.KeyValue {
	var records []*mvccpb.KeyValue
	for _, name := range slices.Sorted(maps.Keys(s.values)) {
		if key := s.prefix + name; key >= string(first) {
			records = append(records, &mvccpb.KeyValue{Key: []byte(key), Value: []byte(s.values[name])})
		}
	}
	return records
}

func modelChanges(from, to *store) (changes []Change) {
	all := maps.Clone(from.values)
	maps.Copy(all, to.values)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		before, had := from.values[name]
		after, has := to.values[name]
		kind := Changed
		switch {
		case !had:
			kind = Added
		case !has:
			kind = Deleted
		case before == after:
			continue
		}
		changes = append(changes, Change{Kind: kind, Key: from.prefix + name, Old: []byte(before), New: []byte(after)})
	}
	return changes
}

func TestDiffAndPlan_AgreeWithAModel(t *testing.T) {
	for seed := range 25 {
		from, to := randomStore(uint64(seed), "/a/", seed%5*100), randomStore(uint64(seed), "", seed/5*100)
		want := fmt.Sprint(modelChanges(from, to))
		var got []Change
		err := Diff(t.Context(), from.source(), to.source(), func(c Change) error { got = append(got, c); return nil })
		if err != nil || fmt.Sprint(got) != want {
			t.Fatalf("seed %d: the difference is %v, %v\nwant %s", seed, got, err, want)
		}
		a, errA := from.source().Read(t.Context(), Limit{})
		b, errB := to.source().Read(t.Context(), Limit{})
		if err := errors.Join(errA, errB); err != nil {
			t.Fatal(err)
		}
		if p, err := a.Plan(b.File(false), true); err != nil || fmt.Sprint(p.Changes) != want {
			t.Fatalf("seed %d: the plan is %v, %v\nwant %s", seed, p, err, want)
		}
	}
}

func TestDiff_Streams(t *testing.T) {
	from, to, stop := randomStore(1, "", 500), randomStore(2, "", 500), errors.New("stop")
	err := Diff(t.Context(), from.source(), to.source(), func(Change) error { return stop })
	if !errors.Is(err, stop) || from.requests+to.requests != 2 {
		t.Errorf("%v after %d and %d pages", err, from.requests, to.requests)
	}
}

func TestRead_StopsAtTheLimit(t *testing.T) {
	s := randomStore(1, "", 500)
	for _, limit := range []Limit{{Keys: len(s.values) - 1}, {Bytes: 10}} {
		if _, err := s.source().Read(t.Context(), limit); !errors.Is(err, ErrTooLarge) || s.requests != 1 {
			t.Errorf("%+v: %v after %d pages", limit, err, s.requests)
		}
	}
}

func TestUnseen_IgnoresKeysOnLeases(t *testing.T) {
	now := &Content{Records: []*mvccpb.KeyValue{{Key: []byte("lock"), ModRevision: 3, Lease: 1}}}
	if keys := now.Unseen(&keyfile.File{Revision: 2}); len(keys) > 0 {
		t.Errorf("got %q, which a new export would also omit", keys)
	}
}
