// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// fullKV deletes at most room keys between two compactions.
type fullKV struct {
	clientv3.KV
	keys          []string // sorted
	room, deleted int
}

func (f *fullKV) find(op clientv3.Op) (from, to int) {
	from, _ = slices.BinarySearch(f.keys, string(op.KeyBytes()))
	to, _ = slices.BinarySearch(f.keys, string(op.RangeBytes()))
	return from, max(from, to)
}

func (f *fullKV) Get(_ context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	op, r := clientv3.OpGet(key, options...), &clientv3.GetResponse{Header: new(pb.ResponseHeader)}
	from, to := f.find(op)
	for _, key := range f.keys[from:min(to, from+int(op.Limit()))] {
		r.Kvs = append(r.Kvs, &mvccpb.KeyValue{Key: []byte(key)})
	}
	return r, nil
}

func (f *fullKV) Delete(_ context.Context, key string, options ...clientv3.OpOption) (*clientv3.DeleteResponse, error) {
	from, to := f.find(clientv3.OpDelete(key, options...))
	if f.deleted+to-from > f.room {
		return nil, rpctypes.ErrNoSpace
	}
	f.keys, f.deleted = slices.Delete(f.keys, from, to), f.deleted+to-from
	return &clientv3.DeleteResponse{Deleted: int64(to - from)}, nil
}

func (f *fullKV) Compact(context.Context, int64, ...clientv3.CompactOption) (*clientv3.CompactResponse, error) {
	f.deleted = 0
	return nil, nil
}

func TestPartialDelete(t *testing.T) {
	const n = 20000
	for name, c := range map[string]struct{ room, left int }{
		"large parts":                    {room: 2 * n},
		"parts shrink until they fit":    {room: 3000},
		"tiny parts would fill the disk": {room: 10, left: n},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fullKV{keys: []string{"/a"}, room: c.room, deleted: c.room}
			for i := range n {
				f.keys = append(f.keys, fmt.Sprintf("/old/%05d", i))
			}
			f.keys = append(f.keys, "/old0")
			r, err := partialDelete{f, time.Second, io.Discard}.run(t.Context(), clientv3.OpDelete("/old/", clientv3.WithPrefix()))
			switch {
			case len(f.keys) != 2+c.left || f.deleted != 0:
				t.Errorf("%s: %d keys are left, %d not compacted; want %d and 0", name, len(f.keys), f.deleted, 2+c.left)
			case c.left == 0 && (err != nil || r.Deleted != n):
				t.Errorf("%s: %v, %v", name, r, err)
			case c.left > 0 && (err == nil || !strings.Contains(err.Error(), "free disk space")):
				t.Errorf("%s: %v, want advice", name, err)
			}
		})
	}
}
