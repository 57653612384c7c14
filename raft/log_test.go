// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func entry(index uint64, command string) *hraft.Log {
	return &hraft.Log{Index: index, Term: 1, Data: groupOf(command)}
}

func TestLog_StopsTheMemberAfterAFailedWrite(t *testing.T) {
	var sick atomic.Bool
	m := open(t, t.TempDir(), logFailsWhile(&sick))
	m.write(t, "before")
	sick.Store(true)
	_, err := m.Propose(timeout(t), []byte("lost"))
	if !errors.Is(err, ErrUnknown) || !errors.Is(err, errDisk) {
		t.Fatalf("propose: %v, want ErrUnknown and its cause", err)
	}
	fatal := receive(t, m.fatal)
	if !errors.Is(fatal, errDisk) || !strings.Contains(fatal.Error(), filepath.Join(m.dir, "raft", walDir)) {
		t.Errorf("Fatal got %v, want the cause and the file", fatal)
	}
	sick.Store(false) // the member stays stopped when the disk recovers
	if _, err := m.Propose(timeout(t), []byte("after")); !errors.Is(err, ErrStopped) {
		t.Errorf("propose: %v, want ErrStopped", err)
	}
	if err := m.AwaitReadIndex(timeout(t)); !errors.Is(err, ErrStopped) {
		t.Errorf("sync: %v, want ErrStopped", err)
	}
	if err := m.ConfirmLeadership(timeout(t), 1); !errors.Is(err, ErrStopped) {
		t.Errorf("confirm: %v, want ErrStopped", err)
	}
	m.stop(t)
	if len(m.fatal) != 0 {
		t.Errorf("Fatal was called twice: %v", <-m.fatal)
	}
}

// raft-wal creates its next segment in the background, and only logs the error.
func TestLog_NamesTheSegmentThatCannotBeCreated(t *testing.T) {
	const size = 1 << 20
	m := open(t, t.TempDir(), func(c *Config) { c.SegmentBytes = size })
	m.sync(t)
	next := filepath.Join(m.dir, "raft", walDir, fmt.Sprintf("%020d-%016x.wal", m.Status().Last+3, 1))
	if err := os.WriteFile(next, nil, 0o600); err != nil { // so that it cannot be created
		t.Fatal(err)
	}
	for range 2 { // fill the segment
		m.write(t, strings.Repeat("x", size*2/3))
	}
	if _, err := m.Propose(timeout(t), []byte("finds no room")); !errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrUnknown", err)
	}
	fatal := receive(t, m.fatal)
	if !errors.Is(fatal, os.ErrExist) || !strings.Contains(fatal.Error(), next) {
		t.Errorf("Fatal got %v, want the cause and %s", fatal, next)
	}
}

// The last write is torn at random sectors. The entry is lost, and the log ends
// before it.
func TestLog_DropsATornWrite(t *testing.T) {
	dir := t.TempDir()
	m := open(t, dir)
	for i := range 20 {
		m.write(t, fmt.Sprintf("line %d", i))
	}
	m.stop(t)
	segment := segmentOf(t, dir)
	before := read(t, segment)
	m = open(t, dir)
	m.write(t, "line 20 "+strings.Repeat("x", 3000))
	m.stop(t)
	after := read(t, segment)

	from := 0
	for after[from] == before[from] {
		from++
	}
	to := len(bytes.TrimRight(after, "\x00"))
	chance := rand.New(rand.NewPCG(1, 2))
	for range 12 {
		cut := max(from, (from+chance.IntN(to-from))&^511)
		overwrite(t, segment, from, append(bytes.Clone(after[from:cut]), make([]byte, 4<<10+to-cut)...))
		m := open(t, dir)
		m.sync(t)
		if n := len(m.state.commands()); n != 20 && n != 21 {
			t.Fatalf("torn at %d of %d to %d: %d commands, want the 20 acknowledged", cut, from, to, n)
		}
		m.write(t, "goes on")
		m.stop(t)
	}
}

// overwrite replaces a part of a file: segments are large and mostly empty.
func overwrite(t *testing.T, path string, at int, data []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(data, int64(at)); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

func segmentOf(t *testing.T, dir string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "raft", walDir, "*.wal"))
	if err != nil || len(names) != 1 {
		t.Fatalf("segments %v, %v: want one", names, err)
	}
	return names[0]
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// rottenLog cannot read one entry.
type rottenLog struct {
	logstore.Store
	index uint64
	rot   func(*hraft.Log) error
}

func (s rottenLog) GetLog(index uint64, l *hraft.Log) error {
	if err := s.Store.GetLog(index, l); err != nil || index != s.index {
		return err
	}
	return s.rot(l)
}

var rots = map[string]func(*hraft.Log) error{
	"data":    func(l *hraft.Log) error { l.Data = append(l.Data, 0); return nil },
	"length":  func(*hraft.Log) error { return errors.New("short buffer") },
	"decoder": func(*hraft.Log) error { panic("out of range") },
}

func TestLog_ReplacesACorruptOldEntryByACheckpoint(t *testing.T) {
	for name, rot := range rots {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			one := c.start(1)
			one.write(t, "old")
			old := one.Status().Applied
			one.write(t, "new")
			one.snapshots.takeSnapshot()
			c.kill(1)
			c.start(1, func(o *Config) {
				o.faults.log = func(s logstore.Store) logstore.Store { return rottenLog{s, old, rot} }
			})
			two := c.join(2)
			c.agree(t, "old", "new")
			if two.installedTimes() != 1 {
				t.Errorf("installed %d checkpoints, want 1", two.installedTimes())
			}
		})
	}
}
