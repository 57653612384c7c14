// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// fullDisk makes writes to files whose name contains name fail while full is
// set.
func fullDisk(fs vfs.FS, name string, full *atomic.Bool) vfs.FS {
	return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && strings.Contains(op.Path, name) && (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpCreate) {
			return &os.PathError{Op: "write", Path: op.Path, Err: syscall.ENOSPC}
		}
		return nil
	}))
}

// Pebble reports a failed manifest write by calling Fatalf, which never
// returns. Open must not wait for it.
func TestOpen_ReportsAFullDisk(t *testing.T) {
	for _, name := range []string{"MANIFEST", "dbtmp", "marker", ""} {
		var full atomic.Bool
		full.Store(true)
		_, err := Open(Options{Dir: "db", FS: fullDisk(vfs.NewMem(), name, &full)})
		if !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), name) {
			t.Errorf("%q on a full disk: %v, want its name and the cause", name, err)
		}
	}
}

func TestOpen_ReportsAFailedSyncOfTheDirectory(t *testing.T) {
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync && op.Path == "db" {
			return syscall.EIO
		}
		return nil
	}))
	if _, err := Open(Options{Dir: "db", FS: fs}); !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), " db: ") {
		t.Errorf("got %v, want the directory and the cause", err)
	}
}

// A disk may keep the names of new files in any order until the directory is synced.
func TestManifest_IsDurableBeforeItsMarker(t *testing.T) {
	disk := vfs.NewCrashableMem()
	var crashed []*vfs.MemFS
	fs := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync && op.Path == "db" {
			for seed := range uint64(8) {
				crashed = append(crashed, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(seed, 0))}))
			}
		}
		return nil
	}))
	for range 5 { // each start makes a manifest
		if err := open(t, fs).Close(); err != nil {
			t.Fatal(err)
		}
	}
	for _, left := range crashed {
		s, err := Open(Options{Dir: "db", FS: left})
		if err != nil {
			t.Fatalf("after a power loss: %v", err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	t.Log(len(crashed), "power losses")
}

func TestManifest_WriteErrorIsReported(t *testing.T) {
	var full atomic.Bool
	reported := make(chan error, 1)
	s, err := Open(Options{Dir: "db", FS: fullDisk(vfs.NewMem(), "MANIFEST", &full), Fatal: func(err error) { reported <- err }})
	if err != nil {
		t.Fatal(err)
	}
	put(t, s, 1, "a", "1")
	full.Store(true)
	if err := s.Flush(); !errors.Is(err, ErrFailed) {
		t.Errorf("flush: %v, want ErrFailed", err)
	}
	if err := <-reported; !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), "MANIFEST") {
		t.Errorf("Fatal got %v, want the file and the cause", err)
	}
	if err := s.Close(); !errors.Is(err, ErrFailed) || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("close: %v, want ErrFailed and the cause", err)
	}
}

// unclosableDirs fails to close directories while broken is set.
type unclosableDirs struct {
	vfs.FS
	broken atomic.Bool
}

func (u *unclosableDirs) OpenDir(name string) (vfs.File, error) {
	f, err := u.FS.OpenDir(name)
	return unclosableDir{f, &u.broken}, err
}

type unclosableDir struct {
	vfs.File
	broken *atomic.Bool
}

func (u unclosableDir) Close() error {
	if u.broken.Load() {
		return syscall.EIO
	}
	return u.File.Close()
}

func TestClose_ReturnsIfPebbleHaltsMeanwhile(t *testing.T) {
	disk := &unclosableDirs{FS: vfs.NewMem()}
	s, err := Open(Options{Dir: "db", FS: disk})
	if err == nil {
		err = s.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	disk.broken.Store(true)
	if err := s.Close(); !errors.Is(err, ErrFailed) || !errors.Is(err, syscall.EIO) {
		t.Errorf("close: %v, want ErrFailed and the cause", err)
	}
}

// usedStore returns a disk with a store that was opened and closed several
// times.
func usedStore(t *testing.T) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewCrashableMem()
	for i := uint64(1); i <= 5; i++ {
		s := open(t, fs)
		put(t, s, i, "a", "1")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		put(t, s, i+1, "b", "1")
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	return fs
}

func findFile(t *testing.T, fs vfs.FS, prefix string) string {
	t.Helper()
	names, err := fs.List("db")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasPrefix(name, prefix) {
			return "db/" + name
		}
	}
	t.Fatalf("no %s in %q", prefix, names)
	return ""
}

// Pebble would stop reading at the corrupt record, and delete the tables that it and
// later ones have added. The log may no longer have their entries.
func TestManifest_CorruptIsRefusedAndNothingIsDeleted(t *testing.T) {
	disk := usedStore(t)
	desc, err := pebble.Peek("db", disk)
	if err != nil {
		t.Fatal(err)
	}
	name := desc.ManifestFilename
	whole, err := readFile(disk, name)
	if err != nil {
		t.Fatal(err)
	}
	for at := range whole {
		fs := disk.CrashClone(vfs.CrashCloneCfg{})
		flip(t, fs, name, int64(at))
		s, err := Open(Options{Dir: "db", FS: fs})
		if err == nil {
			t.Fatalf("byte %d of %d: opened at index %d", at, len(whole), s.AppliedIndex())
		}
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), strings.TrimPrefix(name, "db/")) {
			t.Errorf("byte %d: %v does not report damage to %s", at, err, name)
		}
		flip(t, fs, name, int64(at))
		s = open(t, fs)
		if s.AppliedIndex() != 6 {
			t.Errorf("byte %d: applied index %d after the repair, want 6", at, s.AppliedIndex())
		}
		_ = s.Close()
	}
}

func TestManifest_MissingIsRefused(t *testing.T) {
	fs := usedStore(t)
	if err := fs.Remove(findFile(t, fs, "marker.manifest")); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Options{Dir: "db", FS: fs}); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "marker.manifest") {
		t.Errorf("opened with %v, want ErrDamaged and the marker's name", err)
	}
}

func TestOpen_NamesACorruptOptionsFile(t *testing.T) {
	fs := usedStore(t)
	name := findFile(t, fs, "OPTIONS")
	raw, err := readFile(fs, name)
	if err != nil {
		t.Fatal(err)
	}
	flip(t, fs, name, int64(strings.Index(string(raw), `[Level "0"]`)))
	if _, err := Open(Options{Dir: "db", FS: fs}); err == nil || !strings.Contains(err.Error(), strings.TrimPrefix(name, "db/")) {
		t.Errorf("opened with %v, want %s", err, name)
	}
}

// Advice to discard the store would lose what a newer version has written.
func TestOpen_StoreOfANewerPebbleIsNotCorrupt(t *testing.T) {
	fs := usedStore(t)
	marker := findFile(t, fs, "marker.format-version.")
	newer := fmt.Sprintf("%s%03d", marker[:strings.LastIndex(marker, ".")+1], pebble.FormatNewest+1)
	if err := fs.Rename(marker, newer); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Options{Dir: "db", FS: fs}); !errors.Is(err, ErrFormat) || errors.Is(err, ErrDamaged) {
		t.Errorf("%v is not only ErrFormat", err)
	}
}

// The manifest counts against the quota, and no history compaction shrinks it.
func TestManifest_DoesNotGrowWithTheNumberOfFlushes(t *testing.T) {
	o := Options{Dir: "db", FS: vfs.NewMem(), TableBytes: 2 << 20}
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	key := append([]byte(strings.Repeat("k", 4000)), 0)
	for range 300 {
		// Each manifest lists all tables, which would pile up if Pebble compactions fell behind.
		if err := errors.Join(s.db.Set(key, nil, pebble.NoSync), s.Flush(), s.db.Compact(t.Context(), []byte{0, 0}, []byte{0xff, 0}, false)); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	names, err := o.FS.List(o.Dir)
	if err != nil {
		t.Fatal(err)
	}
	var size int64
	for _, name := range names {
		if info, err := o.FS.Stat(o.FS.PathJoin(o.Dir, name)); err == nil && strings.HasPrefix(name, "MANIFEST") {
			size += info.Size()
		}
	}
	if size == 0 || size > o.TableBytes/4 {
		t.Errorf("the manifests have %d bytes, want at most %d", size, o.TableBytes/4)
	}
}

func TestManifest_IsCorruptWithoutItsSecondRecord(t *testing.T) {
	for _, zeros := range []int{0, 512} {
		disk := usedStore(t)
		if err := open(t, disk).Close(); err != nil {
			t.Fatal(err)
		}
		desc, err := pebble.Peek("db", disk)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := readFile(disk, desc.ManifestFilename)
		if err != nil {
			t.Fatal(err)
		}
		const chunkHeader = 7 // checksum, length and type
		first := raw[:chunkHeader+binary.LittleEndian.Uint16(raw[4:])]
		if err := writeFile(disk, desc.ManifestFilename, string(first)+strings.Repeat("\x00", zeros)); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(Options{Dir: "db", FS: disk}); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "second record") {
			t.Errorf("with %d zeros after the first: %v, want ErrDamaged with the cause", zeros, err)
		}
	}
}

func TestManifest_NewMarkerIsDurableBeforeTheOldIsRemoved(t *testing.T) {
	disk := usedStore(t)
	var crashed *vfs.MemFS
	s := open(t, errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpRemove || !strings.Contains(op.Path, engine.ManifestMarker) {
			return nil
		}
		crashed = disk.CrashClone(vfs.CrashCloneCfg{})
		return crashed.Remove(op.Path) // MemFS itself never keeps a removal that was not synced
	})))
	if err := errors.Join(s.Close(), open(t, crashed).Close()); err != nil {
		t.Fatal(err)
	}
}
