// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// ErrRecovering is the error of Open after a [Recover] that did not finish. Only
// another Recover makes the directory usable.
var ErrRecovering = errors.New("raft: unfinished recovery")

// recoveringFile exists from before a recovery applies its first entry until
// the new cluster is durable. It contains the first snapshot of that cluster.
const recoveringFile = "recovering"

func recoveringPath(c *Config) string { return filepath.Join(c.Dir, recoveringFile) }

// IsRecovering reports whether a directory is that of an unfinished [Recover].
func IsRecovering(dir string) bool {
	return exists(new(logstore.OS), recoveringPath(&Config{Dir: dir}))
}

// Recovery is the result of [Recover].
type Recovery struct {
	Applied  uint64   // the last entry that the machine had applied before
	Last     uint64   // the last entry of the log; it is applied now, committed or not
	LastTerm uint64   // the term of that entry
	Index    uint64   // of the command that begins the new cluster
	Others   []Member // the other members in this member's newest configuration
}

// Recover makes a stopped member the only one of its cluster, when the majority
// is lost forever. It applies all of the member's log, because a commit may
// not have been known here; entries that had not reached this log are lost.
// Then it applies command, which must give the machine the identity of another
// cluster, so that the other members cannot rejoin if they come back. The log
// is empty afterwards: new members begin with a checkpoint.
//
// It may fail or be interrupted at any point. Then nothing has changed, or the
// next Open completes it, or Open fails with ErrRecovering until Recover is
// repeated. It uses Dir, Member, LogStore, Address and Logger of the
// configuration.
func Recover(c Config, machine Machine, command []byte) (r Recovery, err error) {
	if err := c.completeForRecovery(); err != nil {
		return r, err
	}
	n := newNode(c, machine)
	defer func() { err = errors.Join(err, n.closeFiles()) }()
	stable, err := n.openFiles()
	if err != nil {
		return r, err
	}
	term, err := currentTerm(stable)
	if err != nil {
		return r, fmt.Errorf("raft: %w", err)
	}
	r.Applied = machine.AppliedIndex()
	servers, err := n.inspectLog(&r)
	if err != nil {
		return r, err
	}
	self := hraft.Server{ID: n.id, Address: hraft.ServerAddress(n.id)}
	if c.Address != "" {
		self.Address = hraft.ServerAddress(c.Address)
	}
	for _, s := range servers {
		if s.ID != n.id {
			r.Others = append(r.Others, memberFrom(s))
		}
	}
	r.Index = r.Last + 1
	snapshot := newSnapshotMeta(r.Index, max(term, 1), hraft.Configuration{Servers: []hraft.Server{self}}, r.Index)
	// Both files come before the first entry is applied, because the machine may
	// flush at any time.
	for _, path := range []string{n.installation.intentPath, recoveringPath(&c)} {
		if err := c.Disk.WriteFile(path, encodeSnapshot(snapshot)); err != nil {
			return r, fmt.Errorf("raft: write %s: %w", path, err)
		}
	}
	if err := n.applyLog(r.Applied+1, r.Last); err != nil {
		return r, err
	}
	if err := n.applyOne(Entry{Index: r.Index, Term: snapshot.Term, Commands: [][]byte{command}}); err != nil {
		return r, err
	}
	if err := machine.Persist(r.Index); err != nil {
		return r, fmt.Errorf("raft: make the state durable: %w", err)
	}
	if err := n.installation.resume(n.log, n.snapshots, machine.AppliedIndex()); err != nil {
		return r, fmt.Errorf("raft: %w", err)
	}
	return r, n.finishRecovery()
}

// FinishRecovery completes a [Recover] that was interrupted after the machine had made
// the command durable, as the next Open would. It does nothing after a complete one.
// It uses the same fields of the configuration.
func FinishRecovery(c Config, machine Machine) (err error) {
	if err := c.completeForRecovery(); err != nil {
		return err
	}
	n := newNode(c, machine)
	defer func() { err = errors.Join(err, n.closeFiles()) }()
	if _, err := n.openFiles(); err != nil {
		return err
	}
	return n.finishRecovery()
}

func (c *Config) completeForRecovery() error {
	c.Bootstrap, c.Network, c.Registerer = false, nil, nil
	c.SegmentBytes = cmp.Or(c.SegmentBytes, minStepBytes) // the empty log is preallocated, and the disk may be almost full
	return c.complete()
}

// inspectLog sets the end of the log in r, and returns the members in the
// newest configuration.
func (n *Node) inspectLog(r *Recovery) ([]hraft.Server, error) {
	var servers []hraft.Server
	snapshots, err := n.snapshots.List()
	if err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	for _, m := range snapshots {
		r.Last, r.LastTerm, servers = m.Index, m.Term, m.Configuration.Servers
	}
	last, err := n.log.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	for index := r.Last + 1; index <= last; index++ {
		var l hraft.Log
		if err := n.log.GetLog(index, &l); err != nil {
			return nil, fmt.Errorf("raft: %w", err)
		}
		r.Last, r.LastTerm = index, l.Term
		if l.Type == hraft.LogConfiguration {
			servers = hraft.DecodeConfiguration(l.Data).Servers
		}
	}
	return servers, nil
}

// applyLog applies the entries from first to last, committed or not.
func (n *Node) applyLog(first, last uint64) error {
	for index := first; index <= last; index++ {
		e, err := n.readEntry(index)
		if err != nil {
			return err
		}
		if len(e.Commands) == 0 {
			continue
		}
		if err := n.applyOne(e); err != nil {
			return err
		}
	}
	return nil
}

// readEntry reads an entry of the log. Barriers and configurations have no
// commands.
func (n *Node) readEntry(index uint64) (Entry, error) {
	var l hraft.Log
	err := n.log.GetLog(index, &l)
	if err != nil {
		return Entry{}, fmt.Errorf("raft: %w", err)
	}
	e := Entry{Index: index, Term: l.Term, Unawaited: func([]byte) bool { return true }}
	if l.Type != hraft.LogCommand {
		return e, nil
	}
	if e.Commands, err = appendGroup(nil, l.Data); err != nil {
		return Entry{}, fmt.Errorf("raft: decode entry %d: %w", index, err)
	}
	return e, nil
}

func (n *Node) applyOne(e Entry) error {
	if results := n.machine.Apply([]Entry{e}); len(results) != len(e.Commands) {
		return fmt.Errorf("raft: apply entry %d: the machine answered %d of %d commands", e.Index, len(results), len(e.Commands))
	}
	return nil
}

// finishRecovery removes recoveringFile if the machine belongs to the new
// cluster. Otherwise the machine may have entries that the old cluster never
// committed, and the member must not return there.
func (n *Node) finishRecovery() error {
	path := recoveringPath(&n.config)
	snapshot, err := readSnapshot(n.config.Disk, path)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrRecovering, err)
	case snapshot == nil:
		return nil
	case n.machine.AppliedIndex() < snapshot.Index:
		return fmt.Errorf("%w: the state may contain entries that were never committed", ErrRecovering)
	}
	if err := n.config.Disk.Remove(path); err != nil {
		return fmt.Errorf("raft: remove %s: %w", path, err)
	}
	return nil
}
