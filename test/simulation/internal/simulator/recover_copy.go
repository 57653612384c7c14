// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A recovery that succeeds ends the cluster's history. In an episode it therefore works
// on a copy of a member's directory, as it is at that instant, on a spare machine.

const (
	ruleUnfinished    = "an unfinished recovery leaves a member unchanged, or unable to start"
	ruleRecovered     = "a recovery keeps all that its member has"
	ruleLogEnd        = "a member shows the end of the log from which it would be recovered"
	ruleRecoverySpace = "a recovery needs little space"

	stateUnfinished = "a member refuses to start after an unfinished recovery"
	stateUnchanged  = "a member starts after a recovery that has changed nothing"
)

// maxCopies limits the CPU time of a run.
const maxCopies = 4

// maxLogGrowth is a few of the smallest segments: a member may be recovered on a nearly full disk.
const maxLogGrowth = 4 << 20

var recoveryFault = &kind{"interrupted recovery", 0.6, func(i *injection) func() {
	if m := i.machine; m.intact() && !i.cluster.spareInUse && i.cluster.copies < maxCopies {
		i.cluster.spareInUse = true
		i.cluster.copies++
		i.cluster.recoverCopy(readFiles(m.path("data")), m.served, i.dice)
		i.cluster.spareInUse = false
	}
	return nothing
}}

// files is the content of a directory by path. That of a directory is nil.
type files map[string][]byte

func readFiles(dir string) files {
	all := files{}
	_ = fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error { // it may be missing
		switch {
		case err != nil, path == "raft/ballast":
		case e.IsDir():
			all[path] = nil
		case e.Type().IsRegular():
			all[path], err = os.ReadFile(filepath.Join(dir, path))
		}
		return err
	})
	return all
}

// spareWith returns a machine outside the cluster whose data directory has the files.
func (c *cluster) spareWith(data files) *machine {
	if c.spare == nil {
		c.spare = &machine{Machine: host.NewMachine("copy"), cluster: c, role: voter}
	}
	c.spare.writeData(data)
	return c.spare
}

// writeData replaces the data directory.
func (m *machine) writeData(data files) {
	m.mayCreate = false
	dir := m.path("data")
	err := os.RemoveAll(dir)
	for path, content := range data {
		path = filepath.Join(dir, path)
		if content == nil {
			err = errors.Join(err, os.MkdirAll(path, 0o700))
		} else {
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600))
		}
	}
	if err != nil {
		panic(err)
	}
	m.Disk.Sync()
}

func (m *machine) recoverOffline() (output string, err error) {
	return m.offline("recover", "--force-new-cluster")
}

// copyRecovery is an undisturbed recovery of a copy, with which interrupted ones are compared.
type copyRecovery struct {
	cluster *cluster
	data    files
	old     uint64     // the cluster of the copy
	before  *inspector // of its start
	end     raft.LogEnd
	steps   []files
	want    recovered
}

// recoverCopy checks recoveries of a copy that are interrupted at steps and at writes.
func (c *cluster) recoverCopy(data files, had served, d dice) {
	if r := c.newCopyRecovery(data, had); r != nil {
		r.checkSteps(d)
		r.checkWrites(d)
	}
}

// newCopyRecovery returns nil if the member is joining, or the recovery breaks a rule.
func (c *cluster) newCopyRecovery(data files, had served) *copyRecovery {
	m := c.spareWith(data)
	old := m.clusterID()
	before, err := m.inspectRemoved()
	unflushed := before.cluster == 0 && c.witness != nil && had.revision > 1 // no member of a disaster is joining
	if err != nil || before.cluster != old && !unflushed || old != had.cluster {
		return nil
	}
	r := &copyRecovery{cluster: c, data: data, old: old, before: before}
	if !r.recoverUndisturbed(had) {
		return nil
	}
	return r
}

// checkWrites interrupts the first recoveries anywhere. The others bisect for the write from
// which the member cannot go back.
func (r *copyRecovery) checkWrites(d dice) {
	m, small := r.cluster.spareWith(r.data), &inspector{memtable: d.bytes(4<<10, 16<<10)}
	writes := m.countWrites(func() { _ = m.recoverWith(small) }) // the attempts below check it
	early, late := 0, writes+1
	for attempt := range 5 {
		at := max(1, (early+late)/2)
		if attempt < 2 {
			at = 1 + d.IntN(max(writes, 1))
		}
		heal := r.cluster.spareWith(r.data).interruptAt(d, at)
		err := m.recoverWith(small)
		heal()
		if r.checkStart(err) {
			early = max(early, at)
		} else {
			late = min(late, at)
		}
		if attempt < 2 { // to save CPU time
			r.repeat()
		}
	}
}

// checkStart starts the copy after a recovery that has ended with a result.
func (r *copyRecovery) checkStart(result error) (unchanged bool) {
	c := r.cluster
	after, refusal := c.spare.inspectRemoved()
	unchanged = refusal == nil && after.applied == r.before.applied
	switch {
	case after.removed && !unchanged:
		c.failf(ruleUnfinished, "it exits as removed, but the recovery has changed it: %v", refusal)
	case refusal == nil && after.cluster != r.old && after.cluster != r.before.cluster:
	case result == nil:
		c.failf(ruleRecovered, "after a recovery the member has cluster %x: %v", after.cluster, refusal)
	case unchanged:
		c.reach(stateUnchanged)
	case refusal == nil:
		c.failf(ruleUnfinished, "it returns to its cluster with entry %d applied, in place of %d", after.applied, r.before.applied)
	case errors.Is(refusal, daemon.ErrConfig):
		c.reach(stateUnfinished)
	default:
		c.failf(ruleUnfinished, "it fails with exit code 1: %v", refusal)
	}
	return unchanged
}

// repeat finishes an interrupted recovery of the copy.
func (r *copyRecovery) repeat() {
	c, m := r.cluster, r.cluster.spare
	_, err := m.recoverOffline()
	_, unreadable := m.readLogEnd()
	if got := m.recovered(r.old); err != nil || got != r.want {
		c.failf(ruleRecovered, "the repeated recovery ends with %+v in place of %+v: %v", got, r.want, err)
	} else if unreadable != nil {
		c.failf(ruleLogEnd, "after a repeated recovery: %v", unreadable)
	}
}

// recoverUndisturbed looks at the end of a copy's log, as an operator does, and recovers it.
func (r *copyRecovery) recoverUndisturbed(had served) (ok bool) {
	c := r.cluster
	_, refusal := c.spareWith(r.data).offline("recover")
	m := c.spareWith(r.data)
	used := m.Disk.Used("data/raft")
	var output string
	var err error
	r.steps = m.copySteps(false, func() { output, err = m.recoverOffline() })
	grown := m.Disk.Used("data/raft") - used
	r.want, r.end = m.recovered(r.old), logEndIn(output)
	switch {
	case err != nil || r.want.revision < had.revision:
		c.failf(ruleRecovered, "a member that had revision %d is recovered at %d: %v", had.revision, r.want.revision, err)
	case logEndIn(fmt.Sprint(refusal)) != r.end && !mustStartFirst(refusal):
		c.failf(ruleLogEnd, "it is recovered at %+v, and shows: %v", r.end, refusal)
	case grown > maxLogGrowth:
		c.failf(ruleRecoverySpace, "the empty log takes %d bytes more than the old one", grown)
	default:
		return true
	}
	return false
}

// logEndIn returns the end of a log that cleatd recover has printed, or zero.
func logEndIn(output string) raft.LogEnd {
	const phrase = `log end(?:s|ed) at term`
	return raft.LogEnd{Term: uint64(numberAfter(output, phrase)), Index: uint64(numberAfter(output, phrase+` \d+, index`))}
}

// recoverWith is recoverOffline with a probe, which the command line cannot set.
// The log is slow to read, so that the store flushes meanwhile.
func (m *machine) recoverWith(i *inspector) error {
	defer m.Disk.Inject(host.DiskFault{Path: m.cluster.plan.logPath(), Slow: 5 * time.Millisecond, Throttled: true})()
	return m.runToEnd("recovery", func(p *host.Process) error {
		o, err := m.options(p)
		o.Probe, o.Logger = i, slog.New(slog.DiscardHandler)
		o.Config.BackupTo = "" // the command line has no targets either
		if err == nil {
			_, err = daemon.Recover(o, restore.RecoverOptions{})
		}
		return err
	})
}

// inspector is the probe of a member that reaches no other, and that no checker sees.
type inspector struct {
	memtable int // a small one is flushed in the middle of a recovery

	cluster, applied uint64        // of the state with which the member has opened its log
	lineage          state.Lineage // the same
	end              raft.LogEnd   // of that log
	removed          bool          // it has come so far only without the note of its removal
}

func (*inspector) NewestFormat() uint32 { return state.Format }

func (i *inspector) ConfigureStore(o *kv.Options) {
	o.CacheBytes, o.MemtableBytes = 1<<20, int64(i.memtable)
}

func (i *inspector) OpenRaft(c raft.Config, machine raft.Machine, state *state.Machine) (_ *raft.Node, err error) {
	i.applied = state.AppliedIndex()
	i.cluster, err = state.Cluster()
	if err == nil {
		i.lineage, err = readLineage(state)
	}
	if err != nil {
		return nil, err
	}
	c.Network, c.Address = nil, ""
	node, err := raft.Open(c, machine)
	if err == nil {
		i.end, err = node.LogEnd()
	}
	if err != nil {
		return nil, err
	}
	host.Current().Kill()
	panic("a killed process runs")
}

// inspect starts cleatd, and kills it once it has opened its log.
func (m *machine) inspect() (*inspector, error) {
	i := &inspector{memtable: 1 << 20}
	err := m.startWith(i)
	if errors.Is(err, host.ErrKilled) {
		return i, nil
	}
	return i, errors.Join(err, errors.New("it has opened no log"))
}

// startWith runs cleatd at most until it is ready.
func (m *machine) startWith(i *inspector) error {
	return m.runToEnd("start", func(p *host.Process) error {
		o, err := m.options(p)
		o.Probe, o.Logger = i, slog.New(slog.DiscardHandler)
		if err == nil {
			_, err = daemon.Open(context.Background(), o)
		}
		return err
	})
}
