// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/cleatd/cleat/kv"
)

// For each revision that the store keeps, the state records when it was made, and by
// whom. The members have no common clock, so the leader proposes its time: at most
// once a second, and only after a change. Users come with the commands.
//
//	tableTime <revision> -> version, time    it was the current revision at that time
//	tableUser <revision> -> version, runs    who made the revisions from it on
//
// A revision has the time of the first record that is not below it. Revisions up to
// the very first record are older than it: they have no time.
//
// An entry has a record in tableUser only if its user is not that of the revisions
// before. Each run is a distance from the record's revision, flags and a name. So a
// cluster with one user writes nothing, and an entry with many writes one record.
//
// A user's issuer is a run of its own, at the same distance and before the user's. Versions
// before issuerFormat use the last run at a distance, so they can read newer backups.

// originFormat is the format that both tables require.
const originFormat = 3

const originVersion = 1

func revisionKey(revision int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(revision)) }

// TimeCommand returns the command that records the time of the current revision by
// the clock of the leader of term. It has no effect in an entry of another term.
func TimeCommand(term uint64, now time.Time) []byte {
	b := appendPrefix(nil, kindTime, Identity{Root: true})
	b[0] = originFormat
	return binary.AppendUvarint(binary.AppendUvarint(b, term), uint64(now.UnixMilli()))
}

// recordTime keeps the times in the order of the revisions, also if a new leader's
// clock is behind.
func (a *applier) recordTime(body []byte) (Reply, error) {
	numbers, err := a.leaderNumbers(body, 1)
	if err != nil || len(numbers) == 0 {
		return Reply{Revision: a.revision()}, err
	}
	a.machine.untimed.Store(false)
	revision, millis := a.revision(), numbers[0]
	last, _, err := a.batch.Around(tableTime, revisionKey(revision+1))
	if err != nil {
		return Reply{}, err
	}
	if last.Key != nil {
		before, at, err := decodeTime(last)
		if err != nil || before == revision {
			return Reply{Revision: revision}, err
		}
		millis = max(millis, uint64(at.UnixMilli()))
	}
	a.batch.Set(tableTime, revisionKey(revision), encodeTime(time.UnixMilli(int64(millis))))
	return Reply{Revision: revision}, nil
}

func encodeTime(at time.Time) []byte {
	return binary.AppendUvarint([]byte{originVersion}, uint64(at.UnixMilli()))
}

func decodeTime(i kv.Item) (revision int64, at time.Time, err error) {
	if len(i.Key) != 8 || len(i.Value) < 2 || i.Value[0] != originVersion {
		return 0, time.Time{}, fmt.Errorf("state: malformed time %x of revision %x", i.Value, i.Key)
	}
	millis, n := binary.Uvarint(i.Value[1:])
	if n <= 0 || millis > math.MaxInt64 {
		return 0, time.Time{}, fmt.Errorf("state: malformed time %x of revision %x", i.Value, i.Key)
	}
	return int64(binary.BigEndian.Uint64(i.Key)), time.UnixMilli(int64(millis)), nil
}

// writer is who made a revision. The zero value is not known.
type writer struct {
	recorded bool
	expired  bool // the leader, because a lease has expired
	user     string
	issuer   string
}

// The flags of a run.
const (
	flagExpired   = 1
	flagIssuerRun = 2 // the name is the issuer of the next run's user
)

// userRuns collects the record of an entry.
type userRuns struct {
	first int64
	value []byte // empty: none yet; its memory is used again
}

// recordUser is called after each command, with the revision before it.
func (a *applier) recordUser(k kind, before int64) {
	if a.format < originFormat || a.batch.Revision() == before {
		return
	}
	w := writer{recorded: true, expired: k == kindLeaseExpire, user: a.caller.Name, issuer: a.caller.Issuer}
	last := a.machine.lastWriter
	if a.format < issuerFormat {
		last.issuer = "" // a backup may have brought one, which older members do not see
	}
	if last == w {
		return
	}
	a.machine.lastWriter = w
	r := &a.machine.users
	if len(r.value) == 0 {
		r.first, r.value = before+1, append(r.value, originVersion)
	}
	if w.issuer != "" {
		r.add(before+1, flagIssuerRun, w.issuer)
	}
	flags := byte(0)
	if w.expired {
		flags = flagExpired
	}
	r.add(before+1, flags, w.user)
}

func (r *userRuns) add(revision int64, flags byte, name string) {
	r.value = append(binary.AppendVarint(r.value, revision-r.first), flags)
	r.value = append(binary.AppendUvarint(r.value, uint64(len(name))), name...)
}

// endUsers writes the record of an entry.
func (a *applier) endUsers() {
	if r := &a.machine.users; len(r.value) > 0 {
		a.batch.Set(tableUser, revisionKey(r.first), r.value)
		r.value = r.value[:0]
	}
}

type userRun struct {
	first int64
	writer
}

func decodeUsers(i kv.Item) (runs []userRun, err error) {
	if len(i.Key) != 8 || len(i.Value) == 0 || i.Value[0] != originVersion {
		return nil, fmt.Errorf("state: malformed users %x of revision %x", i.Value, i.Key)
	}
	first := int64(binary.BigEndian.Uint64(i.Key))
	f := fieldReader{rest: i.Value[1:]}
	for len(f.rest) > 0 {
		var issuer []byte
		distance, flags, name := f.varint(), f.flags(), f.bytes()
		if flags&flagIssuerRun != 0 {
			issuer = name
			distance, flags, name = f.varint(), f.flags(), f.bytes()
		}
		if f.err != nil {
			return nil, fmt.Errorf("state: users of revision %d: %w", first, f.err)
		}
		runs = append(runs, userRun{first + distance, writer{true, flags&flagExpired != 0, string(name), string(issuer)}})
	}
	return runs, nil
}

func (m *Machine) loadLastWriter() error {
	m.lastWriter = writer{}
	last, _, err := m.store.Around(tableUser, revisionKey(math.MaxInt64))
	if err != nil || last.Key == nil {
		return err
	}
	runs, err := decodeUsers(last)
	if len(runs) > 0 {
		m.lastWriter = runs[len(runs)-1].writer
	}
	return err
}

// compactOrigins removes the records that cover only compacted revisions.
func (a *applier) compactOrigins(revision int64) error {
	for _, table := range []byte{tableTime, tableUser} {
		needed, _, err := a.batch.Around(table, revisionKey(revision))
		if err != nil {
			return err
		}
		if needed.Key != nil {
			a.batch.DeleteBefore(table, needed.Key)
		}
	}
	return nil
}
