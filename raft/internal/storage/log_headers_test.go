// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"testing"

	hraft "github.com/hashicorp/raft"
)

// countingStore is a log in memory that counts its reads.
type countingStore struct {
	*hraft.InmemStore
	reads int
}

func (s *countingStore) GetLog(index uint64, l *hraft.Log) error {
	s.reads++
	return s.InmemStore.GetLog(index, l)
}

// appliedLog returns a log with a configuration at index 1 and commands at 2 to 4. All but
// the last are applied.
func appliedLog(t *testing.T) (*GuardedLog, *countingStore) {
	t.Helper()
	store := &countingStore{InmemStore: hraft.NewInmemStore()}
	for i, kind := range []hraft.LogType{hraft.LogConfiguration, hraft.LogCommand, hraft.LogCommand, hraft.LogCommand} {
		l := &hraft.Log{Index: uint64(i + 1), Term: 7, Type: kind, Data: []byte("data")}
		l.Extensions = entryChecksum(l)
		if err := store.StoreLog(l); err != nil {
			t.Fatal(err)
		}
	}
	g := &GuardedLog{Log: &Log{store: store, fail: func(error) {}}, applied: func() uint64 { return 3 }}
	g.first.reload(store)
	return g, store
}

func getLog(t *testing.T, g *GuardedLog, index uint64) *hraft.Log {
	t.Helper()
	l := new(hraft.Log)
	if err := g.GetLog(index, l); err != nil || l.Index != index || l.Term != 7 {
		t.Fatalf("entry %d: got %+v, %v", index, l, err)
	}
	return l
}

func TestGuardedLog_LeavesOutTheDataOfAppliedCommands(t *testing.T) {
	g, store := appliedLog(t)
	for i, want := range []string{"data", "", "", "data"} {
		l := getLog(t, g, uint64(i+1))
		if string(l.Data) != want {
			t.Errorf("entry %d has the data %q, want %q", l.Index, l.Data, want)
		}
		if err := g.Complete(l); err != nil || string(l.Data) != "data" {
			t.Errorf("entry %d is completed with %q, %v", l.Index, l.Data, err)
		}
	}
	store.reads = 0
	getLog(t, g, 2)
	if store.reads != 0 {
		t.Error("a header was read from the store again")
	}
}

func TestGuardedLog_ForgetsTheHeaderOfADeletedEntry(t *testing.T) {
	g, _ := appliedLog(t)
	header := getLog(t, g, 2)
	if err := g.Log.DeleteRange(1, 2); err != nil {
		t.Fatal(err)
	}
	if err := g.GetLog(2, new(hraft.Log)); !errors.Is(err, hraft.ErrLogNotFound) {
		t.Errorf("GetLog: %v, want %v", err, hraft.ErrLogNotFound)
	}
	if err := g.Complete(header); !errors.Is(err, hraft.ErrLogNotFound) {
		t.Errorf("Complete: %v, want %v", err, hraft.ErrLogNotFound)
	}
}

// Otherwise hraft would offer the entry forever, and never send a checkpoint in its place.
func TestGuardedLog_ForgetsTheHeaderOfACorruptEntry(t *testing.T) {
	g, store := appliedLog(t)
	header := getLog(t, g, 2)
	if err := store.StoreLog(&hraft.Log{Index: 2, Term: 7, Data: []byte("no checksum")}); err != nil {
		t.Fatal(err)
	}
	if err := g.Complete(header); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Complete: %v, want %v", err, ErrCorrupt)
	}
	if err := g.GetLog(2, new(hraft.Log)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("GetLog: %v, want %v", err, ErrCorrupt)
	}
}

func TestLog_SurvivesACorruptEntryInABackgroundRead(t *testing.T) {
	g, store := appliedLog(t)
	stopped := false
	g.fail = func(error) { stopped = true }
	if err := store.StoreLog(&hraft.Log{Index: 2, Term: 7, Data: []byte("without its checksum")}); err != nil {
		t.Fatal(err)
	}
	if err := g.GetInBackground(2, new(hraft.Log)); err == nil || stopped || g.FailedReads.Load() != 1 {
		t.Errorf("error %v, stopped %v, %d failed reads", err, stopped, g.FailedReads.Load())
	}
	if err := g.Log.GetLog(2, new(hraft.Log)); err == nil || !stopped {
		t.Errorf("a read for raft: error %v, stopped %v", err, stopped)
	}
}
