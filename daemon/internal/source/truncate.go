// SPDX-License-Identifier: Apache-2.0

package source

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/state"
)

// cut returns a snapshot without the changes after the moment. Users, roles and leases have
// no history, and stay as they were saved.
func (p *place) cut(whole snapshot, c *candidate) (_ snapshot, reached Moment, err error) {
	found, err := backup.Check(whole.Reader, 0)
	if err == nil {
		reached, err = locate(whole.Reader, found, p.At)
	}
	if err != nil {
		return snapshot{}, reached, fmt.Errorf("%s: %w", p.path(c), err)
	}
	c.end.Revision = found.Revision
	if c.cluster == 0 { // its name has no time
		c.end, _ = locate(whole.Reader, found, Moment{}) // it has just been read
	}
	s, err := p.build(2, func(f *os.File) error { return writeCut(file.NewWriter(f), whole.Reader, reached.Revision) })
	return s, reached, err
}

// locate finds a moment in a checked snapshot. A time means the last revision that is
// recorded as current by then, as in [state.Machine.RevisionAt].
func locate(s *file.Reader, found backup.Contents, at Moment) (reached Moment, err error) {
	first, last := Moment{Revision: max(found.Compacted, 1)}, Moment{Revision: found.Revision}
	if at.Time.IsZero() {
		reached.Revision = cmp.Or(at.Revision, last.Revision)
	}
	previous := int64(math.MaxInt64) // revisions before the first record have no time
	err = s.Walk(file.Origins, func(key, value []byte) error {
		revision, when, ok := state.OriginTime(key, value)
		if !ok {
			return nil
		}
		switch {
		case !at.Time.IsZero() && !when.After(at.Time):
			reached = Moment{Revision: min(revision, last.Revision), Time: when}
		case at.Time.IsZero() && (revision == reached.Revision || previous < reached.Revision && reached.Revision < revision):
			reached.Time = when
		}
		previous, last.Time = revision, when
		if first.Time.IsZero() && revision >= first.Revision {
			first.Time = when
		}
		return nil
	})
	switch {
	case err != nil, reached.Revision >= first.Revision && reached.Revision <= last.Revision:
		return reached, err
	case !at.Time.IsZero() && last.Time.IsZero():
		return reached, fmt.Errorf("%w: the snapshot has no times, as etcd records none; give --at a revision from %d to %d", chain.ErrOutOfRange, first.Revision, last.Revision)
	}
	return reached, fmt.Errorf("%w: give --at one from %s to %s", chain.ErrOutOfRange, Describe(first), Describe(last))
}

var errPastCut = errors.New("past the cut")

func writeCut(w *file.Writer, s *file.Reader, revision int64) error {
	leased := map[string]int64{}
	var record mvccpb.KeyValue
	_ = w.Bucket(file.Key) // the writer keeps its first error, here and below
	err := s.Walk(file.Key, func(key, value []byte) error {
		if main, _, _, _ := file.ParseRevision(key); main > revision { // backup.Check has parsed key and value
			return errPastCut
		}
		_ = proto.Unmarshal(value, &record)
		if record.Lease != 0 {
			leased[string(record.Key)] = record.Lease
		} else {
			delete(leased, string(record.Key))
		}
		return w.Put(key, value)
	})
	if errors.Is(err, errPastCut) {
		err = nil
	}
	for _, name := range s.Buckets() {
		if err != nil || name == file.Key {
			continue
		}
		_ = w.Bucket(name)
		switch name {
		case file.Lease:
			err = writeLeases(w, s, leased)
		case file.Lineage:
			err = writeLineage(w, s, revision)
		case file.Origins:
			err = s.Walk(name, state.CutOrigins(revision, w.Put))
		default:
			err = s.Walk(name, w.Put)
		}
	}
	_, closeErr := w.Close()
	return cmp.Or(err, closeErr)
}

func writeLineage(w *file.Writer, s *file.Reader, revision int64) error {
	lineage, err := backup.ReadLineage(s, revision)
	if err != nil {
		return err
	}
	return lineage.Encode(w.Put)
}

// revivedTTL is the TTL in seconds of a lease that was gone when the snapshot was saved. Its
// own is unknown, and without a lease its keys would never expire.
const revivedTTL = 60

func writeLeases(w *file.Writer, s *file.Reader, leased map[string]int64) error {
	leases := map[string][]byte{}
	for _, id := range leased {
		const idTag, ttlTag = 1 << 3, 2 << 3 // of leasepb.Lease
		leases[string(binary.BigEndian.AppendUint64(nil, uint64(id)))] = append(binary.AppendUvarint([]byte{idTag}, uint64(id)), ttlTag, revivedTTL)
	}
	err := s.Walk(file.Lease, func(key, value []byte) error {
		leases[string(key)] = slices.Clone(value)
		return nil
	})
	for _, key := range slices.Sorted(maps.Keys(leases)) {
		_ = w.Put([]byte(key), leases[key]) // the writer keeps its first error
	}
	return err
}

// storeLedger replaces the snapshot of a result by one that has its Ledger, unless it has that already.
func (r *Request) storeLedger(result *Result) error {
	old := result.snapshot
	stored := state.LedgerCopy{}
	if err := old.Walk(file.Ledger, stored.Put); err != nil || maps.EqualFunc(stored, result.Ledger, bytes.Equal) {
		return err
	}
	defer old.Close()
	var err error
	result.snapshot, err = r.build(0, func(f *os.File) (err error) {
		w := file.NewWriter(f)
		for _, name := range old.Buckets() {
			if name != file.Ledger {
				err = cmp.Or(err, w.Bucket(name), old.Walk(name, w.Put))
			}
		}
		err = cmp.Or(err, w.Bucket(file.Ledger), result.Ledger.Walk(w.Put))
		_, closeErr := w.Close()
		return cmp.Or(err, closeErr)
	})
	return err
}
