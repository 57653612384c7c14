// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"cmp"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// diskSize is a result of Size.
type diskSize struct{ total, inUse int64 }

// Size implements kv.Store.Size, which documents it.
func (d *DB) Size() (total, inUse int64) {
	measured := make(chan diskSize, 1)
	go func() { // it may wait forever for a lock of a halted Pebble
		total, inUse := d.measure()
		measured <- diskSize{total, inUse}
	}()
	select {
	case size := <-measured:
		d.lastSize.Store(&size)
		return size.total, size.inUse
	case <-d.halted:
		if last := d.lastSize.Load(); last != nil {
			return last.total, last.inUse
		}
		return 0, 0
	}
}

func (d *DB) measure() (total, inUse int64) {
	flushed, m := d.flushedBytes.Load(), d.Metrics()
	for flushed != d.flushedBytes.Load() { // a flush has ended, and m may lack its files
		flushed, m = d.flushedBytes.Load(), d.Metrics()
	}
	m.BlobFiles.Local.LiveSize = m.BlobFiles.LiveSize // Pebble counts the first from zero at each Open
	total = int64(m.DiskSpaceUsage()) + max(d.committedBytes.Load()-flushed, 0)
	inUse = total - int64(m.Table.ObsoleteSize+m.Table.ZombieSize+m.BlobFiles.ObsoleteSize+m.BlobFiles.ZombieSize)
	return total, max(inUse, 0)
}

// Commit commits a batch without a sync, and counts its bytes as unflushed.
func (d *DB) Commit(b *pebble.Batch) error {
	if err := d.makeRoom(b); err != nil {
		return err
	}
	err := b.Commit(pebble.NoSync)
	d.committedBytes.Add(int64(b.Len()))
	return err
}

// CommittedBytes returns the size of all batches that Commit has taken.
func (d *DB) CommittedBytes() int64 { return d.committedBytes.Load() }

// MemtableFilled returns when the last flush of a full memtable began.
func (d *DB) MemtableFilled() time.Time { return time.Unix(0, d.memtableFilled.Load()) }

// noteFlush is called when a flush begins.
func (d *DB) noteFlush(i pebble.FlushInfo, memtableBytes int) {
	// Batches have been committed since makeRoom asked for the flush, which does not cover them.
	d.flushingBytes.Store(cmp.Or(d.requestedBytes.Swap(0), d.committedBytes.Load()))
	if i.InputBytes > uint64(memtableBytes/2) {
		d.memtableFilled.Store(time.Now().UnixNano())
	}
}
