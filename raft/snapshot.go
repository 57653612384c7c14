// SPDX-License-Identifier: Apache-2.0

package raft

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

// snapshotStore is hraft's snapshot store. The machine keeps the state on disk,
// so a snapshot contains no data. It says that the machine is durable up to an
// index, and what the configuration was there. On disk it is called a label.
//
// At start hraft never applies entries up to the snapshot's index. So a
// snapshot is written only after Machine.Persist has returned for that index;
// snapshotSink refuses it otherwise. The previous snapshot is removed after the
// new one is durable.
type snapshotStore struct {
	disk logstore.Disk
	dir  string
	fail func(error)

	openCheckpoint func() (*hraft.SnapshotMeta, io.ReadCloser, error)
	installation   *installation

	newest atomic.Pointer[position] // set by write and when the member starts; nil: no snapshot
}

// newestPosition returns the last entry that the newest snapshot covers, or zeros.
func (s *snapshotStore) newestPosition() position {
	if p := s.newest.Load(); p != nil {
		return *p
	}
	return position{}
}

const snapshotSuffix = ".label"

func openSnapshots(disk logstore.Disk, dir string, fail func(error)) (*snapshotStore, error) {
	if err := disk.MkdirAll(dir); err != nil {
		return nil, fmt.Errorf("make the snapshot directory: %w", err)
	}
	s := &snapshotStore{disk: disk, dir: dir, fail: fail}
	partial, err := s.names(snapshotSuffix + ".tmp") // left by a crash
	for _, name := range partial {
		err = errors.Join(err, disk.Remove(filepath.Join(dir, name)))
	}
	if err != nil {
		return nil, fmt.Errorf("remove partial snapshots: %w", err)
	}
	return s, nil
}

func (s *snapshotStore) Create(_ hraft.SnapshotVersion, index, term uint64, configuration hraft.Configuration,
	configurationIndex uint64, _ hraft.Transport) (hraft.SnapshotSink, error) {
	return &snapshotSink{store: s, meta: newSnapshotMeta(index, term, configuration, configurationIndex)}, nil
}

// List returns the newest snapshot only. After a crash there may be an older
// one, but the log after that may be deleted.
func (s *snapshotStore) List() ([]*hraft.SnapshotMeta, error) {
	names, err := s.names(snapshotSuffix)
	if err != nil || len(names) == 0 {
		return nil, err
	}
	m, err := s.read(names[len(names)-1])
	if err != nil {
		return nil, err
	}
	return []*hraft.SnapshotMeta{m}, nil
}

// Open returns what hraft sends to another member, or installs: a new
// checkpoint of the machine, or nothing if this member is installing one that
// it has received before.
func (s *snapshotStore) Open(id string) (*hraft.SnapshotMeta, io.ReadCloser, error) {
	if meta, _ := s.installation.started(); meta != nil && meta.ID == id {
		return meta, io.NopCloser(strings.NewReader("")), nil
	}
	return s.openCheckpoint()
}

// names returns the files with a suffix, the oldest snapshot first.
func (s *snapshotStore) names(suffix string) ([]string, error) {
	all, err := s.disk.ListDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	return slices.DeleteFunc(all, func(name string) bool { return !strings.HasSuffix(name, suffix) }), nil
}

func (s *snapshotStore) read(name string) (*hraft.SnapshotMeta, error) {
	m, err := readSnapshot(s.disk, filepath.Join(s.dir, name))
	if err == nil && m == nil {
		err = fmt.Errorf("snapshot %s is missing", name)
	}
	return m, err
}

// writeIfNewer writes a snapshot unless there is a newer one.
func (s *snapshotStore) writeIfNewer(m *hraft.SnapshotMeta) error {
	newest, err := s.List()
	if err != nil || len(newest) > 0 && newest[0].Index >= m.Index {
		return err
	}
	return s.write(m)
}

// write makes a snapshot durable and removes the others.
func (s *snapshotStore) write(m *hraft.SnapshotMeta) error {
	path := filepath.Join(s.dir, m.ID+snapshotSuffix)
	old, err := s.names(snapshotSuffix)
	if err != nil {
		return err
	}
	if err := s.disk.WriteFile(path, encodeSnapshot(m)); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	s.newest.Store(&position{m.Index, m.Term})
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

func newSnapshotMeta(index, term uint64, configuration hraft.Configuration, configurationIndex uint64) *hraft.SnapshotMeta {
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
	return newSnapshotMeta(m.Index, m.Term, m.Configuration, m.ConfigurationIndex), nil
}

// snapshotSink writes a snapshot of this member, or starts the installation of
// another member's checkpoint, for which hraft has received the token.
type snapshotSink struct {
	store    *snapshotStore
	meta     *hraft.SnapshotMeta
	durable  bool // the machine has persisted meta.Index
	received bool // the token
	closed   bool
}

var errSnapshotEarly = errors.New("the state is not durable up to the snapshot's index")

func (s *snapshotSink) ID() string { return s.meta.ID }

func (s *snapshotSink) Cancel() error { return nil }

// Write receives the token. A snapshot of this member has no data.
func (s *snapshotSink) Write(token []byte) (int, error) {
	s.received = true
	return len(token), nil
}

// Close writes the snapshot. hraft may call it again.
func (s *snapshotSink) Close() error {
	switch {
	case s.closed:
		return nil
	case s.received:
		err := s.store.installation.start(s.meta)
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
// a damaged one.
//
//	version 1 | index | term | configuration index | count × (suffrage | id | address) | crc32c, 4 bytes little endian
const snapshotVersion = 1

var errSnapshotDamaged = errors.New("damaged")

func encodeSnapshot(m *hraft.SnapshotMeta) []byte {
	data := []byte{snapshotVersion}
	data = binary.AppendUvarint(data, m.Index)
	data = binary.AppendUvarint(data, m.Term)
	data = binary.AppendUvarint(data, m.ConfigurationIndex)
	data = binary.AppendUvarint(data, uint64(len(m.Configuration.Servers)))
	for _, server := range m.Configuration.Servers {
		data = binary.AppendUvarint(data, uint64(server.Suffrage))
		data = binary.AppendUvarint(data, uint64(len(server.ID)))
		data = append(data, server.ID...)
		data = binary.AppendUvarint(data, uint64(len(server.Address)))
		data = append(data, server.Address...)
	}
	return binary.LittleEndian.AppendUint32(data, crc32.Checksum(data, crcTable))
}

func decodeSnapshot(data []byte) (*hraft.SnapshotMeta, error) {
	if len(data) < 5 || binary.LittleEndian.Uint32(data[len(data)-4:]) != crc32.Checksum(data[:len(data)-4], crcTable) {
		return nil, fmt.Errorf("%w: checksum", errSnapshotDamaged)
	}
	if data[0] > snapshotVersion {
		return nil, formatError("it", data[0], snapshotVersion)
	}
	r := decoder{rest: data[1 : len(data)-4]}
	m := &hraft.SnapshotMeta{Version: 1, Index: r.uvarint(), Term: r.uvarint(), ConfigurationIndex: r.uvarint()}
	for range r.uvarint() {
		m.Configuration.Servers = append(m.Configuration.Servers, hraft.Server{
			Suffrage: hraft.ServerSuffrage(r.uvarint()),
			ID:       hraft.ServerID(r.text()),
			Address:  hraft.ServerAddress(r.text()),
		})
		if r.bad {
			break
		}
	}
	if r.bad || len(r.rest) != 0 {
		return nil, fmt.Errorf("%w: contents", errSnapshotDamaged)
	}
	return m, nil
}

// onLogGrowth is called after each write to the log.
func (n *Node) onLogGrowth() {
	if n.log.bytesSinceSnapshot() >= n.config.SnapshotBytes {
		n.requestSnapshot()
	}
}

func (n *Node) requestSnapshot() {
	select {
	case n.snapshotDue <- struct{}{}:
	default:
	}
}

// takeSnapshots takes a snapshot each time the log has grown by SnapshotBytes.
// hraft's own trigger, which counts entries, is off.
func (n *Node) takeSnapshots() {
	// hraft takes no snapshot before it has applied an entry since the start. A
	// request before that would be lost, and a member that is restarted often
	// would never truncate its log.
	select {
	case <-n.progress.await(n.applier.skipTo.Load() + 1):
	case <-n.stopping:
		return
	}
	for {
		select {
		case <-n.snapshotDue:
			n.takeSnapshot()
		case <-n.stopping:
			return
		}
	}
}

// takeSnapshot makes hraft take a snapshot and truncate the log. A failed write
// stops the member where it happens; after other errors, such as a
// configuration change in progress, the next snapshot succeeds.
//
// It does nothing while a checkpoint is sent to another member, which will need
// the log after it, or while this member installs one.
func (n *Node) takeSnapshot() {
	keep := n.nextTrailingBytes()
	select {
	case n.snapshotSlot <- struct{}{}:
		defer func() { <-n.snapshotSlot }()
	default:
		return
	}
	if n.sendingCheckpoints.Load() > 0 {
		return
	}
	n.log.markSnapshot()
	reload := n.raft.ReloadableConfig()
	reload.TrailingLogs = n.log.trailingEntries(keep)
	err := n.raft.ReloadConfig(reload)
	if err == nil {
		err = n.raft.Snapshot().Error()
	}
	switch {
	case err == nil:
		n.metrics.snapshots.Inc()
	case errors.Is(err, hraft.ErrRaftShutdown), n.failed() != nil:
	default:
		n.config.Logger.Warn("raft: no snapshot taken", "err", err)
	}
}
