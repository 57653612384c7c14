// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

var logStores = []string{logstore.WAL, logstore.BoltDB}

func config(dir string) Config {
	return Config{
		Dir: filepath.Join(dir, "raft"), Member: 7, Bootstrap: true, LogStore: logstore.WAL, Disk: new(logstore.OS),
		Logger: slog.New(slog.DiscardHandler), LibraryLogger: hclog.NewNullLogger(),
	}
}

func entry(index uint64, data string) *hraft.Log {
	return &hraft.Log{Index: index, Term: 1, Data: []byte(data)}
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

var errDisk = errors.New("input/output error")

func noError() error { return nil }

// unwritable is a disk whose WriteFile is replaced.
type unwritable struct {
	logstore.Disk
	write func(path string, data []byte) error
}

func (d unwritable) WriteFile(path string, data []byte) error { return d.write(path, data) }

// syncRecorder is a disk that notes which paths existed when their directory was synced.
type syncRecorder struct {
	logstore.Disk
	synced map[string]bool
}

func (d syncRecorder) SyncDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		d.synced[filepath.Join(dir, e.Name())] = true
	}
	return errors.Join(err, d.Disk.SyncDir(dir))
}

func TestOpen_SyncsTheNamesOfVoteAndLog(t *testing.T) {
	for _, kind := range logStores {
		c := config(t.TempDir())
		for _, start := range []string{"first", "second"} { // the first may have been killed
			disk := syncRecorder{new(logstore.OS), map[string]bool{}}
			c.LogStore, c.Disk = kind, disk
			s, err := Open(c, 0, Hooks{})
			if err != nil {
				t.Fatal(err)
			}
			for _, path := range []string{stablePath(&c), logPath(&c), snapshotsPath(&c)} {
				if !disk.synced[path] {
					t.Errorf("%s, %s start: the name %s is not synced", kind, start, filepath.Base(path))
				}
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
