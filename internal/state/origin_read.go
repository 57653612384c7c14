// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sort"
	"time"

	"github.com/cleatd/cleat/kv"
)

// Origin tells how a revision was made. Unknown fields are zero.
type Origin struct {
	Time    time.Time // to about a second
	User    string
	Issuer  string // see [Identity]
	Expired bool   // by the end of a lease
}

// Origins calls fn for each record of times and users in encoded form, in key order.
// [Machine.LoadOrigins] takes them. If the newest revisions have no time yet, they get
// now. An error from fn stops the iteration.
func (v View) Origins(now time.Time, fn func(key, value []byte) error) error {
	last, timed := int64(0), false
	for _, table := range []byte{tableTime, tableUser} {
		if table == tableUser && timed && last < v.Revision() {
			if err := fn(append([]byte{tableTime}, revisionKey(v.Revision())...), encodeTime(now)); err != nil {
				return err
			}
		}
		err := v.Scan(table, nil, func(key, value []byte) error {
			if table == tableTime && len(key) == 8 {
				last, timed = int64(binary.BigEndian.Uint64(key)), true
			}
			return fn(append([]byte{table}, key...), value)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckOrigin returns an error unless [View.Origins] could have made the record.
func CheckOrigin(key, value []byte) (err error) {
	if len(key) == 0 {
		return errors.New("state: time or user without a revision")
	}
	switch item := (kv.Item{Key: key[1:], Value: value}); key[0] {
	case tableTime:
		_, _, err = decodeTime(item)
	case tableUser:
		_, err = decodeUsers(item)
	default:
		err = fmt.Errorf("state: unknown kind %q of a revision's origin", key[0])
	}
	return err
}

// Origins looks up the origins of revisions. Neighbours cost one lookup. One
// goroutine uses it.
type Origins struct {
	store *kv.Store
	now   time.Time

	times, users span
	time         time.Time
	writer       writer
}

// span is a range of revisions: from first up to, not including, end.
type span struct{ first, end int64 }

func (s span) contains(revision int64) bool { return revision >= s.first && revision < s.end }

// Origins returns a reader. now is the time of revisions that are so new that the
// leader has not recorded theirs.
func (m *Machine) Origins(now time.Time) *Origins { return &Origins{store: m.store, now: now} }

// Of returns the origin of a revision.
func (o *Origins) Of(revision int64) (Origin, error) {
	if !o.times.contains(revision) {
		if err := o.findTime(revision); err != nil {
			return Origin{}, err
		}
	}
	if !o.users.contains(revision) {
		if err := o.findUser(revision); err != nil {
			return Origin{}, err
		}
	}
	return Origin{Time: o.time, User: o.writer.user, Issuer: o.writer.issuer, Expired: o.writer.expired}, nil
}

// existing returns the revisions that a following lookup can cover. Later ones may get
// records of their own.
func (o *Origins) existing() span { return span{0, o.store.Revision() + 1} }

func (o *Origins) findTime(revision int64) error {
	existing := o.existing()
	before, from, err := o.store.Around(tableTime, revisionKey(revision))
	if err != nil {
		return err
	}
	o.times, o.time = existing, time.Time{}
	if from.Key != nil {
		last, at, err := decodeTime(from)
		if err != nil {
			return err
		}
		o.times.end, o.time = last+1, at
	} else {
		o.time = o.now
	}
	if before.Key == nil {
		o.time = time.Time{}
		return nil
	}
	last, _, err := decodeTime(before)
	o.times.first = last + 1
	return err
}

func (o *Origins) findUser(revision int64) error {
	existing := o.existing()
	at, next, err := o.store.Around(tableUser, revisionKey(revision+1))
	if err != nil {
		return err
	}
	o.users, o.writer = existing, writer{}
	if next.Key != nil {
		o.users.end = int64(binary.BigEndian.Uint64(next.Key))
	}
	if at.Key == nil {
		return nil
	}
	runs, err := decodeUsers(at)
	i := sort.Search(len(runs), func(i int) bool { return runs[i].first > revision }) - 1
	if i < 0 {
		return err
	}
	o.users.first, o.writer = runs[i].first, runs[i].writer
	if i+1 < len(runs) {
		o.users.end = runs[i+1].first
	}
	return nil
}

// RevisionAt returns the revision that was current at a time, and false if it is not
// known or compacted. Changes of the last second may be missing.
func (m *Machine) RevisionAt(at time.Time) (int64, bool, error) {
	var failed error
	from := sort.Search(int(m.store.Revision())+1, func(revision int) bool {
		_, next, err := m.store.Around(tableTime, revisionKey(int64(revision)))
		if err != nil || next.Key == nil {
			failed = err
			return true
		}
		_, made, err := decodeTime(next)
		if err != nil {
			failed = err
		}
		return made.After(at)
	})
	if failed != nil {
		return 0, false, failed
	}
	revision, err := m.lastTimedBefore(int64(from))
	return revision, revision >= m.OldestRevision(), err
}

// FirstTimed returns the first revision that can be read and has a recorded time;
// zero if there is none.
func (m *Machine) FirstTimed() (int64, time.Time, error) {
	_, first, err := m.store.Around(tableTime, revisionKey(m.OldestRevision()))
	if err != nil || first.Key == nil {
		return 0, time.Time{}, err
	}
	return decodeTime(first)
}

// RecordsTimes reports whether the cluster records times: every member knows how, and
// it does not follow another cluster. MembersChanged tells when that changes.
func (m *Machine) RecordsTimes() bool {
	c := m.cluster.Load()
	return c.format >= originFormat && c.source == 0
}

// LastTimed returns the newest revision with a recorded time; zero if there is none.
func (m *Machine) LastTimed() (int64, error) { return m.lastTimedBefore(math.MaxInt64) }

func (m *Machine) lastTimedBefore(end int64) (int64, error) {
	last, _, err := m.store.Around(tableTime, revisionKey(end))
	if err != nil || last.Key == nil {
		return 0, err
	}
	revision, _, err := decodeTime(last)
	return revision, err
}

// LastChangeTime returns the newest time that a store has recorded for a revision. It is zero
// if there is none, or if that is unreadable.
func LastChangeTime(store *kv.Store) time.Time {
	last, _, err := store.Around(tableTime, revisionKey(math.MaxInt64))
	if err != nil || last.Key == nil {
		return time.Time{}
	}
	_, when, _ := decodeTime(last) // zero after an error
	return when
}
