// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	iofs "io/fs"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// walStore is a log in raft-wal, with the corrections that docs/internals/raft-wal.md lists.
type walStore struct {
	*wal.WAL
	meta     types.MetaStore
	rotation *rotation
	live     sync.Map // of segments, from ID to filesystem.DiskFile

	closing sync.RWMutex // held by Close, and shared by all others: raft-wal may panic when it is used meanwhile
}

func openWAL(o Options) (Store, error) {
	if err := o.Disk.MkdirAll(o.Path); err != nil {
		return nil, fmt.Errorf("make raft log: %w", err)
	}
	w := &walStore{meta: o.Disk.NewMetaStore(), rotation: &rotation{}}
	files := segmentFiles{segment.NewFiler(o.Path, tailDisk{o.Disk}), o.Disk, o.Path, w.rotation, &w.live}
	err := CatchPanic(func() (err error) {
		w.WAL, err = wal.Open(o.Path,
			wal.WithLogger(o.Logger),
			wal.WithSegmentSize(cmp.Or(o.SegmentSize, wal.DefaultSegmentSize)),
			wal.WithSegmentFiler(files),
			wal.WithMetaStore(metaStore{w.meta, o.Path, files}))
		return err
	})
	if err != nil {
		err = fmt.Errorf("open raft log %s with the segments that %s lists: %w", o.Path, metadb.FileName, err)
		return nil, errors.Join(err, w.meta.Close())
	}
	// The process may have been killed after it had made a segment, and before
	// the file's name was durable.
	if err := o.Disk.SyncDir(o.Path); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

func (w *walStore) StoreLog(l *hraft.Log) error { return w.StoreLogs([]*hraft.Log{l}) }

// StoreLogs adds to an error why the last rotation failed.
func (w *walStore) StoreLogs(logs []*hraft.Log) error {
	w.closing.RLock()
	defer w.closing.RUnlock()
	err := w.WAL.StoreLogs(logs)
	if cause := w.rotation.failure.Load(); err != nil && cause != nil {
		return fmt.Errorf("%w: %w", err, *cause)
	}
	return err
}

func (w *walStore) DeleteRange(first, last uint64) error {
	w.closing.RLock()
	defer w.closing.RUnlock()
	return w.WAL.DeleteRange(first, last)
}

func (w *walStore) FirstIndex() (uint64, error) {
	w.closing.RLock()
	defer w.closing.RUnlock()
	return w.WAL.FirstIndex()
}

func (w *walStore) LastIndex() (uint64, error) {
	w.closing.RLock()
	defer w.closing.RUnlock()
	return w.WAL.LastIndex()
}

func (w *walStore) GetLog(index uint64, l *hraft.Log) error {
	w.closing.RLock()
	defer w.closing.RUnlock()
	return w.WAL.GetLog(index, l)
}

func (w *walStore) Close() error {
	w.closing.Lock()
	defer w.closing.Unlock()
	return w.WAL.Close()
}

// rotation is raft-wal's change from a full segment to the next. raft-wal makes
// it in the background after the write that filled the segment, and only logs an
// error; the next write then fails because the old segment is sealed, and does
// not say more.
type rotation struct {
	failure atomic.Pointer[error] // of the last one that failed
}

func (r *rotation) note(err error) error {
	if err != nil {
		r.failure.Store(&err)
	}
	return err
}

// segmentFiles puts the file's name into raft-wal's errors.
type segmentFiles struct {
	*segment.Filer
	disk     Disk
	path     string
	rotation *rotation
	live     *sync.Map
}

// Create makes the next segment, which is a rotation's last step.
func (s segmentFiles) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := s.Filer.Create(info)
	if err != nil {
		return nil, s.rotation.note(s.named(info, err))
	}
	return s.newTail(info, w), nil
}

func (s segmentFiles) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	s.addLive(info, func() uint64 { return info.MaxIndex })
	if info.IndexStart == 0 {
		return s.openTruncated(info)
	}
	r, err := s.Filer.Open(info)
	return r, s.named(info, err)
}

// openTruncated opens a segment whose end was cut off when another leader's
// entries replaced it. Such a segment is sealed without an index (see tail.ForceSeal),
// so its entries are found by reading all of it, as in the segment that is still written to.
func (s segmentFiles) openTruncated(info types.SegmentInfo) (types.SegmentReader, error) {
	w, err := segment.NewFiler(s.path, s.disk).RecoverTail(info) // not as a tail: its last entry is known
	if err != nil {
		return nil, s.named(info, err)
	}
	if last := w.LastIndex(); last < info.MaxIndex {
		err := fmt.Errorf("corrupt: ends at entry %d, not at %d", last, info.MaxIndex)
		return nil, errors.Join(s.named(info, err), w.Close())
	}
	return w, nil
}

func (s segmentFiles) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := s.Filer.RecoverTail(info)
	if err != nil {
		return nil, s.named(info, err)
	}
	return s.newTail(info, w), nil
}

func (s segmentFiles) named(info types.SegmentInfo, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("segment %s: %w", filepath.Join(s.path, segment.FileName(info)), err)
}

// isEmpty reports whether a segment lacks its header, which comes with the first write.
func (s segmentFiles) isEmpty(name string) (bool, error) {
	f, err := s.disk.OpenReader(s.path, name)
	if err != nil {
		return false, err
	}
	var header [segmentHeaderBytes]byte
	if _, err = f.ReadAt(header[:], 0); errors.Is(err, io.EOF) {
		err = nil
	}
	return isZero(header[:]), errors.Join(err, f.Close())
}

// sealed reports whether raft-wal takes a segment for sealed, and which of its
// entries is the last that is intact.
func (s segmentFiles) sealed(info types.SegmentInfo) (sealed bool, last uint64, err error) {
	w, err := s.Filer.RecoverTail(info)
	if err != nil {
		return false, 0, s.named(info, err)
	}
	sealed, _, err = w.Sealed()
	return sealed, w.LastIndex(), errors.Join(err, w.Close())
}

// metaStore is the list of segments. It puts the file's name into raft-wal's
// errors, and finishes a rotation before raft-wal reads the list.
type metaStore struct {
	types.MetaStore
	path  string
	files segmentFiles
}

func (m metaStore) CommitState(state types.PersistentState) error {
	err := m.MetaStore.CommitState(state)
	if err == nil {
		return nil
	}
	return m.files.rotation.note(fmt.Errorf("write %s: %w", filepath.Join(m.path, metadb.FileName), err))
}

func (m metaStore) Load(dir string) (state types.PersistentState, err error) {
	err = CatchPanic(func() (err error) {
		state, err = m.MetaStore.Load(dir)
		return err
	})
	if err != nil {
		return state, fmt.Errorf("%s: %w", filepath.Join(dir, metadb.FileName), err)
	}
	if err := m.checkComplete(state); err != nil {
		return state, err
	}
	return m.finishRotation(state)
}

// checkComplete refuses a list that is older than the segments: raft-wal would
// delete those that it lacks. A segment is listed before it is written to. An empty
// one may be unknown, because raft-wal forgets a segment that it could not allocate.
func (m metaStore) checkComplete(state types.PersistentState) error {
	segments, err := m.files.List()
	if err != nil {
		return err
	}
	for id, base := range segments {
		if id < state.NextSegmentID {
			continue
		}
		name := segment.FileName(types.SegmentInfo{ID: id, BaseIndex: base})
		empty, err := m.files.isEmpty(name)
		if err != nil {
			return err
		}
		if !empty {
			return fmt.Errorf("%s has lost writes: it does not know the segment %s",
				filepath.Join(m.path, metadb.FileName), name)
		}
	}
	return nil
}

// finishRotation finishes a rotation that a crash interrupted.
//
// When a segment is full raft-wal writes its index with the last entries, and
// adds the next segment to the list a moment later. After a crash in between it
// opens the full segment as the one to write to, and then refuses every write,
// now and after each restart, because the segment is sealed.
//
// So the next segment is listed here, before raft-wal looks. The full one is read
// without its index: see openTruncated. A full segment is larger than its limit;
// smaller ones need not be read.
func (m metaStore) finishRotation(state types.PersistentState) (types.PersistentState, error) {
	if len(state.Segments) == 0 {
		return state, nil
	}
	current := &state.Segments[len(state.Segments)-1]
	path := filepath.Join(m.path, segment.FileName(*current))
	size, err := m.files.disk.Size(path)
	if errors.Is(err, iofs.ErrNotExist) || err == nil && (!current.SealTime.IsZero() || size <= int64(current.SizeLimit)) {
		return state, nil
	}
	if err != nil {
		return state, err
	}
	sealed, last, err := m.files.sealed(*current)
	if err != nil || !sealed {
		return state, err
	}
	now := time.Now()
	current.SealTime, current.MaxIndex, current.IndexStart = now, last, 0
	state.Segments = append(state.Segments, types.SegmentInfo{
		ID: state.NextSegmentID, BaseIndex: last + 1, MinIndex: last + 1,
		SizeLimit: current.SizeLimit, Codec: current.Codec, CreateTime: now,
	})
	state.NextSegmentID++
	return state, m.CommitState(state)
}
