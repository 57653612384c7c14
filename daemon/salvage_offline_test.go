// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

var (
	salvages    = flag.Int("salvages", 16, "how many corrupted directories are salvaged")
	salvageSeed = flag.Uint64("salvage-seed", 0, "the seed of the first of them")
)

// salvageModel is a member's directory, and its keys at each revision.
type salvageModel struct {
	dir    string
	states []map[string]string
}

// newSalvageModel runs a member with many small files. With trimmed, its log loses its beginning.
func newSalvageModel(t *testing.T, raftLog string, trimmed, crashed bool) *salvageModel {
	o := testOptions(t, shortDir(t))
	o.Config.RaftLog = raftLog
	o.faults.raft = func(c *raft.Config) {
		c.SegmentBytes = 16 << 10
		if trimmed {
			c.SnapshotBytes, c.TrailingBytes = 24<<10, 1
		}
	}
	model, random := &salvageModel{o.Config.DataDir, []map[string]string{nil, {}}}, rand.New(rand.NewPCG(1, 2))
	m := startMember(t, o)
	for round := range 6 {
		model.write(m, random, 20)
		if round == 2 {
			_, err := m.client.Compact(testContext(t), 30)
			must(t, err)
		}
		must(t, m.member().storage.store.Flush())
	}
	if crashed {
		crashAlone(m, o, func(m *testMember) { model.write(m, random, 20) })
	} else {
		must(t, m.shutdown())
	}
	return model
}

func useSmallSegments(o *Options) {
	o.faults.raft = func(c *raft.Config) { c.SegmentBytes = 64 << 10 }
}

// crashAlone stops a single member with a change that is only in its log.
func crashAlone(m *testMember, o Options, change func(*testMember)) {
	t, state, flushed := m.t, filepath.Join(o.Config.DataDir, "state"), shortDir(m.t)
	must(t, m.shutdown(), os.CopyFS(flushed, os.DirFS(state)))
	useSmallSegments(&o) // and no snapshot
	m = startMember(t, o)
	change(m)
	must(t, m.shutdown(), os.RemoveAll(state), os.CopyFS(state, os.DirFS(flushed)))
}

// write makes one revision with each transaction, and deletes keys by range and by lease.
func (s *salvageModel) write(m *testMember, random *rand.Rand, txns int) {
	key := func(n int) string { return fmt.Sprintf("/app/%d/key-%03d", n/100, n) }
	for range txns {
		next, first := maps.Clone(s.states[len(s.states)-1]), random.IntN(400)
		from, to := key(first), key(first+3)
		maps.DeleteFunc(next, func(k, _ string) bool { return from <= k && k < to })
		ops := []clientv3.Op{clientv3.OpDelete(from, clientv3.WithRange(to))}
		for i := range 6 {
			k := key((first + 3 + 7*i) % 400)
			next[k] = randomValue(fmt.Sprint(k, len(s.states)), []int{20, 100, 200, 400}[random.IntN(4)])
			ops = append(ops, clientv3.OpPut(k, next[k]))
		}
		_, err := m.client.Txn(testContext(m.t)).Then(ops...).Commit()
		must(m.t, err)
		s.states = append(s.states, next)
	}
	last := s.states[len(s.states)-1]
	k, revoked := slices.Sorted(maps.Keys(last))[random.IntN(len(last))], maps.Clone(last)
	granted, err := m.client.Grant(testContext(m.t), 3600)
	must(m.t, err)
	_, err = m.client.Put(testContext(m.t), k, last[k], clientv3.WithLease(granted.ID))
	must(m.t, err)
	_, err = m.client.Revoke(testContext(m.t), granted.ID)
	must(m.t, err)
	delete(revoked, k)
	s.states = append(s.states, last, revoked)
}

// corruptAFile corrupts a random file, usually one with keys or entries.
func corruptAFile(t *testing.T, dir string, random *rand.Rand) (name, how string) {
	names := slices.Sorted(maps.Keys(hashFiles(t, dir)))
	if random.IntN(4) > 0 {
		hasData := regexp.MustCompile(`\.(sst|blob|wal)$|MANIFEST-\d+$|log\.db$`)
		names = slices.DeleteFunc(names, func(name string) bool { return !hasData.MatchString(name) })
	}
	name, how = names[random.IntN(len(names))], []string{"bit", "zeros", "noise", "truncation", "deletion"}[random.IntN(5)]
	path := filepath.Join(dir, name)
	data, err := os.ReadFile(path)
	must(t, err)
	if len(data) == 0 || how == "deletion" {
		must(t, os.Remove(path))
		return name, "deletion"
	}
	used := max(1, len(bytes.TrimRight(data, "\x00")))
	at := random.IntN(used)
	if random.IntN(4) == 0 { // a footer, an index or the last write
		at = used - 1 - random.IntN(min(used, 100))
	}
	switch sector := data[at&^511 : min(at|511+1, len(data))]; how {
	case "bit":
		data[at] ^= 1 << random.IntN(8)
	case "zeros":
		clear(sector)
	case "noise":
		for i := range sector {
			sector[i] = byte(random.Uint32())
		}
	case "truncation":
		data = data[:at]
	}
	write(t, path, string(data))
	return name, how
}

func hashFiles(t *testing.T, dir string) map[string][sha256.Size]byte {
	sums := map[string][sha256.Size]byte{}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		sums[name] = sha256.Sum256(data)
		return err
	}))
	return sums
}

// salvageDir also checks that the directory is unchanged, and that no other file remains.
func salvageDir(t *testing.T, dir string) (*repair.SalvageReport, error) {
	t.Helper()
	before, out := hashFiles(t, dir), shortDir(t)
	r, err := repair.Salvage(testContext(t), dir, filepath.Join(out, "salvaged.db"))
	if !maps.Equal(before, hashFiles(t, dir)) {
		t.Error("the directory has changed")
	}
	if left, _ := os.ReadDir(out); len(left) > 1 || (len(left) == 1) != (err == nil) {
		t.Errorf("%v remain after %v", left, err)
	}
	return r, err
}

// restoreSalvaged restores a snapshot with the key that its report names.
func restoreSalvaged(t *testing.T, r *repair.SalvageReport) Options {
	t.Helper()
	o, options := testOptions(t, shortDir(t)), restore.Options{File: r.File, KeepHistory: true}
	if r.ClusterKey != "" {
		options.ClusterKey, _ = os.ReadFile(r.ClusterKey)
	}
	if done, err := Restore(o, options); err != nil || done.Revision != r.Revision {
		t.Fatalf("restored revision %d: %v\n%s", done.Revision, err, r)
	}
	return o
}

// check compares the restored keys with the model. It returns how many are left out.
func (s *salvageModel) check(t *testing.T, r *repair.SalvageReport, mayLackLastWrites bool) (lost int) {
	store, err := kv.Open(kv.Options{Dir: filepath.Join(restoreSalvaged(t, r).Config.DataDir, "state")})
	must(t, err)
	view, err := store.View()
	must(t, err)
	got, previous := map[string]string{}, ""
	must(t, view.Changes(func(c kv.Change) error {
		key, value := string(c.Key), string(c.Record.Value())
		if want, exists := s.states[c.Main][key]; exists == c.Deleted || value != want {
			t.Errorf("%s has a version at revision %d that was not written", key, c.Main)
		}
		if key != previous && !c.Deleted {
			got[key] = value
		}
		previous = key
		return nil
	}), view.Close(), store.Close())
	reported, final := s.states[r.Revision], s.states[len(s.states)-1]
	all := maps.Clone(got)
	maps.Copy(all, reported)
	maps.Copy(all, final)
	for key := range all {
		switch {
		case got[key] == "" && r.Lost.Contains([]byte(key)):
			lost++
		case got[key] != reported[key]:
			t.Errorf("%s differs from revision %d", key, r.Revision)
		case got[key] != final[key] && !r.Unapplied.Keys.Contains([]byte(key)) && !r.LogCut && !r.Unplaced && !mayLackLastWrites:
			t.Errorf("%s is stale, and not reported", key)
		}
	}
	if wantCompacted := int64(30); !r.Compacted && r.Revision > 80 && view.Compacted() != wantCompacted {
		t.Errorf("the history is compacted at %d", view.Compacted())
	}
	return lost
}

func TestSalvageCommand_WritesNothingWrongAndReportsWhatIsMissing(t *testing.T) {
	var models [8]*salvageModel
	outcomes := map[string]int{}
	for seed := *salvageSeed; seed < *salvageSeed+uint64(*salvages); seed++ {
		kind := (seed ^ seed>>3) % 8
		if *salvages <= 16 {
			kind = []uint64{2, 4, 6, 7}[seed%4] // fewer members
		}
		if models[kind] == nil {
			models[kind] = newSalvageModel(t, []string{"wal", "boltdb"}[kind&1], kind&2 != 0, kind&4 != 0)
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			dir, model := shortDir(t), models[kind]
			must(t, os.CopyFS(dir, os.DirFS(model.dir)))
			name, how := corruptAFile(t, dir, rand.New(rand.NewPCG(seed, 0)))
			r, err := salvageDir(t, dir)
			t.Logf("kind %d, %s of %s: %v\n%v", kind, how, name, err, r)
			file, outcome := regexp.MustCompile(`sst$|blob$|\.wal$|MANIFEST|log\.db|wal-meta`).FindString(name), "whole"
			if err != nil {
				outcome = "refused"
				if !strings.HasPrefix(name, "state/") || kind&2 == 0 || !errors.Is(err, ErrConfig) {
					t.Fatal(err)
				}
			} else if lost := model.check(t, r, how == "zeros" && file == ".wal"); !r.Whole() { // zeros look like no write
				behind := int(r.Revision) < len(model.states)-1
				outcome = fmt.Sprintf("partial (keys lost %t, behind %t, unplaced %t, tables lost %t)", lost > 0, behind, r.Unplaced, len(r.Missing) > 0)
				if file == "" || how == "bit" && (file == ".wal" || file == "MANIFEST") {
					t.Error("the salvage is partial without need")
				}
				if r.Lost.Contains([]byte("/a")) && r.Lost.Contains([]byte("/b")) {
					outcome = "partial (no keys)"
				}
			} else if int(r.Revision) < len(model.states)-1 {
				outcome = "last writes zeroed"
			}
			outcomes[outcome+" "+file]++
		})
	}
	for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
		t.Logf("outcome: %3d %s", outcomes[outcome], outcome)
	}
}

// replaceIn overwrites the only occurrence of a text in the files of a pattern.
func replaceIn(t *testing.T, pattern, old, with string) {
	t.Helper()
	paths, _ := filepath.Glob(pattern)
	for _, path := range paths {
		if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(old)) {
			write(t, path, strings.Replace(string(data), old, with, 1))
			return
		}
	}
	t.Fatalf("%s has no %q", pattern, old)
}

func TestSalvageCommand_ReadsPastACorruptEntry(t *testing.T) {
	o := testOptions(t, shortDir(t))
	useSmallSegments(&o)
	crashAlone(startMember(t, o), o, func(m *testMember) {
		for i := 10; i < 30; i++ {
			m.mustPut(fmt.Sprint("key", i), fmt.Sprint("value-", i))
		}
	})
	segments := filepath.Join(o.Config.DataDir, "raft", "wal", "*.wal")
	replaceIn(t, segments, "value-25", "walue-25") // one bit
	r, err := salvageDir(t, o.Config.DataDir)
	if err != nil || !r.Whole() || r.Unconfirmed.Entries > 0 || r.Revision != 21 || !strings.Contains(r.String(), "--cluster-key") {
		t.Fatalf("after a flipped bit: %v\n%v", err, r)
	}
	if got, err := startMember(t, restoreSalvaged(t, r)).client.Get(testContext(t), "key25"); err != nil || string(got.Kvs[0].Value) != "value-25" {
		t.Errorf("the corrected entry: %v, %v", got, err)
	}
	replaceIn(t, segments, "walue-25", "????????")
	r, err = salvageDir(t, o.Config.DataDir)
	if err != nil || !r.LogCut || r.Revision != 16 || !strings.Contains(r.String(), `"key26"`) || strings.Contains(r.String(), `"key24"`) {
		t.Fatalf("after a lost entry: %v\n%v", err, r)
	}
}

func TestSalvageCommand_ReportsTheUnconfirmedWritesOfASurvivor(t *testing.T) {
	members := startThreeWith(t, useSmallSegments)
	members[0].mustPut("flushed", "v")
	dir := members[0].d.process.Config().DataDir
	served := crashAfterPuts(t, members, 2)
	r, err := salvageDir(t, dir)
	must(t, err)
	if keys := r.Unconfirmed.Keys; !r.Whole() || r.Alone || r.Revision != served || !keys.Contains([]byte("1")) || keys.Contains([]byte("flushed")) {
		t.Errorf("revision %d was served:\n%s", served, r)
	}
}

func TestSalvageCommand_SendsKeptDataToASpareMachine(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	m.mustPut("k", "v")
	must(t, m.shutdown())
	const restoreHere, restoreElsewhere = "Next, create a new cluster", "on a spare machine"
	r, err := salvageDir(t, o.Config.DataDir)
	must(t, err)
	if text := r.String(); !strings.Contains(text, restoreHere) || strings.Contains(text, restoreElsewhere) {
		t.Errorf("of a member:\n%s", text)
	}
	kept := filepath.Join(t.TempDir(), "kept", "20270104T224608Z")
	must(t, os.CopyFS(kept, os.DirFS(o.Config.DataDir)))
	for _, dir := range []string{kept, kept + "/"} {
		r, err := salvageDir(t, dir)
		must(t, err)
		if text := r.String(); strings.Contains(text, restoreHere) || !strings.Contains(text, restoreElsewhere) {
			t.Errorf("of %s:\n%s", dir, text)
		}
	}
}

func TestSalvageCommand_EnablesAuthenticationIfItsTableIsLost(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	m.mustPut("k", "v")
	const role = "Zq7-xW3_kV9" // it cannot be compressed
	_, err := m.client.RoleAdd(testContext(t), role)
	must(t, err)
	for i := range 100 { // so that the key is in another block
		must(t, m.put(fmt.Sprint("later", i), 100))
	}
	must(t, m.shutdown(), os.RemoveAll(filepath.Join(o.Config.DataDir, "raft")))
	replaceIn(t, filepath.Join(o.Config.DataDir, "state", "*.sst"), role, strings.ToUpper(role))
	r, err := salvageDir(t, o.Config.DataDir)
	if err != nil || !strings.Contains(r.String(), "authentication is enabled") {
		t.Fatalf("%v\n%v", err, r)
	}
	m = startMember(t, restoreSalvaged(t, r))
	m.has("k")
	if s, err := m.client.AuthStatus(testContext(t)); err != nil || !s.Enabled {
		t.Errorf("the restored cluster: %v, %v", s, err)
	}
}

func TestSalvageCommand_WarnsOfAnOutdatedMemberAndANewerFormat(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	must(t, m.member().Dir.WriteNote(datadir.OutdatedNote, "it has diverged"), m.shutdown())
	replaceIn(t, filepath.Join(o.Config.DataDir, "member.json"), `"format": 1`, `"format": 3`)
	r, err := salvageDir(t, o.Config.DataDir)
	must(t, err)
	for _, says := range []string{"it has diverged", "install a newer cleatd"} {
		if !strings.Contains(r.String(), says) {
			t.Errorf("the report does not say %q:\n%s", says, r)
		}
	}
}

// A joiner that has got only the beginning of the log has what the founder had when it was alone.
func TestSalvageCommand_WarnsOfAJoinerThatHasNotCaughtUp(t *testing.T) {
	o := advertisedOptions(t, "one")
	founder := startMember(t, o)
	founder.mustPut("early", "v")
	must(t, founder.shutdown())
	early, joiner := copyOptions(t, o), advertisedOptions(t, "two")
	by := startMember(t, o).invite(&admin.InviteRequest{})
	_, err := Join(joiner, &admin.JoinRequest{Token: by.Token, Address: by.Address}, nil)
	must(t, err)
	identity, err := os.ReadFile(filepath.Join(joiner.Config.DataDir, "member.json"))
	must(t, err)
	write(t, filepath.Join(early.Config.DataDir, "member.json"), string(identity))
	r, err := salvageDir(t, early.Config.DataDir)
	must(t, err)
	for _, says := range []string{"had not caught up", "Other members"} {
		if r.Whole() || !strings.Contains(r.String(), says) {
			t.Errorf("the report does not say %q:\n%s", says, r)
		}
	}
}

func TestSalvageCommand_Refuses(t *testing.T) {
	o, out := testOptions(t, shortDir(t)), shortDir(t)
	m, dir, file := startMember(t, o), o.Config.DataDir, filepath.Join(out, "new.db")
	refused := func(dir, file, says string) {
		t.Helper()
		if _, err := repair.Salvage(testContext(t), dir, file); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), says) {
			t.Errorf("%v does not say %q", err, says)
		}
	}
	refused(dir, file, "is in use")
	must(t, m.shutdown(), os.Symlink(filepath.Join(dir, "pki"), filepath.Join(out, "link")))
	refused(dir, filepath.Join(out, "link", "new.db"), "inside the data directory")
	refused(dir, out+"/link/../new.db", "inside the data directory")
	segments, elsewhere := filepath.Join(dir, "raft", "wal"), filepath.Join(shortDir(t), "wal")
	must(t, os.Rename(segments, elsewhere), os.Symlink(elsewhere, segments))
	refused(dir, filepath.Join(elsewhere, "new.db"), "inside the data directory")
	refused(dir, filepath.Join(out, "link"), "exists")
	refused(dir, filepath.Join(out, "missing", "new.db"), "cannot write beside")
	refused(shortDir(t), file, "neither state/ nor raft/")
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := repair.Salvage(canceled, dir, file); !errors.Is(err, context.Canceled) {
		t.Errorf("after an interrupt: %v", err)
	}
	if left, _ := os.ReadDir(out); len(left) != 1 {
		t.Errorf("%v remain", left)
	}
}
