// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// oldStore returns a store with three keys that is behind.
func oldStore(t testing.TB, fs vfs.FS) *Store {
	t.Helper()
	s := open(t, fs)
	for i := range 3 {
		put(t, s, uint64(i+1), fmt.Sprint("old", i), "y")
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	return s
}

// checkContent reports whether a store contains n new keys or is still the old
// one; anything else is an error.
func checkContent(s *Store, n int) (isNew bool, err error) {
	r, err := s.Range(everything, ReadOptions{})
	if err != nil {
		return false, err
	}
	before, after := 0, 0
	for _, rec := range r.Records {
		if bytes.HasPrefix(rec.Key(), []byte("old")) {
			before++
		} else {
			after++
		}
	}
	switch {
	case before == 3 && after == 0 && s.AppliedIndex() == 3 && s.Revision() == 4:
		return false, nil
	case before == 0 && after == n && s.AppliedIndex() == uint64(n) && s.Revision() == int64(n+1):
		return true, nil
	}
	return false, fmt.Errorf("%d old keys and %d new ones at index %d, revision %d", before, after, s.AppliedIndex(), s.Revision())
}

func restore(s *Store, from io.Reader) error {
	p, err := s.PrepareRestore(from, nil)
	if err != nil {
		return err
	}
	return errors.Join(p.Install(), p.Close())
}

func TestRestore_CorruptCheckpointChangesNothing(t *testing.T) {
	whole := checkpoint(t, 50)
	s := oldStore(t, vfs.NewMem())
	defer s.Close()
	chance := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		stream := bytes.Clone(whole)
		at := chance.IntN(len(stream))
		what := fmt.Sprint("cut at ", at)
		if chance.IntN(2) == 0 {
			stream = stream[:at]
		} else {
			what = fmt.Sprint("a flipped bit at ", at)
			stream[at] ^= 1 << chance.IntN(8)
		}
		err := restore(s, bytes.NewReader(stream))
		if !errors.Is(err, ErrDamagedCheckpoint) && !errors.Is(err, ErrFormat) {
			t.Fatalf("%s of %d: %v, want ErrDamagedCheckpoint", what, len(whole), err)
		}
		if isNew, err := checkContent(s, 50); err != nil || isNew {
			t.Fatalf("%s: new %v, %v", what, isNew, err)
		}
	}
	put(t, s, 4, "old3", "z") // it still accepts writes
	if err := restore(s, bytes.NewReader(checkpoint(t, 3))); !errors.Is(err, ErrOldCheckpoint) {
		t.Errorf("an older one: %v", err)
	}
	failing := io.MultiReader(bytes.NewReader(whole[:len(whole)/2]), errorReader{})
	if err := restore(s, failing); !errors.Is(err, errGone) {
		t.Errorf("a connection that breaks: %v", err)
	}
}

var errGone = errors.New("connection lost")

type errorReader struct{}

func (errorReader) Read([]byte) (int, error) { return 0, errGone }

// A crash or a disk failure at any write leaves either the old or the new
// content.
func TestRestore_IsAtomicWhenInterrupted(t *testing.T) {
	const n = 40
	stream := checkpoint(t, n)
	sawOld, sawNew := false, false
	for step := int64(0); ; step++ {
		mem := vfs.NewCrashableMem()
		_ = oldStore(t, mem).Close()
		var left atomic.Int64
		left.Store(1 << 40)
		fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && left.Add(-1) < 0 {
				return errGone
			}
			return nil
		}))
		s, err := Open(Options{Dir: "db", FS: fs})
		if err != nil {
			t.Fatal(err)
		}
		left.Store(step)
		err = restore(s, bytes.NewReader(stream))
		finished := left.Load() >= 0
		crashed := open(t, mem.CrashClone(vfs.CrashCloneCfg{}))
		isNew, wrong := checkContent(crashed, n)
		if wrong != nil {
			t.Fatalf("step %d: %v", step, wrong)
		}
		if err == nil && !isNew {
			t.Fatalf("step %d: restored, and lost by a crash", step)
		}
		sawOld, sawNew = sawOld || !isNew, sawNew || isNew
		_ = crashed.Close()
		left.Store(1 << 40)
		if !errors.Is(err, ErrFailed) { // otherwise Pebble is blocked in Fatalf
			_ = s.Close()
		}
		if finished {
			break
		}
	}
	if !sawOld || !sawNew {
		t.Errorf("saw the old state %v, the new one %v: the test is invalid", sawOld, sawNew)
	}
}

// Reads and Wait continue while the whole content is replaced.
func TestRestore_DoesNotInterruptReaders(t *testing.T) {
	const n = 200
	stream := checkpoint(t, n)
	s := oldStore(t, vfs.NewMem())
	defer s.Close()
	stop, read := make(chan struct{}), make(chan error, 4)
	for range cap(read) {
		go func() {
			for {
				select {
				case <-stop:
					read <- nil
					return
				default:
				}
				if r, err := s.Range(everything, ReadOptions{}); err != nil || len(r.Records) == 0 {
					read <- fmt.Errorf("%d records, %w", len(r.Records), err)
					return
				}
			}
		}()
	}
	waited := make(chan error, 1)
	go func() { waited <- s.Wait(t.Context(), n) }()
	if err := restore(s, bytes.NewReader(stream)); err != nil {
		t.Fatal(err)
	}
	if err := <-waited; err != nil {
		t.Error(err)
	}
	close(stop)
	for range cap(read) {
		if err := <-read; err != nil {
			t.Error(err)
		}
	}
	events, next, err := s.Events(everything, 2, n+1, 1<<20)
	if err != nil || len(events) != n || next != n+2 {
		t.Errorf("%d events up to %d, %v: want the history of the new state", len(events), next, err)
	}
	put(t, s, n+1, "more", "z")
	if isNew, err := checkContent(s, n); isNew || err == nil {
		t.Error("a put after the restore changed nothing")
	}
}

// The caller of PrepareRestore can inspect the side tables and refuse the
// checkpoint.
func TestRestore_CanBeRefusedOrAbandoned(t *testing.T) {
	from := open(t, vfs.NewMem())
	defer from.Close()
	b := from.NewBatch()
	b.Set('x', []byte("k"), []byte("v"))
	if err := b.Commit(9); err != nil {
		t.Fatal(err)
	}
	b.Close()
	stream := checkpointOf(t, from)
	fs := vfs.NewMem()
	s := oldStore(t, fs)
	defer s.Close()
	refused := errors.New("refused")
	_, err := s.PrepareRestore(bytes.NewReader(stream), func(table byte, key, value []byte) error {
		return fmt.Errorf("%w: %c %s %s", refused, table, key, value)
	})
	if !errors.Is(err, refused) || !strings.Contains(err.Error(), "x k v") {
		t.Errorf("prepare: %v", err)
	}
	p, err := s.PrepareRestore(bytes.NewReader(stream), nil)
	if err != nil || p.Index() != 9 {
		t.Fatalf("prepare: %v", err)
	}
	put(t, s, 10, "old3", "y")
	if err := p.Install(); !errors.Is(err, ErrOldCheckpoint) {
		t.Errorf("install into a store that has advanced: %v, want ErrOldCheckpoint", err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
	if left, err := fs.List("db/restore"); err == nil {
		t.Errorf("%q is left", left)
	}
}

// A restore ends the wait for a pending compaction.
func TestRestore_FinishesPendingCompactions(t *testing.T) {
	stream := checkpoint(t, 50)
	s := oldStore(t, vfs.NewMem())
	defer s.Close()
	s.compactor.stop()
	s.compactor = &compactor{store: s, wake: make(chan struct{}, 1), quit: make(chan struct{})} // it does not run, so the compaction stays pending
	done := make(chan struct{})
	s.compactor.enqueue(&compaction{rev: 3, hashed: make(chan struct{}), done: done})
	if err := restore(s, bytes.NewReader(stream)); err != nil {
		t.Fatal(err)
	}
	<-done
}

// A member that is behind hashes the history of a compaction, is stopped before it
// deletes anything, and gets the state of one that has not hashed it.
func TestRestore_KeepsTheHashOfAnUnfinishedCompaction(t *testing.T) {
	const compacted = 3
	content := func() (s *Store, hash uint32) {
		s = newStore(t)
		for i := range uint64(4) {
			put(t, s, i+1, "k", "v")
		}
		h, err := s.HashKV(compacted)
		if err != nil {
			t.Fatal(err)
		}
		return s, h.Hash
	}
	for range 20 {
		source, want := content()
		source.compactor.stop()
		compact(t, source, 5, compacted)
		put(t, source, 6, "k", "v")
		stream := checkpointOf(t, source)

		behind, _ := content()
		b := behind.NewBatch()
		if _, err := b.Compact(compacted); err != nil {
			t.Fatal(err)
		}
		unfinished := b.compactions[0]
		if err := b.Commit(5); err != nil {
			t.Fatal(err)
		}
		b.Close()
		<-unfinished.done
		behind.compactor.stop()
		behind.compactor.queue = []*compaction{{rev: compacted, previous: unfinished.previous, hashed: unfinished.hashed, done: make(chan struct{})}}

		restored := make(chan error, 1)
		go func() { restored <- restore(behind, bytes.NewReader(stream)) }()
		for done := false; !done; {
			select {
			case err := <-restored:
				if err != nil {
					t.Fatal(err)
				}
				done = true
			default:
			}
			if h, err := behind.HashKV(compacted); err != nil || h.Hash != want {
				t.Errorf("hash %x %v, want %x; restored %v", h.Hash, err, want, done)
			}
		}
		if t.Failed() {
			return
		}
	}
}

// fillingDisk has limited space for the tables of a restore, and counts the open ones.
type fillingDisk struct {
	vfs.FS
	room, open int
}

func (d *fillingDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, category)
	if err != nil || !strings.Contains(name, restoreDir) {
		return f, err
	}
	d.open++
	return fillingFile{f, d}, nil
}

type fillingFile struct {
	vfs.File
	disk *fillingDisk
}

func (f fillingFile) Write(p []byte) (int, error) {
	f.disk.room -= len(p)
	if f.disk.room < 0 {
		return 0, syscall.ENOSPC
	}
	return f.File.Write(p)
}

// SyncTo is fdatasync on most file systems.
func (f fillingFile) SyncTo(length int64) (bool, error) {
	if f.disk.room < 0 {
		return false, syscall.ENOSPC
	}
	return f.File.SyncTo(length)
}

func (f fillingFile) Close() error {
	f.disk.open--
	return f.File.Close()
}

// A file that stays open keeps its space after it is deleted.
func TestPrepareRestore_ClosesItsTableOnAFullDisk(t *testing.T) {
	source, value := newStore(t), make([]byte, 10_000)
	random := rand.NewChaCha8([32]byte{})
	for i := range uint64(200) {
		_, _ = random.Read(value) // never fails
		put(t, source, i+1, fmt.Sprint(i), string(value))
	}
	var checkpoint bytes.Buffer
	c, err := source.Checkpoint()
	if err == nil {
		_, err = c.WriteTo(&checkpoint)
		err = errors.Join(err, c.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	disk := &fillingDisk{FS: vfs.NewMem(), room: 1 << 20}
	s := open(t, disk)
	defer s.Close()
	if _, err := s.PrepareRestore(&checkpoint, nil); !errors.Is(err, syscall.ENOSPC) || disk.open != 0 {
		t.Errorf("%v, with %d open tables; want ENOSPC and none", err, disk.open)
	}
}

// Pebble panics if an ingestion continues after Close.
func TestClose_LeavesPebbleOpenDuringAnAbandonedInstall(t *testing.T) {
	var broken atomic.Bool
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") && broken.Swap(false) {
			return syscall.EIO
		}
		return nil
	}))
	abandoned := make(chan struct{})
	s, err := Open(Options{Dir: "db", FS: fs, Fatal: func(error) { <-abandoned }})
	if err != nil {
		t.Fatal(err)
	}
	put(t, s, 1, "old", "y") // the ingestion waits for its flush
	p, err := s.PrepareRestore(bytes.NewReader(checkpoint(t, 40)), nil)
	if err != nil {
		t.Fatal(err)
	}
	broken.Store(true)
	if err := p.Install(); !errors.Is(err, ErrFailed) {
		t.Errorf("Install: %v, want ErrFailed", err)
	}
	close(abandoned)
	if err := s.Close(); !errors.Is(err, ErrFailed) {
		t.Errorf("Close: %v, want ErrFailed", err)
	}
}
