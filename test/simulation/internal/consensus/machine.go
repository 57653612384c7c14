// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"hash/crc32"
	"io"

	"github.com/cleatd/cleat/raft"
)

// application is an entry as the first member has applied it.
type application struct {
	by       string
	commands uint32 // their checksum
	bytes    int
	digest   uint32 // zero: unknown
}

type machine struct {
	raft.Machine
	member *Member
}

func (s machine) Apply(entries []raft.Entry) [][]byte {
	m := s.member
	m.observe(func() {
		m.reportRefusal()
		for _, e := range entries {
			m.applying(e)
		}
	})
	results := s.Machine.Apply(entries)
	if results != nil {
		m.observe(func() { m.checkDigest(entries[len(entries)-1].Index) })
	}
	return results
}

// BytesBetween returns the size of the commands from one index to another, as far as any
// member has applied them.
func (m *Member) BytesBetween(first, last uint64) (bytes int) {
	for index := first; index <= last; index++ {
		if a := m.history.applied[index]; a != nil {
			bytes += a.bytes
		}
	}
	return bytes
}

func (m *Member) applying(e raft.Entry) {
	h, p := m.history, position{e.Index, e.Term}
	m.commit("applies", p)
	if !m.has(p) {
		m.failf(ruleSynced, "applies %s, and its synced log ends with %s", p, m.end)
	}
	if e.Index <= m.applied {
		m.failf(ruleApplies, "applies %s after entry %d", p, m.applied)
	}
	for index := m.applied + 1; index < e.Index; index++ {
		if a := h.applied[index]; a != nil {
			m.failf(ruleApplies, "skips entry %d, which %s has applied", index, a.by)
		}
	}
	sum, bytes := uint32(0), 0
	for _, command := range e.Commands {
		bytes += len(command)
		sum = crc32.Update(sum+1, crc32.IEEETable, command)
	}
	switch a := h.applied[e.Index]; {
	case a == nil && e.Index < h.appliedEnd:
		m.failf(ruleApplies, "applies %s, which %s has skipped", p, h.applied[h.appliedEnd].by)
	case a == nil:
		h.applied[e.Index], h.appliedEnd = &application{by: m.Name, commands: sum, bytes: bytes}, e.Index
	case a.commands != sum:
		m.failf(ruleApplies, "applies other commands in %s than %s", p, a.by)
	}
	m.applied = e.Index
	m.promise(p)
}

// checkDigest compares the member's digest after an entry with that of the others.
func (m *Member) checkDigest(index uint64) {
	h := m.history
	digest, _ := m.digestAt(index) // zero if it has none
	for index > h.origin && h.applied[index] == nil {
		index--
	}
	switch a := h.applied[index]; {
	case a == nil || digest == 0:
	case a.digest == 0:
		a.digest = digest
	case a.digest != digest:
		m.failf(ruleApplies, "has the digest %08x after entry %d, and another member %08x", digest, index, a.digest)
	}
}

// CheckRead calls raft's AwaitReadIndex on a goroutine of the member.
func (m *Member) CheckRead(await func() error) {
	h := m.history
	if newest := h.appliedEnd; await() == nil && m.applied < newest {
		m.observe(func() {
			m.failf(ruleReadIndex, "may read after entry %d, and %s had applied entry %d before", m.applied, h.applied[newest].by, newest)
		})
	}
}

// commitIndex checks an index up to which the member treats its log as committed.
func (m *Member) commitIndex(verb string, index uint64) {
	if index > m.end.index {
		m.failf(ruleSynced, "%s entry %d, and its synced log ends with %s", verb, index, m.end)
		return
	}
	m.commit(verb, m.history.at(m.end.term, index))
}

func (s machine) Persist(index uint64) error {
	m := s.member
	m.observe(func() {
		m.commitIndex("takes a snapshot at", index)
		m.Emit(Persists)
	})
	err := s.Machine.Persist(index)
	if err == nil {
		m.persisted(index)
	}
	return err
}

func (m *Member) persisted(index uint64) {
	m.applied, m.past.durable = max(m.applied, index), max(m.past.durable, index)
}

func (s machine) Checkpoint(index uint64) (raft.Checkpoint, error) {
	m := s.member
	m.observe(func() {
		m.commitIndex("takes a checkpoint at", index)
		m.Emit(Sends)
	})
	return s.Machine.Checkpoint(index)
}

func (s machine) PrepareCheckpoint(from io.Reader) (raft.PreparedCheckpoint, error) {
	prepared, err := s.Machine.PrepareCheckpoint(from)
	if err != nil {
		return nil, err
	}
	s.member.emit(Receives)
	return installation{prepared, s.member}, nil
}

type installation struct {
	raft.PreparedCheckpoint
	member *Member
}

func (i installation) Install() error {
	m := i.member
	p := m.history.at(m.history.committed.term, i.Index())
	m.observe(func() { m.beginInstallation(p) })
	if err := m.change(i.PreparedCheckpoint.Install); err != nil {
		return err
	}
	m.observe(func() {
		longer := m.end.index > p.index
		m.end = p
		m.persisted(p.index)
		m.checkDigest(p.index)
		if longer {
			m.reach(stateInstallShortens)
			m.Emit(Shortens)
		}
		m.Emit(Installed)
	})
	return nil
}

func (m *Member) beginInstallation(p position) {
	h := m.history
	switch {
	case p.index > h.committed.index:
		m.failf(ruleCommits, "installs a checkpoint at entry %d, and %s is the last committed one", p.index, h.committed)
	case m.has(p):
		m.failf(ruleCheckpoint, "installs a checkpoint at %s, and its log ends with %s", p, m.end)
	case !h.contains(p, m.end):
		m.reach(stateInstallReplaces)
	}
	m.installations++
	if m.installations > 1 {
		m.reach(stateInstalledTwice)
	}
	if m.applied > 0 {
		m.reach(stateInstalledOver)
	}
	m.installing = true
	m.release(p)
	m.Emit(Installs)
}
