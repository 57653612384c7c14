// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
)

// checkpointOf returns the checkpoint of a machine at an index.
func checkpointOf(t *testing.T, m *Machine, index uint64) []byte {
	t.Helper()
	c, err := m.Checkpoint(index)
	if err != nil {
		t.Fatal(err)
	}
	var stream bytes.Buffer
	if _, err := c.WriteTo(&stream); err != nil {
		t.Error(err)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	return stream.Bytes()
}

func TestCheckpoint_RestoresTheSameState(t *testing.T) {
	from := newMachine(t)
	mustApply(t, from, 1, FormCommand(7), put("a", "1"), LeaseGrantCommand(Identity{Root: true}, &pb.LeaseGrantRequest{ID: 5, TTL: 60}),
		MemberSetCommand(Identity{Root: true}, Member{ID: 3, Name: "three"}), put("a", "2"))
	stream := checkpointOf(t, from, 4) // the entries 2 to 4 had no commands

	fs := vfs.NewCrashableMem()
	to := openMachine(t, fs, func(err error) { t.Errorf("fatal: %v", err) })
	mustApply(t, to, 1, FormCommand(7), put("b", "1"), LeaseGrantCommand(Identity{Root: true}, &pb.LeaseGrantRequest{ID: 6, TTL: 60}),
		MemberSetCommand(Identity{Root: true}, Member{ID: 4, Name: "four"}))
	changed, ledger := to.MembersChanged(), to.LedgerChanged("any")
	p, err := to.PrepareRestore(bytes.NewReader(stream))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if p.Index() != 4 || to.AppliedIndex() != 1 {
		t.Errorf("prepared %d, but the state is already at %d", p.Index(), to.AppliedIndex())
	}
	if err := p.Install(); err != nil {
		t.Fatal(err)
	}
	check := func(m *Machine) {
		t.Helper()
		if got, want := hashOf(t, m), hashOf(t, from); got != want {
			t.Errorf("hash %+v, want %+v", got, want)
		}
		if _, known := m.Leases().Lookup(5); !known || m.Leases().Len() != 1 {
			t.Errorf("%d leases, want those of the checkpoint", m.Leases().Len())
		}
		if _, known := m.Member(3); !known || len(m.Members()) != 1 {
			t.Errorf("members %+v, want those of the checkpoint", m.Members())
		}
		if m.AppliedIndex() != 4 {
			t.Errorf("at index %d, want 4", m.AppliedIndex())
		}
	}
	check(to)
	<-changed
	<-ledger
	check(openMachine(t, fs.CrashClone(vfs.CrashCloneCfg{}), func(err error) { t.Errorf("fatal: %v", err) }))
	mustApply(t, to, 5, put("c", "1"))
	mustApply(t, from, 5, put("c", "1"))
	if hashOf(t, to) != hashOf(t, from) {
		t.Error("the machines differ after the next entry")
	}
	if _, err := to.PrepareRestore(bytes.NewReader(stream)); !errors.Is(err, kv.ErrOldCheckpoint) {
		t.Errorf("an older state: %v", err)
	}
}

func TestCheckpoint_OfAnotherClusterOrFormatIsRefused(t *testing.T) {
	from := newMachine(t)
	mustApply(t, from, 1, FormCommand(7))
	stream := checkpointOf(t, from, 1)
	foreign := newMachine(t)
	mustApply(t, foreign, 1, FormCommand(8))
	if _, err := foreign.PrepareRestore(bytes.NewReader(stream)); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("another cluster's: %v, want ErrOtherCluster", err)
	}
	newer := newMachine(t)
	b := newer.store.NewBatch()
	b.Set(tableMeta, metaFormat, []byte{0, 0, 0, Format + 1})
	if err := b.Commit(1); err != nil {
		t.Fatal(err)
	}
	b.Close()
	var fatal error
	old := withMaxFormat(t, newMachine(t), Format, func(err error) { fatal = err })
	if _, err := old.PrepareRestore(bytes.NewReader(checkpointOf(t, newer, 1))); !errors.Is(err, ErrFormat) || !errors.Is(fatal, ErrFormat) {
		t.Errorf("a newer format: %v and Fatal got %v, want ErrFormat", err, fatal)
	}
}

func TestCheckpoint_FailedInstallStopsTheMachine(t *testing.T) {
	from := newMachine(t)
	mustApply(t, from, 2, put("a", "1"))
	stream := checkpointOf(t, from, 2)
	m, diskFails, reported := failing(t)
	mustApply(t, m, 1, put("b", "1"))
	p, err := m.PrepareRestore(bytes.NewReader(stream))
	if err != nil {
		t.Fatal(err)
	}
	diskFails.Store(true)
	if err := p.Install(); err == nil {
		t.Error("installed on a failing disk")
	}
	<-reported
	if results := m.Apply([]Entry{{Index: 2, Commands: [][]byte{put("a", "2")}}}); results != nil {
		t.Errorf("got results %q", results)
	}
}
