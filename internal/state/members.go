// SPDX-License-Identifier: Apache-2.0

package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
)

// The member list contains names and addresses of the members, those that were
// added but have not started yet, and the IDs of removed ones, which are kept
// forever. Which members vote is up to raft.
//
//	tableMember <id>  -> version, flags, name, peer URLs, client URLs, format if any
//	tableRemoved <id> -> version

// Errors of membership changes.
var (
	// ErrMemberExists: another member has the same ID.
	ErrMemberExists = errors.New("state: member already exists")
	// ErrMemberName: another member has the same name.
	ErrMemberName = errors.New("state: another member has this name")
	// ErrPeerURL: another member has one of the peer URLs.
	ErrPeerURL = errors.New("state: another member has this peer URL")
	// ErrMemberNotFound: the member does not exist.
	ErrMemberNotFound = errors.New("state: member not found")
	// ErrMemberRemoved: the member was removed, and IDs are never reused.
	ErrMemberRemoved = errors.New("state: member was removed")
	// ErrTooManyLearners: the cluster has maxLearners already, and a format that limits them.
	ErrTooManyLearners = errors.New("state: too many learners")
)

// maxLearners is the number of permanent learners before learnersFormat,
// including those that have not started yet; it is etcd's default. A member that
// becomes a voter once it has caught up does not count. The number must never
// change, because old log entries are applied with it.
const maxLearners = 1

// learnersFormat is the first format without a limit on learners.
const learnersFormat = 5

// Member is a row of the member list.
type Member struct {
	ID         uint64
	Name       string   // empty until the member has started
	PeerURLs   []string // none after another member has claimed them
	ClientURLs []string
	Learner    bool   // permanently, not only until it has caught up
	Unstarted  bool   // added, but not started yet
	Leaving    bool   // its removal has begun
	Format     uint32 // the newest format that it supports; zero means 1
}

const memberVersion = 1

const (
	memberLearner   = 1
	memberUnstarted = 2
	memberLeaving   = 4
)

// MemberAddCommand returns the command that adds a member. The result is
// ErrMemberExists if the ID exists, or an error of MemberSetCommand.
func MemberAddCommand(id Identity, m Member) []byte { return memberCommand(kindMemberAdd, id, m) }

// MemberSetCommand returns the command that adds or updates a member. It does
// not change Leaving, nor Learner of a member that has started; a member that
// was added as a learner also starts as one. The result may be
// ErrMemberRemoved, ErrMemberName, ErrPeerURL, ErrTooManyLearners or ErrFormat.
func MemberSetCommand(id Identity, m Member) []byte { return memberCommand(kindMemberSet, id, m) }

// claimFormat is the format that [MemberClaimCommand] requires.
const claimFormat = 5

// MemberClaimCommand is MemberSetCommand for a member that was found at its peer
// URLs. Other members that have one of them lose the URLs that they share with it.
func MemberClaimCommand(id Identity, m Member) []byte {
	b := memberCommand(kindMemberClaim, id, m)
	b[0] = claimFormat
	return b
}

func memberCommand(k kind, id Identity, m Member) []byte {
	return append(binary.BigEndian.AppendUint64(appendPrefix(nil, k, id), m.ID), encodeMember(m)...)
}

// MemberPromoteCommand returns the command that makes a learner a voter. The
// result may be ErrMemberNotFound or ErrMemberRemoved.
func MemberPromoteCommand(id Identity, member uint64) []byte {
	return binary.BigEndian.AppendUint64(appendPrefix(nil, kindMemberPromote, id), member)
}

// MemberLeaveCommand returns the command that notes that the removal of a
// member has begun or was cancelled, so that another leader can finish it. The
// result may be ErrMemberNotFound or ErrMemberRemoved.
func MemberLeaveCommand(id Identity, member uint64, leaving bool) []byte {
	k := kindMemberStay
	if leaving {
		k = kindMemberLeave
	}
	return binary.BigEndian.AppendUint64(appendPrefix(nil, k, id), member)
}

// MemberRemoveCommand returns the command that removes a member permanently,
// whether it is in the list or not.
func MemberRemoveCommand(id Identity, member uint64) []byte {
	return binary.BigEndian.AppendUint64(appendPrefix(nil, kindMemberRemove, id), member)
}

func encodeMember(m Member) []byte {
	var flags byte
	if m.Learner {
		flags |= memberLearner
	}
	if m.Unstarted {
		flags |= memberUnstarted
	}
	if m.Leaving {
		flags |= memberLeaving
	}
	b := appendField([]byte{memberVersion, flags}, []byte(m.Name))
	for _, urls := range [][]string{m.PeerURLs, m.ClientURLs} {
		b = binary.AppendVarint(b, int64(len(urls)))
		for _, u := range urls {
			b = appendField(b, []byte(u))
		}
	}
	if m.Format != 0 {
		b = binary.AppendVarint(b, int64(m.Format))
	}
	return b
}

func decodeMember(id uint64, b []byte) (Member, error) {
	if len(b) < 2 || b[0] != memberVersion {
		return Member{}, fmt.Errorf("%w: member %016x", ErrCommand, id)
	}
	f := fieldReader{rest: b[2:]}
	m := Member{
		ID: id, Name: string(f.bytes()),
		Learner: b[1]&memberLearner != 0, Unstarted: b[1]&memberUnstarted != 0, Leaving: b[1]&memberLeaving != 0,
	}
	for _, urls := range []*[]string{&m.PeerURLs, &m.ClientURLs} {
		for n := f.varint(); n > 0 && f.err == nil; n-- {
			*urls = append(*urls, string(f.bytes()))
		}
	}
	if len(f.rest) != 0 {
		format := f.varint()
		m.Format = uint32(format)
		if format <= 0 || format > math.MaxUint32 {
			f.cut()
		}
	}
	if f.err != nil || len(f.rest) != 0 {
		return Member{}, fmt.Errorf("%w: member %016x", ErrCommand, id)
	}
	return m, nil
}

func memberKey(id uint64) []byte { return binary.BigEndian.AppendUint64(nil, id) }

func cutMemberID(body []byte) (id uint64, rest []byte, err error) {
	if len(body) < 8 || binary.BigEndian.Uint64(body) == 0 {
		return 0, nil, fmt.Errorf("%w: member of %d bytes", ErrCommand, len(body))
	}
	return binary.BigEndian.Uint64(body), body[8:], nil
}

func (a *applier) memberSet(body []byte, k kind) (Reply, error) {
	id, rest, err := cutMemberID(body)
	if err != nil {
		return Reply{}, err
	}
	m, err := decodeMember(id, rest)
	if err != nil {
		return Reply{}, err
	}
	c, err := readCluster(a.batch)
	if err != nil {
		return Reply{}, err
	}
	if !m.Unstarted && max(m.Format, firstFormat) < c.format {
		return Reply{}, ErrFormat
	}
	var displaced []Member
	if k == kindMemberClaim {
		displaced = c.displaceBy(m)
	}
	if err := c.checkMember(m); err != nil {
		return Reply{}, err
	}
	old, known := c.members[id]
	switch {
	case known && k == kindMemberAdd:
		return Reply{}, ErrMemberExists
	case known && old.Unstarted:
		m.Learner = m.Learner || old.Learner
	case known:
		m.Learner = old.Learner
	}
	if c.format < learnersFormat && m.Learner && !old.Learner && len(c.learners()) >= maxLearners {
		return Reply{}, ErrTooManyLearners
	}
	m.Leaving = old.Leaving
	return a.updateCluster(func() {
		for _, row := range append(displaced, m) {
			a.batch.Set(tableMember, memberKey(row.ID), encodeMember(row))
		}
	})
}

func (a *applier) memberChange(body []byte, change func(*Member)) (Reply, error) {
	id, _, err := cutMemberID(body)
	if err != nil {
		return Reply{}, err
	}
	c, err := readCluster(a.batch)
	if err != nil {
		return Reply{}, err
	}
	m, known := c.members[id]
	switch {
	case c.removed[id]:
		return Reply{}, ErrMemberRemoved
	case !known:
		return Reply{}, ErrMemberNotFound
	}
	change(&m)
	return a.updateCluster(func() { a.batch.Set(tableMember, memberKey(id), encodeMember(m)) })
}

func (a *applier) memberRemove(body []byte) (Reply, error) {
	id, _, err := cutMemberID(body)
	if err != nil {
		return Reply{}, err
	}
	alarms, err := readAlarms(a.batch)
	if err != nil {
		return Reply{}, err
	}
	return a.updateCluster(func() {
		a.batch.Delete(tableMember, memberKey(id))
		a.batch.Set(tableRemoved, memberKey(id), []byte{memberVersion})
		left := slices.DeleteFunc(alarms, func(alarm Alarm) bool {
			cleared := alarm.Member == id && alarm.Transient // only the removed member would clear it
			if cleared {
				a.batch.Delete(tableAlarm, alarmKey(alarm))
			}
			return cleared
		})
		a.alarms = newAlarmState(left)
	})
}

// RecoverCommand returns the command that turns the state into that of a new
// cluster whose only member is self; all other members count as removed. It is
// for a member that continues alone after the majority was lost. It is applied
// directly and never proposed.
//
// The cluster begins a new history at the revision first; see [FirstRevision]. One that follows
// another keeps its revision: it gets the lost changes again, with the same revisions.
func RecoverCommand(cluster, self uint64, first int64) []byte {
	b := binary.BigEndian.AppendUint64(appendPrefix(nil, kindRecover, Identity{Root: true}), cluster)
	return binary.BigEndian.AppendUint64(append(b, memberKey(self)...), uint64(first))
}

func (a *applier) recoverCluster(body []byte) (Reply, error) {
	if len(body) != 24 || binary.BigEndian.Uint64(body) == 0 {
		return Reply{}, fmt.Errorf("%w: recovery of %d bytes", ErrCommand, len(body))
	}
	self, _, err := cutMemberID(body[8:16])
	if err != nil {
		return Reply{}, err
	}
	c, err := readCluster(a.batch)
	if err != nil {
		return Reply{}, err
	}
	if err := a.recordAncestor(readClusterID); err != nil {
		return Reply{}, err
	}
	if a.source == 0 {
		if err := a.beginHistory(int64(binary.BigEndian.Uint64(body[16:]))); err != nil {
			return Reply{}, err
		}
	}
	return a.updateCluster(func() {
		a.batch.Set(tableMeta, metaCluster, body[:8])
		a.batch.Delete(tableRemoved, memberKey(self)) // a removed member may have the last copy
		for id, m := range c.members {
			if id == self {
				m.Learner, m.Leaving = false, false
				a.batch.Set(tableMember, memberKey(id), encodeMember(m))
				continue
			}
			a.batch.Delete(tableMember, memberKey(id))
			a.batch.Set(tableRemoved, memberKey(id), []byte{memberVersion})
		}
		for _, alarm := range c.alarms { // there are no other members left to differ from
			a.batch.Delete(tableAlarm, alarmKey(alarm))
		}
		a.alarms = alarmState{}
	})
}

func (a *applier) updateCluster(change func()) (Reply, error) {
	change()
	a.clusterChanged = true
	return Reply{Revision: a.revision()}, nil
}

// cluster is the in-memory copy of the member list, the format, the fence and the alarms.
// It is immutable.
type cluster struct {
	members map[uint64]Member
	removed map[uint64]bool
	format  uint32 // the cluster's format
	source  uint64 // the cluster that this one follows, or zero
	loading bool   // see Machine.Loading
	fence   Fence
	alarms  []Alarm
	changed chan struct{} // closed when a newer copy replaces this one
}

// scanner reads side tables: of the store, of a view, or of the current batch.
type scanner interface {
	Scan(table byte, prefix []byte, fn func(key, value []byte) error) error
}

func readCluster(s scanner) (*cluster, error) {
	c := &cluster{members: map[uint64]Member{}, removed: map[uint64]bool{}, changed: make(chan struct{})}
	var err error
	c.format, err = readFormat(s)
	if err != nil {
		return nil, err
	}
	c.source, err = readSource(s)
	if err != nil {
		return nil, err
	}
	c.loading, err = readLoading(s, c.source)
	if err != nil {
		return nil, err
	}
	c.fence, err = readFence(s)
	if err != nil {
		return nil, err
	}
	c.alarms, err = readAlarms(s)
	if err != nil {
		return nil, err
	}
	err = s.Scan(tableMember, nil, func(key, value []byte) error {
		if len(key) != 8 {
			return fmt.Errorf("%w: member's key of %d bytes", ErrCommand, len(key))
		}
		m, err := decodeMember(binary.BigEndian.Uint64(key), value)
		c.members[m.ID] = m
		return err
	})
	if err != nil {
		return nil, err
	}
	return c, s.Scan(tableRemoved, nil, func(key, _ []byte) error {
		if len(key) != 8 {
			return fmt.Errorf("%w: member's key of %d bytes", ErrCommand, len(key))
		}
		c.removed[binary.BigEndian.Uint64(key)] = true
		return nil
	})
}

// checkMember returns the reason why a row is invalid.
func (c *cluster) checkMember(m Member) error {
	if c.removed[m.ID] {
		return ErrMemberRemoved
	}
	for id, other := range c.members {
		if id == m.ID {
			continue
		}
		if m.Name != "" && m.Name == other.Name {
			return ErrMemberName
		}
		for _, u := range m.PeerURLs {
			if slices.Contains(other.PeerURLs, u) {
				return ErrPeerURL
			}
		}
	}
	return nil
}

// displaceBy takes the URLs of m from the other members that have one of its peer
// URLs, and returns their new rows. It changes c, which must not be shared.
func (c *cluster) displaceBy(m Member) []Member {
	var displaced []Member
	claimed := func(u string) bool { return slices.Contains(m.PeerURLs, u) || slices.Contains(m.ClientURLs, u) }
	for _, id := range slices.Sorted(maps.Keys(c.members)) {
		other := c.members[id]
		if id == m.ID || !slices.ContainsFunc(other.PeerURLs, func(u string) bool { return slices.Contains(m.PeerURLs, u) }) {
			continue
		}
		other.PeerURLs = slices.DeleteFunc(other.PeerURLs, claimed)
		other.ClientURLs = slices.DeleteFunc(other.ClientURLs, claimed)
		c.members[id] = other
		displaced = append(displaced, other)
	}
	return displaced
}

// learners returns the permanent learners.
func (c *cluster) learners() []uint64 {
	var found []uint64
	for id, m := range c.members {
		if m.Learner {
			found = append(found, id)
		}
	}
	return found
}

// reloadCluster reads the cluster's tables again, after they have changed.
func (m *Machine) reloadCluster() error {
	if err := CheckFormat(m.store, m.maxFormat); err != nil { // the tables may not be readable in a newer format
		return err
	}
	next, err := readCluster(m.store)
	if err != nil {
		return fmt.Errorf("read the members, alarms and format: %w", err)
	}
	if old := m.cluster.Swap(next); old != nil {
		close(old.changed)
	}
	return nil
}

// Members returns the member list by ID, from memory.
func (m *Machine) Members() []Member { return m.cluster.Load().sortedMembers() }

func (c *cluster) sortedMembers() []Member {
	return slices.SortedFunc(maps.Values(c.members), func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
}

// Member returns a member, from memory.
func (m *Machine) Member(id uint64) (Member, bool) {
	row, known := m.cluster.Load().members[id]
	return row, known
}

// KnowsMember reports whether the state has a member's started record or its removal. The
// state of a member that has joined lacks both until it has caught up with its admission.
func (m *Machine) KnowsMember(id uint64) bool {
	c := m.cluster.Load()
	row, listed := c.members[id]
	return listed && !row.Unstarted || c.removed[id]
}

// Removed reports whether a member was removed, from memory.
func (m *Machine) Removed(id uint64) bool { return m.cluster.Load().removed[id] }

// MembersChanged returns a channel that is closed when Members or Removed may
// return something new.
func (m *Machine) MembersChanged() <-chan struct{} { return m.cluster.Load().changed }
