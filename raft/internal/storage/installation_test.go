// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// fakeCheckpoint is a prepared checkpoint that cannot be installed.
type fakeCheckpoint struct {
	index  uint64
	closed int
}

func (s *fakeCheckpoint) Index() uint64 { return s.index }

func (s *fakeCheckpoint) Install() error { return errDisk }

func (s *fakeCheckpoint) Close() error { s.closed++; return nil }

func TestInstallation_HoldsOneCheckpoint(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, installingFile)
	i := &Installation{disk: new(logstore.OS), intentPath: path, donePath: filepath.Join(dir, installedFile)}
	if err := i.Start(NewSnapshotMeta(5, 1, hraft.Configuration{}, 1)); !errors.Is(err, errNoCheckpoint) {
		t.Errorf("intended what is not here: %v", err)
	}
	p, released := &fakeCheckpoint{index: 5}, 0
	i.Hold(p, func() { released++ })
	if err := i.Start(NewSnapshotMeta(6, 1, hraft.Configuration{}, 1)); !errors.Is(err, errNoCheckpoint) {
		t.Errorf("intended another than is here: %v", err)
	}
	if err := i.Start(NewSnapshotMeta(5, 1, hraft.Configuration{}, 1)); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(path); err == nil {
		t.Error("there is an intent")
	}
	if err := i.Decline(AnyIndex); err != nil || p.closed > 0 {
		t.Fatalf("declining a started installation closed it %d times: %v", p.closed, err)
	}
	if meta, got := i.Started(); got != p || meta.Index != 5 {
		t.Errorf("intended %+v", meta)
	}
	for range 2 {
		if err := i.Discard(); err != nil {
			t.Error(err)
		}
	}
	if p.closed != 1 || released != 1 {
		t.Errorf("closed %d times, released %d times, want once", p.closed, released)
	}
	for range 2 {
		if err := i.removeIntent(); err != nil {
			t.Error(err)
		}
	}
}
