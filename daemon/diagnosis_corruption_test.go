// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

const (
	furnishedKeys = 45
	furnishedSize = 64 << 10
)

// filledMember returns the options of a stopped member with tables, a snapshot,
// and log entries after it.
func filledMember(t *testing.T, log string) Options {
	t.Helper()
	o := testOptions(t, shortDir(t))
	o.Config.RaftLog = log
	o.useSmallTables()
	// The log fits into one segment, which the tests read whole, with its preallocated part.
	o.faults.raft = func(c *raft.Config) { c.SnapshotBytes, c.SegmentBytes = 2<<20, 4<<20 }
	m := startMember(t, o)
	for i := range furnishedKeys {
		if i == furnishedKeys-5 {
			m.awaitSnapshot()
		}
		if err := m.put(fmt.Sprint(i), furnishedSize); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	return o
}

// awaitSnapshot waits for the first snapshot.
func (m *testMember) awaitSnapshot() {
	m.t.Helper()
	late := time.After(testTimeout)
	for {
		labels, err := filepath.Glob(filepath.Join(m.d.process.Dir.Path(), "raft", "labels", "*.label"))
		if err != nil {
			m.t.Fatal(err)
		}
		if len(labels) > 0 {
			return
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-late:
			m.t.Fatal("there is no snapshot")
		}
	}
}

// corruption returns the offsets of the corrupt bytes in a file.
type corruption func(whole []byte) []int

// byteAt damages one byte, at a percentage of the file without the zeros at its
// end.
func byteAt(hundredths int) corruption {
	return func(whole []byte) []int { return []int{(len(trimZeros(whole)) - 1) * hundredths / 100} }
}

// trimZeros removes the zeros at the end, with which the log is preallocated.
func trimZeros(whole []byte) []byte {
	zeros := make([]byte, 64<<10)
	for bytes.HasSuffix(whole, zeros) {
		whole = whole[:len(whole)-len(zeros)]
	}
	return bytes.TrimRight(whole, "\x00")
}

// afterEach damages the byte after each copy of a text, because bbolt keeps old
// pages.
func afterEach(text string) corruption {
	return func(whole []byte) []int {
		var at []int
		for from := 0; ; {
			i := bytes.Index(whole[from:], []byte(text))
			if i < 0 {
				return at
			}
			from += i + len(text)
			at = append(at, from)
		}
	}
}

func TestCorruption_ErrorNamesTheFile(t *testing.T) {
	made := map[string]Options{"wal": filledMember(t, "wal"), "boltdb": filledMember(t, "boltdb")}
	for name, c := range map[string]struct {
		log, file string
		spots     corruption
		says      string // beside the file's name
	}{
		"member.json, its form":          {"wal", "member.json", afterEach(`"for`), "is corrupt"},
		"member.json, the cluster":       {"wal", "member.json", afterEach(`"cluster_id": "`), "is corrupt"},
		"member.json, the log":           {"wal", "member.json", afterEach(`"raft_log": "`), "is corrupt"},
		"the manifest":                   {"wal", "state/MANIFEST-*", byteAt(50), "corrupt at byte"},
		"the options":                    {"wal", "state/OPTIONS-*", afterEach("block_size_threshold"), "invalid"},
		"the head of a segment":          {"wal", "raft/wal/*.wal", byteAt(0), "segment"},
		"an entry above the label":       {"wal", "raft/wal/*.wal", byteAt(95), "does not match its checksum"},
		"the last entry":                 {"wal", "raft/wal/*.wal", byteAt(100), "corrupt in the write"},
		"the list of segments":           {"wal", "raft/wal/wal-meta.db", afterEach(`"CreateTime":"20`), "does not match its checksum"},
		"the list of segments, its page": {"wal", "raft/wal/wal-meta.db", afterEach("wal-m"), ""},
		"an entry in boltdb":             {"boltdb", "raft/log.db", afterEach(randomValue("44", 20)), "does not match its checksum"},
		"the term":                       {"wal", "raft/stable.db", afterEach("Current"), ""},
		"the label":                      {"wal", "raft/labels/*.label", byteAt(50), "corrupt"},
	} {
		t.Run(name, func(t *testing.T) {
			o := copyDataDir(t, made[c.log])
			file := onlyMatch(t, o.Config.DataDir, c.file)
			flip(t, file, c.spots)
			d, err := Open(t.Context(), o)
			if err == nil {
				_ = d.Close()
				t.Fatalf("a member started on a damaged %s", filepath.Base(file))
			}
			t.Log(err)
			if !errors.Is(err, ErrConfig) {
				t.Errorf("systemd would try again and again: %v", err)
			}
			for _, want := range []string{o.Config.DataDir, filepath.Base(file), c.says} {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("%v does not say %q", err, want)
				}
			}
			if strings.Contains(err.Error(), "cleatd restore") != strings.Contains(err.Error(), "cleatd salvage") {
				t.Errorf("%v does not point to the steps for a last copy", err)
			}
			if strings.Contains(err.Error(), "\n") || strings.Contains(err.Error(), "goroutine") {
				t.Errorf("not one line: %q", err)
			}
		})
	}
}

// The member continues to serve requests.
func TestCorruption_ClusterKeyLocksTheCA(t *testing.T) {
	o := copyDataDir(t, filledMember(t, "wal"))
	flip(t, onlyMatch(t, o.Config.DataDir, "pki/cluster.key"), byteAt(50))
	m := startMember(t, o)
	if _, err := m.client.Put(testContext(t), "k", "v"); err != nil {
		t.Error(err)
	}
	if err := m.member().certificates.authority.Locked(); !errors.Is(err, pki.ErrClusterKey) {
		t.Errorf("locked for %v", err)
	}
}

// Some bytes contain nothing that was acknowledged.
func TestCorruption_HarmlessBytesAreIgnored(t *testing.T) {
	made := filledMember(t, "wal")
	for name, c := range map[string]struct {
		file  string
		spots corruption
	}{
		"LOCK tells only who holds it":                    {"LOCK", byteAt(0)},
		"below the label the state is read, not the log":  {"raft/wal/*.wal", byteAt(30)},
		"Pebble's own log is off":                         {"state/*.log", byteAt(50)},
		"its options are read, and then set anew":         {"state/OPTIONS-*", afterEach("bytes_per_sync=")},
		"a member's certificate is made anew from the CA": {"pki/member.pem", byteAt(20)},
		"a member's private key is made anew with it":     {"pki/member.pem", byteAt(90)},
	} {
		t.Run(name, func(t *testing.T) {
			o := copyDataDir(t, made)
			flip(t, onlyMatch(t, o.Config.DataDir, c.file), c.spots)
			m := startMember(t, o)
			m.checkKeys(furnishedKeys, furnishedSize)
			m.checkWorks()
		})
	}
}

// Blocks are checked when they are read, because reading all files at every
// start would take minutes. The client gets an error instead of a wrong value,
// and the member stops until an operator salvages it.
func TestCorruption_RecordStopsTheMemberThatReadsIt(t *testing.T) {
	const keys, size = 200, 4 << 10
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	for i := range keys {
		if err := m.put(fmt.Sprint(i), size); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	file := onlyMatch(t, o.Config.DataDir, "state", "*.blob")
	flip(t, file, byteAt(50))
	m = startMember(t, o)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for i := range keys {
		key := fmt.Sprint(i)
		r, err := m.client.Get(ctx, key)
		if err != nil {
			break
		}
		if len(r.Kvs) != 1 || string(r.Kvs[0].Value) != randomValue(key, size) {
			t.Errorf("key %s reads as %d records", key, len(r.Kvs))
		}
	}
	err := m.awaitExit()
	number, _, _ := strings.Cut(filepath.Base(file), ".")
	for _, want := range []string{filepath.Dir(file), number} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the member ended with %v, want %s", err, want)
		}
	}
	_, again := Open(t.Context(), o)
	for _, err := range []error{err, again} {
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd restore") || strings.Contains(err.Error(), "member remove") {
			t.Errorf("%v is not the advice for a single member", err)
		}
	}
	state := filepath.Dir(file)
	if err := os.Rename(filepath.Join(state, kv.CorruptFile), filepath.Join(state, kv.SalvageFile)); err != nil {
		t.Fatal(err)
	}
	m = startMember(t, o)
	lost, calls := 0, pb.NewKVClient(m.grpcConn())
	for i := range keys {
		if _, err := calls.Range(testContext(t), &pb.RangeRequest{Key: fmt.Append(nil, i), Serializable: true}); err != nil {
			lost++
		}
	}
	if lost == 0 || lost > keys/10 {
		t.Errorf("%d of %d keys cannot be salvaged", lost, keys)
	}
}

func TestCorruption_MemberOfAClusterIsToldToJoinAgain(t *testing.T) {
	m := startThreeWith(t, func(o *Options) { o.Config.RepairsPerDay = 0 })[0]
	remove := "cleatctl member remove " + hexid.Padded(m.d.process.Dir.MemberID())
	m.d.process.Fail(kv.ErrDamaged)
	if err := m.awaitExit(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), remove) || !strings.Contains(err.Error(), "cleatd join") {
		t.Errorf("the member exited with %v", err)
	}
}

// The names of JSON's fields are not case-sensitive, so some flips change nothing.
func TestCorruption_MemberFileIsRefusedOrUnchangedAfterAFlippedBit(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	identity := func(d *datadir.Dir) string {
		return fmt.Sprint(d.ClusterID(), d.MemberID(), d.Joined(), d.Advertise(), d.CheckRaftLog(o.Config.RaftLog))
	}
	want := identity(m.d.process.Dir)
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(o.Config.DataDir, "member.json")
	whole, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for at := range whole {
		flipped := bytes.Clone(whole)
		flipped[at] ^= 1 << (at % 8)
		write(t, file, string(flipped))
		d, err := Open(t.Context(), o)
		if err != nil {
			if !errors.Is(err, ErrConfig) {
				t.Errorf("%s: %v is not ErrConfig", flipped, err)
			}
			continue
		}
		got := identity(d.process.Dir)
		if err := d.Close(); err != nil || got != want {
			t.Errorf("%s: started as %+v, %v", flipped, got, err)
		}
	}
}

// A changed ID that is still valid is found by comparison with the other files.
func TestCorruption_WrongIDInMemberFile(t *testing.T) {
	o := testOptions(t, shortDir(t))
	if err := startMember(t, o).shutdown(); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(o.Config.DataDir, "member.json")
	whole, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{`"cluster_id": "`, `"member_id": "`} {
		other := bytes.Clone(whole)
		at := afterEach(id)(whole)[0] + 9
		other[at] = '0'
		if whole[at] == '0' {
			other[at] = '1'
		}
		if err := os.WriteFile(file, other, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "member.json names") {
			t.Errorf("another %s: %v", id, err)
		}
	}
	if err := os.WriteFile(file, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	startMember(t, o).checkWorks()
}

// copyDataDir returns options for a copy of the data directory.
func copyDataDir(t *testing.T, o Options) Options {
	t.Helper()
	next := testOptions(t, shortDir(t))
	next.Config.RaftLog = o.Config.RaftLog
	err := filepath.WalkDir(o.Config.DataDir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(o.Config.DataDir, path)
		if err != nil {
			return err
		}
		to := filepath.Join(next.Config.DataDir, rel)
		if d.IsDir() {
			return os.MkdirAll(to, 0o700)
		}
		whole, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return errors.Join(os.WriteFile(to, trimZeros(whole), 0o600), os.Truncate(to, int64(len(whole))))
	})
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// flip inverts the bits of the corrupt bytes.
func flip(t *testing.T, path string, spots corruption) {
	t.Helper()
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	places := spots(whole)
	if len(places) == 0 {
		t.Fatalf("%s has no such place", path)
	}
	for _, at := range places {
		if _, err := f.WriteAt([]byte{^whole[at]}, int64(at)); err != nil {
			t.Fatal(err)
		}
	}
}
