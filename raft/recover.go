// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"errors"
	"fmt"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// ErrRecovering is the error of Open after a [Recover] that did not finish. Only
// another Recover makes the directory usable.
var ErrRecovering = storage.ErrRecovering

// IsRecovering reports whether a directory is that of an unfinished [Recover].
func IsRecovering(dir string) bool { return storage.IsRecovering(dir) }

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
	store, err := storage.Open(c.storageConfig(), machine.AppliedIndex(), storage.Hooks{})
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	term, err := store.Term()
	if err != nil {
		return r, fmt.Errorf("raft: %w", err)
	}
	r.Applied = machine.AppliedIndex()
	end, servers, err := store.Inspect()
	r.Last, r.LastTerm = end.Index, end.Term
	if err != nil {
		return r, err
	}
	id := serverID(c.Member)
	self := hraft.Server{ID: id, Address: hraft.ServerAddress(id)}
	if c.Address != "" {
		self.Address = hraft.ServerAddress(c.Address)
	}
	for _, s := range servers {
		if s.ID != id {
			r.Others = append(r.Others, memberFrom(s))
		}
	}
	r.Index = r.Last + 1
	snapshot := storage.NewSnapshotMeta(r.Index, max(term, 1), hraft.Configuration{Servers: []hraft.Server{self}}, r.Index)
	if err := store.BeginRecovery(snapshot); err != nil {
		return r, err
	}
	if err := applyLog(store.Log, machine, r.Applied+1, r.Last); err != nil {
		return r, err
	}
	if err := applyOne(machine, Entry{Index: r.Index, Term: snapshot.Term, Commands: [][]byte{command}}); err != nil {
		return r, err
	}
	if err := machine.Persist(r.Index); err != nil {
		return r, fmt.Errorf("raft: make the state durable: %w", err)
	}
	if err := store.Resume(machine.AppliedIndex()); err != nil {
		return r, fmt.Errorf("raft: %w", err)
	}
	return r, store.FinishRecovery(machine.AppliedIndex())
}

// FinishRecovery completes a [Recover] that was interrupted after the machine had made
// the command durable, as the next Open would. It does nothing after a complete one.
// It uses the same fields of the configuration.
func FinishRecovery(c Config, machine Machine) (err error) {
	if err := c.completeForRecovery(); err != nil {
		return err
	}
	store, err := storage.Open(c.storageConfig(), machine.AppliedIndex(), storage.Hooks{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	return store.FinishRecovery(machine.AppliedIndex())
}

func (c *Config) completeForRecovery() error {
	c.Bootstrap, c.Network, c.Registerer = false, nil, nil
	c.SegmentBytes = cmp.Or(c.SegmentBytes, minStepBytes) // the empty log is preallocated, and the disk may be almost full
	return c.complete()
}

// applyLog applies the entries from first to last, committed or not.
func applyLog(log *storage.Log, machine Machine, first, last uint64) error {
	for index := first; index <= last; index++ {
		e, err := readEntry(log, index)
		if err != nil {
			return err
		}
		if len(e.Commands) == 0 {
			continue
		}
		if err := applyOne(machine, e); err != nil {
			return err
		}
	}
	return nil
}

// readEntry reads an entry of the log. Barriers and configurations have no
// commands.
func readEntry(log *storage.Log, index uint64) (Entry, error) { return readWith(log.GetLog, index) }

func readWith(get func(uint64, *hraft.Log) error, index uint64) (Entry, error) {
	var l hraft.Log
	err := get(index, &l)
	if err != nil {
		return Entry{}, fmt.Errorf("raft: %w", err)
	}
	e := Entry{Index: index, Term: l.Term, Unawaited: func([]byte) bool { return true }}
	if l.Type != hraft.LogCommand {
		return e, nil
	}
	e.Commands, err = appendGroup(nil, l.Data)
	if err != nil {
		return Entry{}, fmt.Errorf("raft: decode entry %d: %w", index, err)
	}
	return e, nil
}

func applyOne(machine Machine, e Entry) error {
	if results := machine.Apply([]Entry{e}); len(results) != len(e.Commands) {
		return fmt.Errorf("raft: apply entry %d: the state machine returned %d results for %d commands",
			e.Index, len(results), len(e.Commands))
	}
	return nil
}

// HasFiles reports whether a directory has a vote or a log.
func HasFiles(dir string) bool { return storage.HasFiles(dir) }
