// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"os"
	"slices"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// hashicorp/raft's keys.
const (
	keyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

func (m *Member) wrapStores(log logstore.Store, stable logstore.StableStore) (logstore.Store, logstore.StableStore) {
	m.observe(func() {
		m.loadVote(stable)
		m.loadLog(log)
		m.checkPast()
	})
	return logStore{log, m, new(bool)}, voteStore{stable, m}
}

func (m *Member) loadVote(s logstore.StableStore) {
	// A key that is missing, or cannot be read, counts as zero.
	m.term, _ = s.GetUint64([]byte(keyTerm))
	m.vote.term, _ = s.GetUint64([]byte(keyVoteTerm))
	candidate, _ := s.Get([]byte(keyVoteCandidate))
	m.vote.candidate = parseID(candidate)
	if m.vote.term == m.term {
		m.granted[m.term] = m.vote.candidate
	}
}

// loadLog reads the entries after the state, which raft has verified.
func (m *Member) loadLog(s logstore.Store) {
	h := m.history
	m.applied = m.machine.AppliedIndex()
	if len(h.branches) == 0 && h.origin == 0 {
		h.origin, h.committed.index = m.applied, m.applied
	}
	m.end = h.at(h.committed.term, min(m.applied, h.committed.index))
	last, err := s.LastIndex()
	var l hraft.Log
	for index := m.end.index + 1; index <= last && err == nil; index++ {
		if err = s.GetLog(index, &l); err == nil {
			m.record(m.end, &l)
			m.end = positionOf(&l)
		}
	}
	if err != nil {
		m.failf(ruleLog, "starts with a log that cannot be read after %s: %v", m.end, err)
	}
	m.checkSynced(&l)
	m.commitIndex("starts with the state of", m.applied)
	m.checkDigest(m.applied)
	if !h.contains(h.committed, m.end) {
		m.reach(stateUncommittedStart)
	}
}

type logStore struct {
	logstore.Store
	member  *Member
	closing *bool
}

func (s logStore) Close() error {
	*s.closing = true
	return s.Store.Close()
}

// FirstIndex does not wait for Close. The simulator calls it for a member's status, and
// would wait forever if the process ended with the store locked.
func (s logStore) FirstIndex() (uint64, error) {
	if *s.closing {
		return 0, os.ErrClosed
	}
	return s.Store.FirstIndex()
}

func (s logStore) GetLog(index uint64, l *hraft.Log) error {
	err := s.Store.GetLog(index, l)
	if m := s.member; err != nil && m.past.durable < index && index <= m.end.index {
		m.failed = true
	}
	return err
}

func (s logStore) StoreLog(l *hraft.Log) error { return s.StoreLogs([]*hraft.Log{l}) }

func (s logStore) StoreLogs(logs []*hraft.Log) error {
	m := s.member
	if m.overwritten { // only here, because the member deletes under a lock that a snapshot needs
		m.overwritten = false
		m.emit(Overwrites)
	}
	m.observe(func() { m.storing(logs) })
	err := m.change(func() error {
		if logs[0].Term == m.led && logs[0].Type == hraft.LogCommand {
			m.emit(Proposes)
		}
		return s.Store.StoreLogs(logs)
	})
	if err != nil {
		return err
	}
	m.observe(func() { m.stored(logs) })
	return nil
}

func (s logStore) DeleteRange(first, last uint64) error {
	m, overwrites := s.member, false
	m.observe(func() { overwrites = m.deleting(first, last) })
	err := m.change(func() error {
		if !overwrites {
			m.emit(Truncates)
		}
		return s.Store.DeleteRange(first, last)
	})
	m.overwritten = m.overwritten || overwrites
	changes, alone := m.changes, m.changing == 0
	if end, failed := s.LastIndex(); failed == nil && end == 0 && !m.installing {
		m.observe(func() {
			if alone && m.changes == changes { // the next entry ends the need for a note
				m.checkEmptyLog()
			}
			m.reach(stateEmptied)
			m.Emit(Empties)
		})
	}
	return err
}

func (m *Member) change(write func() error) error {
	m.changes++
	m.changing++
	err := write()
	m.changing--
	m.failed = m.failed || err != nil
	return err
}

func (m *Member) storing(logs []*hraft.Log) {
	previous := m.end
	for _, l := range logs {
		m.record(previous, l)
		previous = positionOf(l)
	}
	if previous.term > m.term {
		m.failf(ruleTerms, "stores %s in term %d", previous, m.term)
	}
}

func (m *Member) stored(logs []*hraft.Log) {
	m.end = positionOf(logs[len(logs)-1])
	m.checkSynced(logs[len(logs)-1])
	// A leader counts itself without a message, even if it was deposed during the write.
	for _, l := range logs {
		if t := m.history.term(l.Term); t.leader == m {
			t.synced[m.ID] = l.Index
		}
	}
	if slices.ContainsFunc(logs, func(l *hraft.Log) bool { return l.Type == hraft.LogConfiguration }) {
		m.Emit(Configures)
	}
}

// deleting reports whether the member deletes the end of its log. Otherwise it deletes
// what its durable state replaces.
func (m *Member) deleting(first, last uint64) (overwrites bool) {
	h, durable := m.history, min(m.past.durable, m.applied)
	if m.isSuspect() {
		durable = m.applied
	}
	first = max(first, durable+1)
	if first > min(last, m.end.index) {
		if m.KeepsLog {
			m.failf(ruleTrailing, "deletes entries up to %d, although its whole log fits", last)
		}
		return false
	}
	p := h.at(m.end.term, first)
	switch {
	case last < m.end.index:
		m.failf(ruleKeeps, "deletes entries up to %d, and its state is durable up to %d", last, durable)
	case h.leaderHas(m.term, p):
		m.failf(ruleKeeps, "deletes %s, which its leader in term %d has", p, m.term)
	}
	m.reach(stateOverwritten)
	m.end = h.at(m.end.term, first-1)
	m.release(m.end)
	return true
}

type voteStore struct {
	logstore.StableStore
	member *Member
}

func (s voteStore) Set(key, value []byte) error {
	return s.wrote(string(key), parseID(value), s.StableStore.Set(key, value))
}

func (s voteStore) SetUint64(key []byte, value uint64) error {
	return s.wrote(string(key), value, s.StableStore.SetUint64(key, value))
}

// wrote checks the store after each write, because a crash may follow any of them.
func (s voteStore) wrote(key string, value uint64, err error) error {
	m := s.member
	if err != nil {
		m.failed = true
		return err
	}
	m.observe(func() {
		m.checkVoteSynced()
		switch key {
		case keyTerm:
			m.enter(value)
			return
		case keyVoteTerm:
			m.vote.term = value
		case keyVoteCandidate:
			m.vote.candidate = value
		default:
			return
		}
		m.storedVote()
		m.Emit(Votes)
	})
	return nil
}
