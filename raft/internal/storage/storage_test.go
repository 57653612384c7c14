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
