// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// watchStore returns the file system for a start of the store.
func (m *machine) watchStore(fs vfs.FS) vfs.FS {
	if m.cluster.plan.space.reserve == 0 {
		return fs
	}
	f := &storeFS{FS: cmp.Or(fs, vfs.Default), machine: m, jobs: map[string]*storeJob{}, nearSince: host.Now()}
	host.Outside(func() { m.space.store, f.startedShort = f, m.belowReserve() })
	return f
}

// storeFS checks how one start of the store uses a small disk.
type storeFS struct {
	vfs.FS
	machine      *machine
	startedShort bool
	served       bool                 // the member has been ready
	created      bool                 // a file, since the start
	jobs         map[string]*storeJob // by goroutine: each Pebble compaction has its own
	outputs      []*storeFile         // of compactions, while they are open
	lastOutput   int64                // bytes of the compaction that has written last
	applied      []entrySize
	manifest     manifestGrowth
	nearSince    time.Duration // later measurements were near the reserve or below, with room for a compaction
}

// storeJob may be a Pebble compaction.
type storeJob struct {
	begun time.Duration
	floor int64 // the free space that it must leave
	wrote bool
	bytes int64
}

// manifestGrowth describes the newest manifest.
type manifestGrowth struct {
	path    string
	tables  int // when it was created
	bytes   int64
	flushes int // since it has been large
}

type entrySize struct {
	index uint64
	bytes int
}

const (
	// writeStep is how much of a file the store writes between two checks of the disk.
	writeStep = 256 << 10
	// writeBuffer is the size of Pebble's. A shorter write is the last of its file.
	writeBuffer = 4 << 10
)

// errWriteBack is how a file system that allocates blocks late reports a full disk. Only
// files that the store must give up get it, so it is no reason to exit.
var errWriteBack = fmt.Errorf("write back the output of a canceled compaction: %w", syscall.ENOSPC)

func (f *storeFS) Unwrap() vfs.FS { return f.FS }

func (f *storeFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	host.Outside(func() {
		j := f.currentJob()
		for _, o := range f.outputs { // the compaction's own goroutine may measure for another file
			if o.writer == j && j != o.compaction && f.machine.Disk.Free() < o.compaction.floor && !f.machine.hindered() {
				f.machine.logf("%s does not fit", o.name)
				o.lost = errWriteBack
			}
		}
	})
	return f.FS.GetDiskUsage(path)
}

// currentJob allows a compaction all but the margin, or half of the least free space that
// it can have seen before its first file.
func (f *storeFS) currentJob() *storeJob {
	id := goroutineID()
	j := f.jobs[id]
	if j == nil {
		j = &storeJob{begun: host.Now(), floor: f.machine.cluster.plan.space.margin()}
		f.jobs[id] = j
	}
	if !j.wrote {
		j.floor = min(j.floor, f.machine.Disk.Free()/2)
	}
	return j
}

func goroutineID() string {
	var stack [32]byte
	return strings.Fields(string(stack[:runtime.Stack(stack[:], false)]))[1] // "goroutine 7 [running]:"
}

func (f *storeFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	var compaction *storeJob
	host.Outside(func() {
		f.checkLeftovers()
		f.checkManifest(name, category)
		if category == "pebble-compaction" || category == "pebble-blob-file-rewrite" {
			compaction = f.beginOutput(name)
		}
	})
	file, err := f.FS.Create(name, category)
	if ext := filepath.Ext(name); err != nil || ext != ".sst" && ext != ".blob" || filepath.Base(filepath.Dir(name)) != "state" {
		return file, err
	}
	watched := &storeFile{File: file, fs: f, name: filepath.Base(name), compaction: compaction}
	f.machine.space.unfinished = append(f.machine.space.unfinished, watched.name)
	if compaction != nil {
		f.outputs = append(f.outputs, watched)
		time.Sleep(f.machine.space.mergeDelay)
	}
	return watched, nil
}

// checkLeftovers requires that a start on a full disk deletes the files of a flush or a
// Pebble compaction that has failed, before it needs space itself.
func (f *storeFS) checkLeftovers() {
	if f.created {
		return
	}
	m := f.machine
	for _, name := range m.space.unfinished {
		if bytes, _ := m.Disk.Files("data/state/" + name); bytes > 0 && f.startedShort && len(m.excuses) == 0 {
			m.cluster.failf(ruleStarts, "%s has %d bytes free, and keeps %d bytes in the unfinished %s", m, m.Disk.Free(), bytes, name)
		}
	}
	f.created, m.space.unfinished = true, nil
}

// checkManifest requires that a large manifest is replaced, because no delete shrinks it.
// Pebble waits until it has more changes than tables.
func (f *storeFS) checkManifest(created string, category vfs.DiskWriteCategory) {
	m, g := f.machine, &f.manifest
	switch {
	case filepath.Base(filepath.Dir(created)) != "state":
	case category == "pebble-manifest":
		_, tables := m.Disk.Files("data/state/*.sst")
		*g = manifestGrowth{path: "data/state/" + filepath.Base(created), tables: tables}
	case category == "pebble-memtable-flush" && filepath.Ext(created) == ".sst":
		if bytes, _ := m.Disk.Files(g.path); bytes > max(g.bytes, int64(m.cluster.plan.sizes.table/4)) {
			g.bytes, g.flushes = bytes, g.flushes+1
		}
		if g.flushes > 2*g.tables+16 {
			m.cluster.failf(ruleManifestSize, "%s has %d bytes in %s, which began with %d tables", m, g.bytes, g.path, g.tables)
		}
	}
}

func (f *storeFS) beginOutput(name string) *storeJob {
	m, j := f.machine, f.currentJob()
	if free := m.Disk.Free(); free < j.floor && !m.hindered() {
		m.cluster.failf(ruleMargin, "%s creates %s with %d bytes free; want %d", m, name, free, j.floor)
	}
	j.wrote = true
	return j
}

// storeFile is a table or a blob file.
type storeFile struct {
	vfs.File
	fs         *storeFS
	name       string
	compaction *storeJob // nil in a flush
	writer     *storeJob // the goroutine of its first write
	lost       error     // of syncing and closing it
	overdrawn  int       // bytes written since the disk has less than the floor
}

func (f *storeFile) Write(p []byte) (int, error) {
	if f.compaction != nil {
		f.compaction.bytes += int64(len(p))
		f.fs.lastOutput = f.compaction.bytes
		host.Outside(func() { f.checkFloor(len(p)) })
	}
	return f.File.Write(p)
}

func (f *storeFile) checkFloor(bytes int) {
	if f.writer == nil {
		f.writer = f.fs.currentJob()
	}
	m, floor := f.fs.machine, f.compaction.floor
	switch free := m.Disk.Free(); {
	case free >= floor || m.hindered():
		f.overdrawn = 0
	case f.overdrawn >= writeStep*5/4 && bytes >= writeBuffer:
		m.cluster.failf(ruleMargin, "%s still writes %s with %d bytes free; want %d", m, f.name, free, floor)
	default:
		f.overdrawn += bytes
	}
}

func (f *storeFile) SyncData() error { return cmp.Or(f.File.SyncData(), f.lost) }

func (f *storeFile) Close() error {
	s := &f.fs.machine.space
	s.unfinished = slices.DeleteFunc(s.unfinished, func(name string) bool { return name == f.name })
	f.fs.outputs = slices.DeleteFunc(f.fs.outputs, func(o *storeFile) bool { return o == f })
	return cmp.Or(f.File.Close(), f.lost)
}

// watchApply precedes a call of Apply, and after follows it.
func (m *member) watchApply(entries []raft.Entry) (after func()) {
	f, store := m.machine.space.store, m.state.Store()
	if f == nil {
		return nothing
	}
	for _, e := range entries {
		size := entrySize{index: e.Index}
		for _, command := range e.Commands {
			size.bytes += len(command)
		}
		f.applied = append(f.applied, size)
	}
	begun, compacted := host.Now(), store.Compacted()
	return func() {
		if store.Compacted() != compacted && host.Now() == begun {
			host.Outside(func() { go m.checkCompactionDone(f) })
		}
	}
}

// checkCompactionDone requires that the newest history compaction waits for Pebble near the
// reserve. More deletes are admitted when it is done.
func (m *member) checkCompactionDone(f *storeFS) {
	c, store := m.machine.cluster, m.state.Store()
	begun, compacted, revision := host.Now(), store.Compacted(), store.Revision()
	select {
	case <-m.state.CompactionDone(compacted):
	case <-m.process.Done():
		return
	case <-time.After(2 * time.Second): // it waits for three, by a clock that may be fast
		return
	}
	disturbed := len(m.machine.excuses) > 0 || m.machine.interrupted >= begun || store.Compacted() != compacted || store.Revision() != revision
	if disturbed || host.Now()-f.nearSince < c.plan.idleCheck() {
		return
	}
	for _, o := range f.outputs {
		if o.compaction.begun < host.Now() {
			c.failf(ruleAwaitsMerges, "%s is done with revision %d after %s, while Pebble still writes %s", m.machine, compacted, host.Now()-begun, o.name)
		}
	}
}

// loggedBytes returns the size of the entries from an index on that were applied since the
// start, without the largest. A start only estimates the size of older ones.
func (f *storeFS) loggedBytes(first uint64) int {
	sum, largest := 0, 0
	for _, e := range f.applied {
		if e.index >= first {
			sum, largest = sum+e.bytes, max(largest, e.bytes)
		}
	}
	return sum - largest
}
