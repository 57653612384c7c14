// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/ctl/keyfile"
)

var firstEdit = []Write{
	{Key: "a", Value: []byte("new")}, {Key: "b\xff", Value: []byte("new")}, {Key: "c", Delete: true},
}

func stored(key, value string, revision int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), ModRevision: revision}
}

// revert merges the export of revision 1 again, with a saved record and a compacted history.
func revert(t *testing.T, applied *Applied, now *Content) (Merge, error) {
	t.Helper()
	loaded, err := DecodeApplied(applied.Encode())
	if err != nil {
		t.Fatal(err)
	}
	loaded.Reconcile(now)
	exported := new(keyfile.File)
	for _, w := range firstEdit {
		exported.Entries = append(exported.Entries, keyfile.Entry{Name: w.Key, Value: []byte("old")})
	}
	p, err := now.Plan(exported, true)
	if err != nil {
		t.Fatal(err)
	}
	base := (&store{err: rpctypes.ErrCompacted}).source()
	base.Revision = 1
	return p.Merge(t.Context(), base, &loaded)
}

func TestApplied_CoversWhatWasWritten(t *testing.T) {
	all := []*mvccpb.KeyValue{stored("a", "new", 2), stored("b\xff", "new", 3)}
	first := []*mvccpb.KeyValue{stored("a", "new", 2), stored("b\xff", "old", 1), stored("c", "old", 1)}
	theirs := []*mvccpb.KeyValue{stored("a", "new", 2), stored("b\xff", "theirs", 3), stored("c", "old", 1)}
	equal := []*mvccpb.KeyValue{stored("a", "new", 2), stored("b\xff", "new", 3), stored("c", "old", 1)}
	for _, c := range []struct {
		name            string
		done            *WriteResult // nil: the process was killed
		now             []*mvccpb.KeyValue
		ours, conflicts int
	}{
		{"all is written", &WriteResult{Revisions: []int64{2, 3}, Keys: 3}, all, 3, 0},
		{"killed after the last write", nil, all, 3, 0},
		{"killed after the first write", nil, first, 1, 0},
		{"an unknown write was made", &WriteResult{Revisions: []int64{2}, Keys: 1, Unknown: 2}, all, 3, 0},
		{"an unknown write was lost", &WriteResult{Revisions: []int64{2}, Keys: 1, Unknown: 2}, theirs, 1, 1},
		{"others made a refused write", &WriteResult{Revisions: []int64{2}, Keys: 1}, equal, 1, 1},
		{"others wrote later", &WriteResult{Revisions: []int64{2}, Keys: 2}, theirs, 1, 1},
		{"a restore removed the revision", &WriteResult{Revisions: []int64{9}, Keys: 3}, first, 0, 1},
	} {
		applied := new(Applied)
		applied.Begin(firstEdit)
		if c.done != nil {
			applied.Finish(firstEdit, *c.done)
		}
		m, err := revert(t, applied, &Content{Revision: 3, Records: c.now})
		if len(m.Ours) != c.ours || len(m.Conflicts) != c.conflicts || c.conflicts == 0 && err != nil {
			t.Errorf("%s: got %+v, %v", c.name, m, err)
		}
	}
}

func FuzzDecodeApplied(f *testing.F) {
	applied := new(Applied)
	applied.Finish(firstEdit, WriteResult{Revisions: []int64{2}, Keys: 1, Unknown: 2})
	f.Add(applied.Encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		first, err := DecodeApplied(data)
		if err != nil {
			return
		}
		second, err := DecodeApplied(first.Encode())
		if err != nil || !bytes.Equal(first.Encode(), second.Encode()) {
			t.Errorf("%s became %s, %v", first.Encode(), second.Encode(), err)
		}
		first.Reconcile(&Content{Revision: 2})
	})
}
