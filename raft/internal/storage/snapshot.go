// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// SnapshotStore is hraft's snapshot store. The machine keeps the state on disk,
// so a snapshot contains no data. It says that the machine is durable up to an
// index, and what the configuration was there. Its file has the suffix ".label".
//
// At start hraft never applies entries up to the snapshot's index. So a
// snapshot is written only after Machine.Persist has returned for that index;
// SnapshotSink refuses it otherwise. The previous snapshot is removed after the
// new one is durable.
type SnapshotStore struct {
	disk logstore.Disk
	dir  string
	fail func(error)

	openCheckpoint func() (*hraft.SnapshotMeta, io.ReadCloser, error)
	installation   *Installation

	newest atomic.Pointer[Position] // set by write and Load; nil: no snapshot
}

// Newest returns the last entry that the newest snapshot covers, or zeros.
func (s *SnapshotStore) Newest() Position {
	if p := s.newest.Load(); p != nil {
		return *p
	}
	return Position{}
}

const snapshotSuffix = ".label"

func openSnapshots(disk logstore.Disk, dir string, fail func(error)) (*SnapshotStore, error) {
	if err := disk.MkdirAll(dir); err != nil {
		return nil, fmt.Errorf("make the snapshot directory: %w", err)
	}
	s := &SnapshotStore{disk: disk, dir: dir, fail: fail}
	partial, err := s.names(snapshotSuffix + ".tmp") // left by a crash
	for _, name := range partial {
		err = errors.Join(err, disk.Remove(filepath.Join(dir, name)))
	}
	if err != nil {
		return nil, fmt.Errorf("remove partial snapshots: %w", err)
	}
	return s, nil
}

func (s *SnapshotStore) Create(_ hraft.SnapshotVersion, index, term uint64, configuration hraft.Configuration,
	configurationIndex uint64, _ hraft.Transport) (hraft.SnapshotSink, error) {
	return &SnapshotSink{store: s, meta: NewSnapshotMeta(index, term, configuration, configurationIndex)}, nil
}

// List returns the newest snapshot only. After a crash there may be an older
// one, but the log after that may be deleted.
func (s *SnapshotStore) List() ([]*hraft.SnapshotMeta, error) {
	names, err := s.names(snapshotSuffix)
	if err != nil || len(names) == 0 {
		return nil, err
	}
	name := names[len(names)-1]
	m, err := readSnapshot(s.disk, filepath.Join(s.dir, name))
	if err == nil && m == nil {
		err = fmt.Errorf("snapshot %s is missing", name)
	}
	if err != nil {
		return nil, err
	}
	return []*hraft.SnapshotMeta{m}, nil
}

// Load is List for a member that starts: from now on Newest returns that snapshot.
func (s *SnapshotStore) Load() ([]*hraft.SnapshotMeta, error) {
	list, err := s.List()
	for _, m := range list {
		s.newest.Store(&Position{Index: m.Index, Term: m.Term})
	}
	return list, err
}

// Open returns what hraft sends to another member, or installs: a new
// checkpoint of the machine, or nothing if this member is installing one that
// it has received before.
func (s *SnapshotStore) Open(id string) (*hraft.SnapshotMeta, io.ReadCloser, error) {
	if meta, _ := s.installation.Started(); meta != nil && meta.ID == id {
		return meta, io.NopCloser(strings.NewReader("")), nil
	}
	return s.openCheckpoint()
}

// names returns the files with a suffix, the oldest snapshot first.
func (s *SnapshotStore) names(suffix string) ([]string, error) {
	all, err := s.disk.ListDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	return slices.DeleteFunc(all, func(name string) bool { return !strings.HasSuffix(name, suffix) }), nil
}

func (s *SnapshotStore) writeIfNewer(m *hraft.SnapshotMeta) error {
	newest, err := s.List()
	if err != nil || len(newest) > 0 && newest[0].Index >= m.Index {
		return err
	}
	return s.write(m)
}

// write makes a snapshot durable and removes the others.
func (s *SnapshotStore) write(m *hraft.SnapshotMeta) error {
	path := filepath.Join(s.dir, m.ID+snapshotSuffix)
	old, err := s.names(snapshotSuffix)
	if err != nil {
		return err
	}
	if err := s.disk.WriteFile(path, encodeSnapshot(m)); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	s.newest.Store(&Position{Index: m.Index, Term: m.Term})
	for _, name := range old {
		if name == m.ID+snapshotSuffix {
			continue
		}
		if err := s.disk.Remove(filepath.Join(s.dir, name)); err != nil {
			return fmt.Errorf("remove old snapshot: %w", err)
		}
	}
	return nil
}

// NewSnapshotMeta returns the metadata of a snapshot. IDs sort by index.
func NewSnapshotMeta(
	index, term uint64, configuration hraft.Configuration, configurationIndex uint64,
) *hraft.SnapshotMeta {
	return &hraft.SnapshotMeta{
		Version: 1,
		ID:      fmt.Sprintf("%016x-%016x", index, term),
		Index:   index, Term: term,
		Configuration: configuration, ConfigurationIndex: configurationIndex,
	}
}

// readSnapshot returns nil if there is no such file.
func readSnapshot(disk logstore.Disk, path string) (*hraft.SnapshotMeta, error) {
	data, err := disk.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read snapshot: %w", err)
	}
	m, err := decodeSnapshot(data)
	if err != nil {
		return nil, fmt.Errorf("snapshot %s: %w", path, err)
	}
	return NewSnapshotMeta(m.Index, m.Term, m.Configuration, m.ConfigurationIndex), nil
}

// SnapshotSink writes a snapshot of this member, or starts the installation of
// another member's checkpoint, for which hraft has received the token.
type SnapshotSink struct {
	store    *SnapshotStore
	meta     *hraft.SnapshotMeta
	durable  bool // the machine has persisted meta.Index
	received bool // the token
	closed   bool
}

var errSnapshotEarly = errors.New("the state is not durable up to the snapshot's index")

func (s *SnapshotSink) ID() string { return s.meta.ID }

// Index returns the index of the last entry that the snapshot covers.
func (s *SnapshotSink) Index() uint64 { return s.meta.Index }

// MarkDurable records that the machine has persisted Index, so that Close may write the snapshot.
func (s *SnapshotSink) MarkDurable() { s.durable = true }

func (s *SnapshotSink) Cancel() error { return nil }

// Write receives the token. A snapshot of this member has no data.
func (s *SnapshotSink) Write(token []byte) (int, error) {
	s.received = true
	return len(token), nil
}

// Close writes the snapshot. hraft may call it again.
func (s *SnapshotSink) Close() error {
	switch {
	case s.closed:
		return nil
	case s.received:
		err := s.store.installation.Start(s.meta)
		s.closed = err == nil
		return err
	case !s.durable:
		return errSnapshotEarly
	}
	if err := s.store.write(s.meta); err != nil {
		s.store.fail(err)
		return err
	}
	s.closed = true
	return nil
}

// A snapshot on disk. Integers are uvarints, and strings have their length
// before them. Later versions keep the checksum, which tells a newer version from
// a corrupt one.
//
//	version 1 | index | term | configuration index | count × (suffrage | id | address) | crc32c, 4 bytes little endian
const snapshotVersion = 1

var errSnapshotCorrupt = errors.New("corrupt")

func encodeSnapshot(m *hraft.SnapshotMeta) []byte {
	data := AppendUvarints([]byte{snapshotVersion},
		m.Index, m.Term, m.ConfigurationIndex, uint64(len(m.Configuration.Servers)))
	for _, server := range m.Configuration.Servers {
		data = AppendUvarints(data, uint64(server.Suffrage))
		data = AppendText(data, string(server.ID))
		data = AppendText(data, string(server.Address))
	}
	return binary.LittleEndian.AppendUint32(data, crc32.Checksum(data, crcTable))
}

func decodeSnapshot(data []byte) (*hraft.SnapshotMeta, error) {
	if len(data) < 5 || binary.LittleEndian.Uint32(data[len(data)-4:]) != crc32.Checksum(data[:len(data)-4], crcTable) {
		return nil, fmt.Errorf("%w: checksum", errSnapshotCorrupt)
	}
	if data[0] > snapshotVersion {
		return nil, FormatError("it", data[0], snapshotVersion)
	}
	r := Decoder{Rest: data[1 : len(data)-4]}
	m := &hraft.SnapshotMeta{Version: 1, Index: r.Uvarint(), Term: r.Uvarint(), ConfigurationIndex: r.Uvarint()}
	for range r.Uvarint() {
		m.Configuration.Servers = append(m.Configuration.Servers, hraft.Server{
			Suffrage: hraft.ServerSuffrage(r.Uvarint()),
			ID:       hraft.ServerID(r.Text()),
			Address:  hraft.ServerAddress(r.Text()),
		})
		if r.Bad {
			break
		}
	}
	if r.Bad || len(r.Rest) != 0 {
		return nil, fmt.Errorf("%w: contents", errSnapshotCorrupt)
	}
	return m, nil
}
