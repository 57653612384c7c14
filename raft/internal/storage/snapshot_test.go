// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// hraft must not write a snapshot before the machine is durable.
func TestSnapshotSink_RefusesToCloseEarly(t *testing.T) {
	s, err := openSnapshots(new(logstore.OS), t.TempDir(), func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	to, err := s.Create(1, 10, 2, hraft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := to.Close(); !errors.Is(err, errSnapshotEarly) {
		t.Errorf("closed early: %v", err)
	}
	if list, err := s.List(); err != nil || len(list) != 0 {
		t.Errorf("snapshots %v, %v: want none", list, err)
	}
}

// A crash may leave the previous snapshot, and the log after that may be
// deleted.
func TestSnapshotStore_ListsTheNewest(t *testing.T) {
	s, err := openSnapshots(new(logstore.OS), t.TempDir(), func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	var old string
	for _, index := range []uint64{9, 16, 300} { // without leading zeros they would sort differently
		to, err := s.Create(1, index, 2, hraft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		label := to.(*SnapshotSink)
		label.durable = true
		var left []byte
		if old != "" {
			left = read(t, old)
		}
		if err := label.Close(); err != nil {
			t.Fatal(err)
		}
		if old != "" { // put back what was removed
			if err := os.WriteFile(old, left, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		old = filepath.Join(s.dir, label.ID()+snapshotSuffix)
		if list, err := s.List(); err != nil || len(list) != 1 || list[0].Index != index {
			t.Errorf("snapshots %v, %v: want entry %d", list, err, index)
		}
	}
}

func TestSnapshotStore_KeepsTheOldOneUntilTheNewOneIsWritten(t *testing.T) {
	dir := t.TempDir()
	s, err := openSnapshots(new(logstore.OS), dir, func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	label := func(index uint64) error {
		return s.write(&hraft.SnapshotMeta{ID: fmt.Sprintf("%016x-2", index), Index: index})
	}
	if err := label(5); err != nil {
		t.Fatal(err)
	}
	s.disk = unwritable{s.disk, func(path string, data []byte) error { // crashes before the rename
		return errors.Join(errDisk, os.WriteFile(path+".tmp", data[:3], 0o600))
	}}
	if err := label(9); !errors.Is(err, errDisk) {
		t.Fatal(err)
	}
	if list, err := s.List(); err != nil || len(list) != 1 || list[0].Index != 5 {
		t.Fatalf("snapshots %v, %v: want the old one", list, err)
	}
	s.disk = new(logstore.OS)
	if err := label(9); err != nil {
		t.Fatal(err)
	}
	if names, err := s.names(snapshotSuffix); err != nil || len(names) != 1 {
		t.Fatalf("snapshots %v, %v: want only the new one", names, err)
	}
}

func TestSnapshotStore_RemovesPartialFiles(t *testing.T) {
	torn := filepath.Join(t.TempDir(), "0000000000000001-0000000000000001.label.tmp")
	if err := os.WriteFile(torn, []byte{1}, 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := openSnapshots(new(logstore.OS), filepath.Dir(torn), func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	if list, err := s.List(); err != nil || len(list) != 0 || exists(new(logstore.OS), torn) {
		t.Errorf("snapshots %v, %v; partial one there: %t", list, err, exists(new(logstore.OS), torn))
	}
}

// FuzzSnapshot adds a correct checksum to its input, without which only the
// checksum would be tested.
func FuzzSnapshot(f *testing.F) {
	f.Add(encodeSnapshot(&hraft.SnapshotMeta{}))
	f.Add(encodeSnapshot(&hraft.SnapshotMeta{Index: 1 << 40, Term: 3, ConfigurationIndex: 9,
		Configuration: hraft.Configuration{Servers: []hraft.Server{{ID: "a", Address: "b"}, {Suffrage: hraft.Nonvoter, ID: "c"}}}}))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := decodeSnapshot(binary.LittleEndian.AppendUint32(data, crc32.Checksum(data, crcTable)))
		if err != nil {
			return
		}
		again, err := decodeSnapshot(encodeSnapshot(m))
		if err != nil || again.Index != m.Index || again.Term != m.Term ||
			len(again.Configuration.Servers) != len(m.Configuration.Servers) {
			t.Fatalf("%+v became %+v: %v", m, again, err)
		}
	})
}
