// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/raft/logstore"
)

// The names in the directory and the keys in its stable store.
const (
	stableFile     = "stable.db"
	walDir         = "wal"
	boltFile       = "log.db"
	snapshotsDir   = "labels"
	snapshotSuffix = ".label"
	installingFile = "installing"
	recoveringFile = "recovering"

	keyTerm   = "CurrentTerm"
	keyMember = "Member"
)

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// usedDirectory returns the directory of a stopped member with ten commands, a
// snapshot after the fifth, a truncated log, and a machine that is durable up
// to the last entry.
func usedDirectory(t *testing.T, kind string) string {
	t.Helper()
	dir := t.TempDir()
	m := open(t, dir, withLogStore(kind))
	m.write(t, strings.Repeat("x", soleMemberTrailingBytes+256<<10)) // the log is truncated in steps of 256 KiB
	for i := range 10 {
		m.write(t, fmt.Sprintf("line number %d", i))
		if i == 4 {
			m.snapshots.takeSnapshot()
		}
	}
	if err := m.state.Persist(0); err != nil {
		t.Fatal(err)
	}
	m.stop(t)
	return dir
}

// wantRefused opens a directory and wants an error that contains each of the
// words.
func wantRefused(t *testing.T, dir, kind string, words ...string) {
	t.Helper()
	m, err := tryOpen(t, dir, withLogStore(kind))
	if err == nil {
		m.stop(t)
		t.Fatalf("was opened, want an error with %q", words)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("error %q does not say %q", err, w)
		}
	}
	if setting := strings.Contains(err.Error(), "the setting is"); errors.Is(err, ErrDamaged) == setting {
		t.Errorf("error %q is ErrDamaged: %v", err, !setting)
	}
	if len(m.fatal) > 0 {
		t.Error("Fatal was called with what Open returned")
	}
}

// flipBit returns a function that changes one bit in each copy of text.
func flipBit(text string) func([]byte) []byte {
	return func(d []byte) []byte {
		changed := bytes.Clone([]byte(text))
		changed[2] ^= 1
		return bytes.ReplaceAll(d, []byte(text), changed)
	}
}

func TestDirectory_RefusesTheOtherLogStore(t *testing.T) {
	dir := usedDirectory(t, logstore.WAL)
	wantRefused(t, dir, logstore.BoltDB, filepath.Join(dir, "raft", walDir), `set it to "wal"`)
	dir = usedDirectory(t, logstore.BoltDB)
	wantRefused(t, dir, logstore.WAL, filepath.Join(dir, "raft", boltFile), `set it to "boltdb"`)
}

func TestDirectory_RefusesMissingFiles(t *testing.T) {
	for _, kind := range logStores {
		log := map[string]string{logstore.WAL: walDir, logstore.BoltDB: boltFile}[kind]
		for name, c := range map[string]struct {
			gone []string
			says []string
		}{
			"the vote":              {[]string{"raft/stable.db"}, []string{"stable.db is missing"}},
			"the log":               {[]string{"raft/" + log}, []string{log + " is missing"}},
			"the log and the state": {[]string{"raft/" + log, "raft/labels", "machine"}, []string{log, "is empty", "the log is lost"}},
			"the log and the vote":  {[]string{"raft/" + log, "raft/stable.db"}, []string{log + " is missing"}},
			"the label":             {[]string{"raft/labels"}, []string{"begins at entry", "is at entry 0"}},
			"the state":             {[]string{"machine"}, []string{"has applied entry 0", "is at entry"}},
		} {
			t.Run(kind+" "+name, func(t *testing.T) {
				dir := usedDirectory(t, kind)
				for _, missing := range c.gone {
					if err := os.RemoveAll(filepath.Join(dir, missing)); err != nil {
						t.Fatal(err)
					}
				}
				wantRefused(t, dir, kind, c.says...)
			})
		}
	}
}

// hraft never applies entries before the snapshot, so an older state would lack
// them.
func TestDirectory_RefusesAStateOlderThanTheSnapshot(t *testing.T) {
	dir := usedDirectory(t, logstore.WAL)
	if err := os.WriteFile(machinePath(dir), []byte(`{"Index": 3}`), 0o600); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, dir, logstore.WAL, "applied entry 3", "is at entry 9")
}

// New entries would have indexes that the state has applied already.
func TestDirectory_RefusesAStateNewerThanTheLog(t *testing.T) {
	dir := usedDirectory(t, logstore.WAL)
	if err := os.WriteFile(machinePath(dir), []byte(`{"Index": 1000}`), 0o600); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, dir, logstore.WAL, "applied entry 1000", "ends at entry 14")
}

// With a forgotten vote a member votes twice in a term, and two members lead.
func TestDirectory_RefusesAVoteOlderThanTheLog(t *testing.T) {
	dir := usedDirectory(t, logstore.WAL)
	stable := filepath.Join(dir, "raft", stableFile)
	old := read(t, stable)
	m := open(t, dir)
	m.write(t, "in the next term")
	m.stop(t)
	if err := os.WriteFile(stable, old, 0o600); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, dir, logstore.WAL, "it has lost writes", stable)
}

func TestDirectory_RefusesAnotherMembersLog(t *testing.T) {
	dir := usedDirectory(t, logstore.WAL)
	_, err := tryOpen(t, dir, func(c *Config) { c.Member = 8 })
	if err == nil || !strings.Contains(err.Error(), "0000000000000008") {
		t.Fatalf("err %v, want one that names the member", err)
	}
}

func TestDirectory_NamesTheCorruptFile(t *testing.T) {
	for name, c := range map[string]struct {
		kind, file string
		corruption func([]byte) []byte
	}{
		"an entry in a wal":          {logstore.WAL, "wal/*.wal", flipBit("line number 7")},
		"an entry in a bolt log":     {logstore.BoltDB, "log.db", flipBit("line number 7")},
		"the vote":                   {logstore.WAL, "stable.db", func(d []byte) []byte { return make([]byte, len(d)) }},
		"the vote cut short":         {logstore.WAL, "stable.db", func(d []byte) []byte { return d[:5000] }},
		"a bolt log":                 {logstore.BoltDB, "log.db", func(d []byte) []byte { return make([]byte, len(d)) }},
		"a bolt log cut short":       {logstore.BoltDB, "log.db", func(d []byte) []byte { return d[:9000] }},
		"the wal's metadata":         {logstore.WAL, "wal/wal-meta.db", func(d []byte) []byte { return make([]byte, len(d)) }},
		"a label":                    {logstore.WAL, "labels/*.label", func(d []byte) []byte { d[3] ^= 1; return d }},
		"a label that was cut short": {logstore.WAL, "labels/*.label", func(d []byte) []byte { return d[:4] }},
	} {
		t.Run(name, func(t *testing.T) {
			dir := usedDirectory(t, c.kind)
			files, err := filepath.Glob(filepath.Join(dir, "raft", c.file))
			if err != nil || len(files) != 1 {
				t.Fatalf("files %v, %v", files, err)
			}
			if err := os.WriteFile(files[0], c.corruption(read(t, files[0])), 0o600); err != nil {
				t.Fatal(err)
			}
			wantRefused(t, dir, c.kind, files[0])
		})
	}
}

// A new member learns a term before it gets its first entry, and looks like one
// that has lost its log.
func TestDirectory_WithoutALogIsNewOrCorrupt(t *testing.T) {
	c := newCluster(t)
	restart := func(key string, value uint64) error {
		s, err := logstore.OpenBolt(filepath.Join(c.dir, address(2), "raft", stableFile))
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.SetUint64([]byte(key), value), s.Close()); err != nil {
			t.Fatal(err)
		}
		m, err := c.tryStart(2)
		if err == nil {
			m.stop(t)
		}
		return err
	}
	c.start(2).stop(t)
	if err := restart(keyTerm, 5); err != nil {
		t.Errorf("a new member that knows a term: %v", err)
	}
	if err := restart(keyMember, 2); err == nil || !strings.Contains(err.Error(), "the log is lost") {
		t.Errorf("a member that had a log: %v", err)
	}
	if err := restart(keyMember, 3); !errors.Is(err, ErrWrongMember) {
		t.Errorf("another member's directory: %v, want ErrWrongMember", err)
	}
}

// The first start writes the member's id, the term and the first entry, among
// others.
func TestBootstrap_MayCrashAtAnyWrite(t *testing.T) {
	for steps := 0; ; steps++ {
		dir := t.TempDir()
		p := &crasher{writes: steps}
		m, err := tryOpen(t, dir, p.faults)
		if err == nil {
			p.crash()
			m.stop(t)
			if steps < 4 {
				t.Errorf("only %d steps were interrupted", steps)
			}
			return
		}
		m = open(t, dir)
		m.sync(t)
		m.write(t, "x")
		m.stop(t)
	}
}

// Damage would be answered by moving the data away.
func TestOpen_WhileAnotherProcessHoldsAFile(t *testing.T) {
	for _, file := range []string{stableFile, boltFile} {
		t.Run(file, func(t *testing.T) {
			dir := t.TempDir()
			with := func(c *Config) { c.LogStore = logstore.BoltDB }
			m := open(t, dir, with)
			path := filepath.Join(m.config.Dir, file)
			m.stop(t)
			holder, err := logstore.OpenBolt(path)
			if err != nil {
				t.Fatal(err)
			}
			defer func() {
				if err := holder.Close(); err != nil {
					t.Error(err)
				}
			}()
			_, err = tryOpen(t, dir, with)
			if err == nil || errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), path+": in use by another process") {
				t.Errorf("open: %v, want that another process uses %s", err, path)
			}
		})
	}
}

// Advice to discard the directory would lose what a newer version has written.
func TestDirectory_OfANewerVersionIsNotCorrupt(t *testing.T) {
	dir := usedDirectory(t, logstore.WAL)
	names, err := filepath.Glob(filepath.Join(dir, "raft", snapshotsDir, "*"+snapshotSuffix))
	if err != nil || len(names) != 1 {
		t.Fatalf("%q, %v", names, err)
	}
	data, err := os.ReadFile(names[0])
	if err == nil {
		err = os.WriteFile(names[0], newerSnapshot(data), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tryOpen(t, dir); !errors.Is(err, ErrFormat) || errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), names[0]) {
		t.Errorf("%v is not only ErrFormat", err)
	}
}

// newerSnapshot returns a snapshot file as a later version would write it.
func newerSnapshot(data []byte) []byte {
	data = bytes.Clone(data)
	data[0]++
	end := len(data) - 4
	binary.LittleEndian.PutUint32(data[end:], crc32.Checksum(data[:end], crc32.MakeTable(crc32.Castagnoli)))
	return data
}
