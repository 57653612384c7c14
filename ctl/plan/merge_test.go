// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cleatd/cleat/ctl/keyfile"
)

// sharedPrefix models one user who edits and applies an export of revision 1, while others
// write to the store.
type sharedPrefix struct {
	exported, file, lastApplied map[string]string

	stored   map[string]*mvccpb.KeyValue
	revision int64
	foreign  map[string]bool // the last write was somebody else's
	applied  Applied
}

func (m *sharedPrefix) write(w Write, foreign bool) {
	m.stored[w.Key], m.foreign[w.Key] = stored(w.Key, string(w.Value), m.revision), foreign
	if w.Delete {
		delete(m.stored, w.Key)
	}
}

func (m *sharedPrefix) apply(t *testing.T, seed uint64) {
	now, f := &Content{Revision: m.revision}, new(keyfile.File)
	for _, key := range slices.Sorted(maps.Keys(m.stored)) {
		now.Records = append(now.Records, m.stored[key])
	}
	for _, key := range slices.Sorted(maps.Keys(m.file)) {
		f.Entries = append(f.Entries, keyfile.Entry{Name: key, Value: []byte(m.file[key])})
	}
	p, err := now.Plan(f, true)
	if err != nil {
		t.Fatal(err)
	}
	m.applied.Reconcile(now)
	base := (&store{values: m.exported}).source()
	base.Revision = 1
	merged, err := p.Merge(t.Context(), base, &m.applied)
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range slices.Concat(merged.Theirs, merged.Conflicts) {
		if !m.foreign[key] {
			t.Fatalf("seed %d: the edit of %s is not written, although nobody else has changed it", seed, key)
		}
	}
	prunesUnseen := func(c Change) bool { return c.Kind == Deleted && c.Seen > 1 && !m.applied.Covers(c, 1) }
	if len(merged.Conflicts) > 0 || slices.ContainsFunc(merged.Ours, prunesUnseen) { // apply refuses both
		return
	}
	m.revision++
	writes := (&Plan{Changes: merged.Ours}).Writes()
	for _, w := range writes {
		if m.file[w.Key] == m.lastApplied[w.Key] {
			t.Fatalf("seed %d: %s is written, although the file has not changed it", seed, w.Key)
		}
		if old := string(m.stored[w.Key].GetValue()); m.foreign[w.Key] && old != "" && old != m.lastApplied[w.Key] {
			t.Fatalf("seed %d: the unseen value of %s is overwritten", seed, w.Key)
		}
		m.write(w, false)
	}
	m.applied.Finish(writes, WriteResult{Keys: len(writes), Revisions: []int64{m.revision}})
	m.applied.Complete(now, f.Entries, 1)
	m.lastApplied = maps.Clone(m.file)
}

func TestMerge_WritesEachEditOnceAndKeepsWhatOthersWrote(t *testing.T) {
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		exported := map[string]string{"a": "0", "b": "0"}
		m := &sharedPrefix{
			exported: exported, file: maps.Clone(exported), lastApplied: exported, revision: 1, foreign: map[string]bool{},
			stored: map[string]*mvccpb.KeyValue{"a": stored("a", "0", 1), "b": stored("b", "0", 1)},
		}
		for range 30 {
			key, value := []string{"a", "b", "c"}[random.IntN(3)], []string{"", "0", "1", "2"}[random.IntN(4)] // empty: deleted
			switch action := random.IntN(7); {
			case action == 0:
				m.revision++
				m.write(Write{Key: key, Value: []byte(value), Delete: value == ""}, true)
			case action > 3:
				m.apply(t, seed)
			case value == "":
				delete(m.file, key)
			default:
				m.file[key] = value
			}
		}
	}
}
