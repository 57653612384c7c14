// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// probe gives the members of a machine the sizes of the plan, and shows them to the
// checkers.
type probe struct{ *machine }

func (p probe) ConfigureStore(o *kv.Options) {
	s := p.cluster.plan.sizes
	o.CacheBytes, o.MemtableBytes, o.TableBytes = 1<<20, int64(s.memtable), p.tableBytes(o.TableBytes)
	o.FS = p.watchManifest(p.watchStore(o.FS))
	o.EventCacheBytes, o.RecordCacheBytes = s.eventCache, int64(s.recordCache)
	o.LargeDeleteBytes = pick(newDice(p.cluster.plan.seed, 71), 0, 1, 80, 200, 1000)
}

func (p probe) OpenRaft(c raft.Config, machine raft.Machine, state *state.Machine) (*raft.Node, error) {
	s := p.cluster.plan.sizes
	c.SegmentBytes, c.SnapshotBytes, c.TrailingBytes, c.ReplyBytes = s.segment, int64(s.snapshot), int64(s.trailing), s.response
	c.UnappliedBytes = cmp.Or(int64(s.unapplied), c.UnappliedBytes)
	m := &member{Machine: machine, id: c.Member, machine: p.machine, process: host.Current(), state: state, logger: c.Logger}
	start := consensus.Start{
		Name: p.Name, ID: c.Member, Disk: p.raftFiles(), Go: m.process.Go, Intercept: p.intercept,
		KeepsLog: p.cluster.plan.keepsLog && !p.cluster.plan.leavesOneMember(),
		Emit:     func(e consensus.Event) { p.cluster.emit(p.machine, event(e)) },
	}
	host.Outside(func() { start.Cluster = p.clusterID() })
	host.Outside(p.checkOrigin)
	host.Outside(m.continueServed)
	host.Outside(m.noteAdmission)
	observer, observed := p.cluster.consensus.Observe(start, &c, m)
	p.checkDurableAtOpen(&c)
	m.watchOverwrites(&c)
	m.watchAppends(&c)
	m.watchSeats(&c)
	node, err := raft.Open(c, observed)
	if err != nil {
		return nil, err
	}
	observer.Opened()
	m.observer = observer
	m.node, p.member = node, m
	host.Outside(p.noteStart)
	go m.followLeadership()
	m.emit(starts)
	return node, nil
}

// member is one start of a member. It lies between raft and the state.
type member struct {
	raft.Machine
	id       uint64
	machine  *machine
	process  *host.Process
	state    *state.Machine
	node     *raft.Node
	observer *consensus.Member
	logger   *slog.Logger // cleatd's own
	leads    uint64       // the term in which it believes that it leads, or zero

	rules *auth.Rules // after its last Apply; only at a second site
}

// followLeadership runs until the member stops.
func (m *member) followLeadership() {
	_ = m.node.RunAsLeader(context.Background(), func(ctx context.Context, term uint64) error {
		m.leads = term
		m.emit(elected)
		<-ctx.Done()
		m.leads = 0
		return nil
	})
}

func (m *member) emit(e event) { host.Outside(func() { m.machine.cluster.emit(m.machine, e) }) }

func (m *member) Apply(entries []raft.Entry) [][]byte {
	host.Outside(func() { m.showWorkload(entries, nil) })
	m.checkQueue()
	m.machine.spendApplyTime(entries)
	defer m.watchApply(entries)()
	results := m.Machine.Apply(m.misread(entries))
	if results != nil {
		host.Outside(func() { m.showWorkload(entries, results) })
	}
	return results
}

func (m *member) PrepareCheckpoint(from io.Reader) (raft.PreparedCheckpoint, error) {
	prepared, err := m.Machine.PrepareCheckpoint(from)
	if err != nil {
		return nil, err
	}
	return &installation{prepared, m}, nil
}

// installation checks what a member reports once clients can read a checkpoint's state.
type installation struct {
	raft.PreparedCheckpoint
	member *member
}

func (i *installation) Install() error {
	i.member.checkPendingEnd(i.Index())
	if err := i.PreparedCheckpoint.Install(); err != nil {
		return err
	}
	m := i.member
	if end, err := m.node.LogEnd(); err == nil && end.Index != i.Index() {
		host.Outside(func() {
			m.machine.cluster.failf(ruleLogEnd, "%s shows entry %d, and has installed entry %d", m.machine, end.Index, i.Index())
		})
	}
	return nil
}

// raftFiles shows the checker the machine's raft directory.
func (m *machine) raftFiles() consensus.Disk {
	const dir = "data/raft/"
	return consensus.Disk{
		Synced: func(yield func(string, []byte) bool) {
			for path, data := range m.Disk.Synced() {
				if name, found := strings.CutPrefix(path, dir); found && !yield(name, data) {
					return
				}
			}
		},
		Written: func(pattern string) consensus.Files {
			return func(yield func(string, []byte) bool) {
				paths, _ := filepath.Glob(m.path(dir + pattern)) // the patterns are valid
				for _, path := range paths {
					if data, err := os.ReadFile(path); err == nil && !yield(filepath.Base(path), data) {
						return
					}
				}
			}
		},
	}
}
