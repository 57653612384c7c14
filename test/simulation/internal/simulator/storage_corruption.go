// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A member that reaches no other promises nothing new, so its directory can be put back.
// That makes a corrupt file as cheap as a start:
//
//	stop ─► copy ─► corrupt ─► start ─► it refuses, or has lost nothing ─► put the copy back ─┐
//	                  ▲───────────────────────────────────────────────────────────────────────┘

const (
	ruleIntact    = "a member with a corrupt file refuses it, or has lost nothing"
	ruleStaysDown = "a member that has refused its data never serves it again"
	ruleUntouched = "a corrupt file is left as it is"

	stateOldEntry = "an entry before the snapshot is corrupt"
)

const (
	segmentList = "raft/wal/wal-meta.db"
	lastSegment = "the last segment" // in place of a path
)

// essentialFiles are parts of the data directory whose absence cleat has to notice.
var essentialFiles = [][]string{{"raft"}, {"raft", "state"}, {"raft/stable.db"}, {segmentList}, {"raft/wal", "raft/log.db"}, {"member.json"}}

// place is where a bit flips.
type place struct {
	path string // a part of it
	part host.Part
}

// After a crash the state lacks the end of the log. The checksum of a bolt file is reliable
// only after a clean stop (docs/internals/integrity.md).
var places = map[string][]place{
	byKill: {{lastSegment, host.Tail}, {lastSegment, host.Tail}, {lastSegment, host.Anywhere}, {".wal", host.Head}, {"MANIFEST", host.Tail}},
	byStop: {
		{"stable.db", 0}, {"stable.db", 0}, {"stable.db", 0}, {"stable.db", 0}, {".db", 0}, {".db", 0}, {".label", 0}, {"member.json", 0},
		{"ca.json", 0}, {"ca.json", 0}, {"ca.json", 0}, {"ca.json", 0}, {"pki/", 0},
		{".sst", host.Tail}, {".sst", host.Tail}, {".sst", 0}, {".blob", 0}, {".blob", host.Tail}, {"state/", 0}, {"", 0},
	},
}

// trial is the starts of a member from one copy of its directory.
type trial struct {
	*machine
	dice
	image files
	hash  *pb.HashKVResponse // of the intact copy; nil if the member has to replay its log
}

func corruptFiles(i *injection) func() {
	m := i.victim(func(m *machine) bool { return m.running() != nil && len(m.member.voters()) > 1 })
	if m == nil {
		return nothing
	}
	i.machine, m.fleet.job, m.fleet.corruption = m, &job{machine: m}, corruption{member: m.member.id}
	for _, how := range shuffled(i.dice, []string{byKill, byStop}) {
		m.start()
		if m.awaitReady() {
			i.corruptAfter(how)
		}
	}
	m.fleet.job = nil
	m.start()
	return nothing
}

// corruptAfter writes, ends the member, and tries each corruption that suits that end.
func (i *injection) corruptAfter(how string) {
	m, w := i.machine, i.machine.newWriter(i.dice)
	olderList, _ := os.ReadFile(m.path("data/" + segmentList)) // a bolt log has none
	// A start infers the segment that follows a full one, so the list must miss two.
	segment := i.cluster.plan.sizes.segment
	for _, size := range []int{segment, segment, i.bytes(300, 3000), i.bytes(8, 300), i.bytes(8, 3000)} {
		_ = w.put(i.noise(size)) // any state will do
	}
	w.close()
	m.end(how)
	if how == byStop && m.fleet.stoppedCleanly != m.process {
		return
	}
	defer cut(i.across(0, true))()
	m.Disk.Sync()
	t := &trial{machine: m, dice: i.dice, image: readFiles(m.path("data"))}
	t.tryIntact(map[string]syscall.Errno{byKill: syscall.ENOSPC, byStop: syscall.EDQUOT}[how])
	t.corruptManifest()
	for _, p := range places[how] {
		t.try(func() string { return t.flip(p) })
	}
	t.try(func() string { return t.removeData(pick(i.dice, essentialFiles...)) })
	if how == byKill && olderList != nil {
		t.try(func() string { return t.replaceList(olderList) })
	}
}

func (t *trial) flip(p place) (path string) {
	if p.path == lastSegment {
		for _, name := range slices.Sorted(maps.Keys(t.image)) {
			if isSegment(name) && len(bytes.TrimRight(t.image[name], "\x00")) > 0 {
				p.path = name
			}
		}
	}
	path, offset := t.Disk.RotIn(p.part, func(path string) bool {
		return strings.HasPrefix(path, "data/") && strings.Contains(path, p.path) && (p.path == "" || !strings.HasSuffix(path, ".sum"))
	})
	t.logf("a bit flips in byte %d of %q", offset, path)
	return strings.TrimPrefix(path, "data/")
}

func isSegment(path string) bool { return strings.HasSuffix(path, ".wal") }

// removeData returns the first of the paths that it deletes.
func (m *machine) removeData(paths []string) string {
	m.logf("%q are lost", paths)
	for _, path := range paths {
		if err := os.RemoveAll(m.path("data/" + path)); err != nil {
			panic(err)
		}
	}
	m.Disk.Sync()
	return paths[0]
}

// replaceList makes the disk lose writes to the list of segments, or all of it.
func (t *trial) replaceList(older []byte) string {
	if t.oneIn(3) {
		return t.removeData([]string{segmentList})
	}
	t.logf("%s is older", segmentList)
	t.Disk.WriteFile("data/"+segmentList, string(older))
	return segmentList
}

// try calls corruption, which corrupts a file and returns its path, and starts the member. Package
// consensus checks the log and the vote of a member that starts.
func (t *trial) try(corruption func() (path string)) {
	defer t.allowRefusal()()
	path := corruption()
	before, starts := t.evidence(path), t.fleet.starts
	t.start()
	if t.awaitReady() {
		t.readEverything()
	}
	if t.refused != nil {
		t.cluster.reach(stateRotRefused)
		if !maps.EqualFunc(before, t.evidence(path), bytes.Equal) {
			t.cluster.failf(ruleUntouched, "%s has changed files after damage to %s: %v", t.machine, path, t.refused)
		}
	}
	if cause := t.refused; cause != nil && t.fleet.starts > starts { // the start alone has not found it
		t.start()
		if t.awaitReady() {
			t.cluster.failf(ruleStaysDown, "%s is ready after: %v", t.machine, cause)
		}
	}
	t.kill()
	t.awaitExit()
	t.writeData(t.image)
}

func (t *trial) allowRefusal() (done func()) {
	refusal := &excuse{func(err error) bool { return errors.Is(err, daemon.ErrConfig) }}
	t.excuses[refusal] = true
	return func() { delete(t.excuses, refusal) }
}

// tryIntact starts from a sparse copy, whose holes the file system does not report. Its
// segments get no more blocks from a full disk or an exhausted quota. The member
// appends nothing, so it must not exit.
func (t *trial) tryIntact(full syscall.Errno) {
	t.Disk.HidesHoles = true
	defer func() { t.Disk.HidesHoles = false }()
	for name, content := range t.image {
		path, used := t.path("data/"+name), bytes.TrimRight(content, "\x00")
		if !isSegment(name) || len(used) == 0 { // a start may create an empty one anew
			continue
		}
		if err := errors.Join(os.Truncate(path, int64(len(used))), os.Truncate(path, int64(len(content)))); err != nil {
			panic(err)
		}
		defer t.Disk.Inject(host.DiskFault{Path: name, Full: full})()
	}
	t.try(func() string { return "" })
}

// evidence returns the files that a refusal must leave as they are. Bolt commits when it
// opens a log.
func (t *trial) evidence(corrupt string) files {
	found, paths := files{}, []string{t.path("data/" + corrupt)}
	switch corrupt {
	case "raft/log.db":
		return nil
	case segmentList:
		paths, _ = filepath.Glob(t.path("data/raft/wal/*.wal")) // the pattern is valid
	}
	for _, path := range paths {
		content, _ := os.ReadFile(path) // it may be missing
		content = bytes.TrimRight(content, "\x00")
		if len(content) > 0 && (isSegment(path) || !strings.Contains(path, "data/state")) {
			found[path] = content
		}
	}
	return found
}

// readEverything hashes the history, which reads all blocks with keys.
func (t *trial) readEverything() {
	w := t.newWriter(t.dice)
	defer w.close()
	t.checkServed(w.ClientConn, false)
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	switch got, err := pb.NewMaintenanceClient(w).HashKV(ctx, new(pb.HashKVRequest)); {
	case err != nil && ctx.Err() == nil:
		t.readKeys(pb.NewKVClient(w))
	case err != nil:
	case t.hash == nil:
		t.hash = got
	case got.Hash != t.hash.Hash || got.Header.Revision != t.hash.Header.Revision:
		t.cluster.failf(ruleIntact, "%s has {%v}; want {%v}", t.machine, got, t.hash)
	}
}

// readKeys stops a member whose keys are in a corrupt block. A hash only fails there.
func (t *trial) readKeys(keys pb.KVClient) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	_, err := keys.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Serializable: true})
	if err != nil {
		sleep(5*time.Second, t.process.Done())
		t.awaitExit()
	}
}

// rotOldEntry corrupts an entry that the leader's snapshot covers and that a follower lacks.
// The leader must keep running, and the follower must catch up. The bit flips back when
// the leader ends, because a start may refuse it.
func rotOldEntry(i *injection) func() {
	c := i.cluster
	leads, lags := c.resolve(leader, i.dice), c.resolve(follower, i.dice)
	r := leads.running()
	if r == nil || leads == lags || c.plan.logStore != "wal" {
		return nothing
	}
	restart := down(lags, lags.kill)
	w, value := leads.newWriter(i.dice), i.noise(32)
	defer w.close()
	_ = w.put(value) // else no file has it
	index := r.node.Status().Last
	_ = w.put(i.noise(c.plan.sizes.snapshot)) // a snapshot is due
	for range 64 + i.IntN(8) {                // the leader keeps its newest entries in memory
		_ = w.put(nil)
	}
	for end := host.Now() + 3*time.Second; leads.snapshotIndex() < index && host.Now() < end; {
		time.Sleep(50 * time.Millisecond)
	}
	var undo func()
	if leads.snapshotIndex() >= index {
		undo = leads.Disk.RotWithin(value, isSegment)
	}
	restart()
	if undo == nil {
		return nothing
	}
	leads.fleet.corruption = corruption{member: r.id}
	leads.logf("a bit flips in entry %d or before", index)
	c.reach(stateOldEntry)
	caughtUp := make(chan struct{})
	go func() {
		select {
		case <-r.process.Done():
		case <-caughtUp:
		}
		undo()
	}()
	c.checkRecovery()
	close(caughtUp)
	return nothing
}

// snapshotIndex returns the index of the member's newest snapshot, or zero.
func (m *machine) snapshotIndex() (index uint64) {
	if labels, _ := filepath.Glob(m.path("data/raft/labels/*.label")); len(labels) > 0 {
		_, _ = fmt.Sscanf(filepath.Base(labels[len(labels)-1]), "%016x-", &index) // the pattern and the names are valid
	}
	return index
}
