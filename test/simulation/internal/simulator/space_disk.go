// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// machineSpace is what the checks know of a machine's disk in an episode.
type machineSpace struct {
	ballasted *host.Process // it has accepted a write, so it has its ballast
	squeezed  bool          // its disk was filled while that ran, and it has not started since
	releases  []func()      // of what other programs have taken
	takes     int           // how often they have taken a part of the reserve
	taken     time.Duration // when they last did
	starved   bool          // its writes may fail
	mergesFit bool          // its Pebble compactions had no backlog when the episode began

	unfinished []string // tables and blob files that were not closed; it outlasts the episode
}

// resetSpace follows a write that all members have accepted.
func (c *cluster) resetSpace() {
	for _, m := range c.members() {
		r := m.running()
		m.space = machineSpace{
			ballasted: m.process, mergesFit: r != nil && !r.state.Store().LacksSpace(), releases: m.space.releases, unfinished: m.space.unfinished,
		}
		m.releaseSpace()
	}
}

// take lets another program take all free space but some bytes.
func (m *machine) take(leave int64) (release func()) {
	s := &m.space
	var owed int64
	if s.takes == 0 { // deletes were admitted for the space that is taken now
		owed = 2 * int64(m.cluster.workload.UncompactedDeletes())
	}
	m.logf("another program leaves %d of %d free bytes; deletes still need %d", leave, m.Disk.Free(), owed)
	release = m.Disk.Fill(leave)
	s.releases = append(s.releases, release)
	if m.belowReserve() {
		s.squeezed = s.squeezed || s.ballasted == m.process && m.process.Running()
		s.takes, s.taken = s.takes+1, host.Now()
		s.starved = s.starved || leave-owed < safeRoom || m.cluster.plan.space.coarse
	}
	return release
}

func (m *machine) releaseSpace() {
	together(m.space.releases...)()
	m.space.releases = nil
}

func (m *machine) ballast() int64 {
	bytes, _ := m.Disk.Files("data/raft/ballast")
	return bytes
}

func (m *machine) belowReserve() bool {
	return m.Disk.Free()+m.ballast() < int64(m.cluster.plan.space.reserve)
}

// hindered reports whether a recent fault may have come between a check of the disk and a write.
func (m *machine) hindered() bool {
	for e := range m.excuses {
		if e.covers(errWatchdog) {
			return true
		}
	}
	return false
}

// inFlight is how long a member may act on a check of its disk.
const inFlight = 400 * time.Millisecond

// checkRefusal requires a reason for a write that does not fit.
func (m *machine) checkRefusal(path string, bytes int64) {
	c, s := m.cluster, &m.space
	leads := c.plan.voters > 1 && m.running() != nil && m.running().leads > 0 // it cannot refuse entries
	switch {
	case s.starved:
	case s.takes > 0 && (host.Now()-s.taken < inFlight || leads || m.hindered()):
	case c.plan.has("delays") && m.hindered():
	default:
		c.failf(ruleOwnWrites, "%s has no space for %d bytes of %s%s", m, bytes, path, c.describeDisks())
	}
	s.starved = s.starved || !strings.Contains(path, "state/restore/") // a checkpoint is only sent again
}

// checkPreallocation allows half of the free space, and some more for concurrent writes.
func (m *machine) checkPreallocation(path string, bytes int64) {
	if free := m.Disk.Free(); bytes > free/2+64<<10 && !m.hindered() {
		m.cluster.failf(ruleMargin, "%s preallocates %d of %d free bytes for %s", m, bytes, free, path)
	}
}

// checkFullDisk reports whether cleatd has ended because its disk has refused a write.
func (m *machine) checkFullDisk(err error) bool {
	if !m.space.starved || !isFull(err) {
		return false
	}
	m.cluster.reach(stateFullExit)
	return true
}

func isFull(err error) bool { return strings.Contains(err.Error(), syscall.ENOSPC.Error()) }

// expectStart returns the check of a start's result. The first start after a disk was
// filled has most of the ballast.
func (m *machine) expectStart() (check func(error)) {
	promised, takes := m.space.squeezed && !m.cluster.plan.space.coarse, m.space.takes
	m.space.squeezed = false
	return func(err error) {
		switch {
		case !promised || takes != m.space.takes:
		case err == nil:
			m.cluster.reach(stateFullStart)
		case isFull(err) && !m.hindered():
			m.cluster.failf(ruleStarts, "%s: %v", m, err)
		}
	}
}

func (c *cluster) observeSpace() {
	for _, m := range c.members() {
		r := m.running()
		if r == nil {
			continue
		}
		if r.node.LacksSpace() {
			c.reach(stateStalled)
		}
		if !r.state.Store().LacksSpace() {
			continue
		}
		c.reach(stateMergeCanceled)
		// Other members' entries may take a part of the reserve.
		if m.space.mergesFit && m.space.takes == 0 && len(c.members()) == 1 && !c.plan.space.coarse && !m.hindered() {
			c.failf(ruleMergesFit, "%s has canceled one%s", m, c.describeDisks())
		}
	}
}

// tableBytes scales the member's own choice on a small disk, and is the plan's otherwise.
func (m *machine) tableBytes(chosen int64) int64 {
	p := m.cluster.plan
	if p.space.reserve == 0 || p.space.coarse {
		return int64(p.sizes.table)
	}
	return max(chosen/spaceScale, smallTable)
}

// watchStore returns the file system for a start of the store.
func (m *machine) watchStore(fs vfs.FS) vfs.FS {
	if m.cluster.plan.space.reserve == 0 {
		return fs
	}
	return &storeFS{FS: cmp.Or(fs, vfs.Default), machine: m}
}

// storeFS checks how Pebble uses a small disk.
type storeFS struct {
	vfs.FS
	machine *machine
	created bool // a file, since the start

	// The outputs of one Pebble compaction follow each other without a pause.
	outputs int           // that are open
	closed  time.Duration // when the last one was
	failed  time.Duration // when a write did, after which Pebble begins again at once
	floor   int64         // the free space that the compaction must leave
}

// writeStep is how much of a file the store buffers, and writes between two checks of the disk.
const writeStep = 256 << 10

func (f *storeFS) Unwrap() vfs.FS { return f.FS }

func (f *storeFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	merges := category == "pebble-compaction" || category == "pebble-blob-file-rewrite"
	host.Outside(func() {
		f.checkLeftovers()
		if merges {
			f.beginOutput(name)
		}
	})
	file, err := f.FS.Create(name, category)
	if ext := filepath.Ext(name); err != nil || ext != ".sst" && ext != ".blob" || filepath.Base(filepath.Dir(name)) != "state" {
		return file, err
	}
	name = filepath.Base(name)
	f.machine.space.unfinished = append(f.machine.space.unfinished, name)
	if merges {
		f.outputs++
	}
	return &storeFile{File: file, fs: f, name: name, merges: merges}, nil
}

// checkLeftovers requires that a start on a full disk deletes the files of a flush or a
// Pebble compaction that has failed, before it needs space itself.
func (f *storeFS) checkLeftovers() {
	if f.created {
		return
	}
	m := f.machine
	for _, name := range m.space.unfinished {
		if bytes, _ := m.Disk.Files("data/state/" + name); bytes > 0 && m.belowReserve() && !m.hindered() {
			m.cluster.failf(ruleStarts, "%s has %d bytes free, and keeps %d bytes in the unfinished %s", m, m.Disk.Free(), bytes, name)
		}
	}
	f.created, m.space.unfinished = true, nil
}

// beginOutput allows a compaction half of the free space, or all but the margin.
func (f *storeFS) beginOutput(name string) {
	m, free := f.machine, f.machine.Disk.Free()
	if f.outputs == 0 && (f.closed != host.Now() || f.failed == host.Now()) {
		f.floor = min(m.cluster.plan.space.margin(), free/2)
	}
	if free < f.floor && !m.hindered() {
		m.cluster.failf(ruleMargin, "%s creates %s with %d bytes free; want %d", m, name, free, f.floor)
	}
}

// storeFile is a table or a blob file.
type storeFile struct {
	vfs.File
	fs        *storeFS
	name      string
	merges    bool // it is the output of a compaction
	overdrawn int  // bytes written since the disk has less than the floor
}

func (f *storeFile) Write(p []byte) (int, error) {
	if f.merges {
		host.Outside(func() { f.checkFloor(len(p)) })
	}
	n, err := f.File.Write(p)
	if err != nil {
		f.fs.failed = host.Now()
	}
	return n, err
}

func (f *storeFile) checkFloor(bytes int) {
	m := f.fs.machine
	switch free := m.Disk.Free(); {
	case free >= f.fs.floor || m.hindered():
		f.overdrawn = 0
	case f.overdrawn >= 2*writeStep && bytes >= writeStep:
		m.cluster.failf(ruleMargin, "%s still writes %s with %d bytes free; want %d", m, f.name, free, f.fs.floor)
	default:
		f.overdrawn += bytes
	}
}

func (f *storeFile) Close() error {
	s := &f.fs.machine.space
	s.unfinished = slices.DeleteFunc(s.unfinished, func(name string) bool { return name == f.name })
	err := f.File.Close()
	if f.merges {
		f.fs.outputs, f.fs.closed = f.fs.outputs-1, host.Now()
	}
	return err
}
