// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"errors"
	"os"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A start repairs what the last crash has left, and the next crash may come before or
// during that repair. A crash loop therefore gives one member many short lives:
//
//	start ─► reads ─► writes until a crash at a sync ─► crashes in the repair ─► no quorum ─┐
//	  ▲                                                 (sometimes)             (sometimes) │
//	  └─────────────────────────────────────────────────────────────────────────────────────┘

const ruleDurableStart = "a member starts only from what is durable"

// ending is how a life ends, and at a sync of which files.
type ending struct{ how, path string }

const (
	byKill      = "a kill"
	byPowerLoss = "a power loss"
	byError     = "a failed sync"
	byStop      = "a clean stop"

	// In place of a path:
	inLog        = "the log"
	inCompaction = "the manifest, after a Pebble compaction"
	inOutput     = "a table of a Pebble compaction"
)

var endings = []ending{
	{byKill, inLog}, {byError, inLog}, {byPowerLoss, inLog}, {byPowerLoss, inLog}, {byPowerLoss, inLog},
	{byKill, "wal-meta.db"}, {byError, "wal-meta.db"}, {"", "stable.db"}, {"", "data/state"}, {"", "data/raft"}, {"", ""},
	{byKill, ".label"}, {"", ".label"}, {how: byStop}, {byError, inCompaction},
}

func crashLoop(i *injection) func() {
	m := i.victim(func(*machine) bool { return true })
	if m == nil {
		return nothing
	}
	i.machine = m
	defer m.excuse(func(err error) bool { return says(err, syscall.EIO.Error()) && !errors.Is(err, daemon.ErrConfig) })()
	if i.cluster.plan.storesFrames() {
		defer m.excuse(m.cutFirstWrite)()
	}
	resizes := i.cluster.plan.focus.name == "storage" // elsewhere the disk may have a size
	if resizes {
		defer m.Disk.Resize(0)
	}
	for _, e := range shuffled(i.dice, endings)[:int(max(0.3, i.size)*float64(len(endings)))] {
		if m.holds > 0 || m.fleet.job != nil {
			break
		}
		if e.how == "" {
			e.how = pick(i.dice, byKill, byPowerLoss, byError)
		}
		early := e.path == "stable.db" || i.oneIn(6) && e.path != inCompaction // only a start and an election write that file
		i.live(e, i.anySync(e), early)
		if resizes {
			m.Disk.Resize(i.diskSizeAfter(e))
		}
		tears := e == ending{byPowerLoss, inLog}
		if tears && !i.oneIn(3) || e.path == inLog && i.oneIn(4) {
			i.hitRepair(e)
		}
		if tears && i.oneIn(2) || i.oneIn(6) {
			i.liveAlone()
		}
	}
	m.awaitExit()
	if resizes && m.holds == 0 && (i.cluster.plan.voters > 1 || !i.oneIn(3)) {
		i.failOpenings()
	}
	m.start()
	return nothing
}

// failOpenings fails some of the syncs with which the store opens, each in a start that finds
// a Pebble compaction undone.
func (i *injection) failOpenings() {
	const syncs = 7
	m := i.machine
	for _, n := range i.Perm(syncs)[:2] {
		i.live(ending{byKill, inOutput}, 1, true)
		m.awaitExit()
		disarm := i.arm(ending{byError, "data/state"}, 1+n)
		m.start()
		m.awaitReady()
		disarm()
		m.kill() // the sync may have failed in the background
		m.awaitExit()
	}
}

// diskSizeAfter returns the size of the disk at the next start. On a small one, the store
// deletes unlisted tables before it writes. Counting its blocks costs CPU time.
func (d dice) diskSizeAfter(e ending) int64 {
	if e.path == inCompaction || e.path == "data/state" || d.oneIn(8) {
		return 12 << 20
	}
	return 0
}

// hitRepair ends the next starts at the sync that repairs the last ending. The first sync of
// a start stores what a kill has left in the page cache, and the second erases a torn write.
func (i *injection) hitRepair(e ending) {
	for range pick(i.dice, 1, 2, 2, 2, 2, 3) {
		how, sync := pick(i.dice, byKill, byPowerLoss, byError), 1+i.IntN(2)
		switch aimed := !i.oneIn(4); {
		case aimed && e.how == byPowerLoss:
			how, sync = byKill, 2
		case aimed && e.how == byKill:
			how, sync = byError, 1
		}
		e.how = how
		i.live(e, sync, true)
	}
}

// live starts the member, and writes through it until it ends at a sync. An early ending
// counts the syncs of the start, too.
func (i *injection) live(e ending, sync int, early bool) {
	m, c := i.machine, i.cluster
	if e.path == inLog {
		e.path, m.Disk.Tears = c.plan.logPath(), !i.oneIn(3)
		defer func() { m.Disk.Tears = false }()
	}
	if early {
		defer i.arm(e, sync)()
	}
	m.start()
	if !m.awaitReady() {
		return
	}
	w := m.newWriter(i.dice)
	defer w.close()
	m.checkServed(w.ClientConn, true)
	defer m.watchStatus(m.member.node)()
	value, rounds := i.anyValue, 12
	switch {
	case e.how == byStop:
		rounds = 2
	case e.path == ".label" || e.path == "data/state": // these need flushes
		value = func() []byte { return i.noise(i.bytes(2<<10, 16<<10)) }
	case e.path == inCompaction || e.path == inOutput:
		value = func() []byte { return i.noise(c.plan.sizes.memtable / 3) }
	case e.how == byPowerLoss && c.plan.storesFrames() && !i.oneIn(3):
		value = func() []byte { return logFrames(m.member.node.Status().Last+8, i.bytes(2000, 12000)) }
	}
	if !early {
		defer i.arm(e, sync)()
	}
	for p := m.process; rounds > 0 && p.Running() && w.putAll(1+i.IntN(3), 100*time.Microsecond, value) == nil; {
		rounds--
	}
	if e.how != byStop {
		m.awaitExit() // the sync may be in the background
	}
	m.end(e.how)
}

// anySync returns the number of one of the next syncs that an ending can hit.
func (d dice) anySync(e ending) int {
	switch {
	case e.path == inCompaction:
		return 1
	case e.path != inLog && !strings.Contains(e.path, "."): // a directory
		return 1 + d.IntN(20)
	}
	return pick(d, 1, 1, 2, 2, 3, 4)
}

// arm lets the ending hit a sync.
func (i *injection) arm(e ending, count int) (disarm func()) {
	m := i.machine
	if path := map[string]string{inCompaction: "MANIFEST", inOutput: ".sst"}[e.path]; path != "" {
		over := make(chan struct{})
		go func() {
			if i.cluster.awaitFrom(compacts, over, m) {
				defer i.arm(ending{e.how, path}, count)()
				<-over
			}
		}()
		return func() { close(over) }
	}
	m.logf("%s is due at sync %d of %q", e.how, count, e.path)
	switch e.how {
	case byStop:
		return nothing
	case byError:
		return m.Disk.Inject(host.DiskFault{Path: e.path, Fails: syscall.EIO, SyncsOnly: true, Spares: count - 1, Once: true})
	}
	return m.Disk.BeforeSync(count, func(path string) bool { return strings.Contains(path, e.path) }, func() { m.end(e.how) })
}

// liveAlone starts the member a few times while it reaches no other.
func (i *injection) liveAlone() {
	m := i.machine
	defer cut(i.across(0, true))()
	for n := range 1 + i.IntN(2) + i.IntN(2) {
		m.start()
		if !m.awaitReady() {
			return
		}
		w := m.newWriter(i.dice)
		m.checkServed(w.ClientConn, i.oneIn(4))
		w.close()
		if n == 0 && !i.oneIn(3) {
			m.checkSnapshot()
		}
		m.end(pick(i.dice, byStop, byStop, byStop, byKill, byPowerLoss))
	}
}

// end returns when cleatd has ended.
func (m *machine) end(how string) {
	switch how {
	case byPowerLoss:
		m.kill() // else the others need seconds to notice their dead connections
		m.PowerOff()
	case byStop:
		m.terminate()
		sleep(5*time.Second, m.process.Done())
	}
	m.kill()
}

// awaitExit gives cleatd a moment to end.
func (m *machine) awaitExit() {
	sleep(50*time.Millisecond, m.process.Done())
	time.Sleep(time.Microsecond) // for onExit
}

// awaitReady returns false if cleatd ends, or takes seconds to start.
func (m *machine) awaitReady() bool {
	for end := host.Now() + 2*time.Second; !m.ready && host.Now() < end && sleep(2*time.Millisecond, m.process.Done()); {
	}
	if m.ready && m.running() != nil {
		return true
	}
	m.awaitExit()
	return false
}

// storesFrames reports whether values may look like a log. That needs an operator for each
// torn write, so only crash loops may lose power.
func (p *plan) storesFrames() bool { return p.focus.name == "storage" }

var tornFirstWrite = regexp.MustCompile(`([0-9a-f-]+\.wal): corrupt in the write that begins at byte 0 .* follows intact`)

// cutFirstWrite truncates a segment by hand if a member takes the frames in a value of its
// torn first write for later entries.
func (m *machine) cutFirstWrite(err error) bool {
	match := tornFirstWrite.FindStringSubmatch(err.Error())
	if match == nil || m.fleet.job != nil || os.Truncate(m.path("data/raft/wal/"+match[1]), 0) != nil {
		return false
	}
	m.Disk.Sync()
	time.AfterFunc(time.Millisecond, m.start)
	return true
}

// checkDurableAtOpen requires that a power loss would not change what raft has found in its
// segments and bolt files. Of the latter only the meta pages count, which name the last commit.
func (m *machine) checkDurableAtOpen(c *raft.Config) {
	m.space.metrics = c.Registerer
	wrap, metaBytes := c.WrapStores, 2*os.Getpagesize()
	check := func() {
		for path, synced := range m.Disk.Synced() {
			if !strings.HasPrefix(path, "data/raft/") || !strings.HasSuffix(path, ".db") && !isSegment(path) {
				continue
			}
			written, err := os.ReadFile(m.path(path))
			if !isSegment(path) {
				written, synced = written[:min(len(written), metaBytes)], synced[:min(len(synced), metaBytes)]
			}
			if err == nil && !bytes.Equal(bytes.TrimRight(written, "\x00"), bytes.TrimRight(synced, "\x00")) {
				m.cluster.failf(ruleDurableStart, "%s starts from a write to %s that is not synced", m, path)
			}
		}
	}
	c.WrapStores = func(log logstore.Store, stable logstore.StableStore) (logstore.Store, logstore.StableStore) {
		host.Outside(check)
		host.Outside(m.checkDurableNames)
		return wrap(log, stable)
	}
}
