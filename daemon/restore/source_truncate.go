// SPDX-License-Identifier: Apache-2.0

package restore

import (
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

	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
)

// truncate returns a copy of the snapshot of c without the revisions after the requested moment.
// Users, roles and leases have no revisions, and stay as they were saved.
//
// It also corrects c.end by the contents of the snapshot, for step 7.
func (r *sourceSearch) truncate(saved snapshot, c *candidate) (_ snapshot, reached Moment, err error) {
	contents, err := backup.Check(saved.Reader, 0)
	if err != nil {
		return snapshot{}, reached, fmt.Errorf("%s: %w", r.path(c), err)
	}
	reached, err = findMoment(saved.Reader, contents, r.At)
	if err != nil {
		return snapshot{}, reached, fmt.Errorf("%s: %w", r.path(c), err)
	}
	c.end.Revision = contents.Revision
	if !c.hasKnownCluster() { // its name has no time
		c.end, _ = findMoment(saved.Reader, contents, Moment{}) // the same records have just been read
	}
	truncated, err := r.buildSnapshot(resultReads, func(f *os.File) error {
		w := file.NewWriter(f)
		err := writeTruncated(w, saved.Reader, reached.Revision)
		_, closeErr := w.Close()
		return cmp.Or(err, closeErr)
	})
	return truncated, reached, err
}

// findMoment completes a requested moment from a checked snapshot, or returns the snapshot's end if
// none is requested. It fails with [chain.ErrOutOfRange] if the snapshot lacks the moment.
//
// A snapshot records the times of only some revisions. A requested time means the last revision
// that is recorded as current by then, as in [state.Machine.RevisionAt]. A requested revision gets
// the time of its own record, or else of the next one.
func findMoment(s *file.Reader, contents backup.Contents, at Moment) (reached Moment, err error) {
	first := Moment{Revision: max(contents.Compacted, 1)}
	last := Moment{Revision: contents.Revision}
	byTime := !at.Time.IsZero()
	if !byTime {
		reached.Revision = cmp.Or(at.Revision, last.Revision)
	}
	previous := int64(math.MaxInt64) // so that revisions before the first record get no time
	err = s.Walk(file.Origins, func(key, value []byte) error {
		revision, when, isTimeRecord := state.OriginTime(key, value)
		if !isTimeRecord {
			return nil
		}
		if byTime {
			if !when.After(at.Time) {
				reached = Moment{Revision: min(revision, last.Revision), Time: when}
			}
		} else {
			isNextRecord := previous < reached.Revision && reached.Revision < revision
			if revision == reached.Revision || isNextRecord {
				reached.Time = when
			}
		}
		if first.Time.IsZero() && revision >= first.Revision {
			first.Time = when
		}
		last.Time = when
		previous = revision
		return nil
	})
	if err != nil {
		return reached, err
	}
	if first.Revision <= reached.Revision && reached.Revision <= last.Revision {
		return reached, nil
	}
	if byTime && last.Time.IsZero() {
		return reached, fmt.Errorf(
			"%w: the snapshot has no times, as etcd records none; give --at a revision from %d to %d",
			chain.ErrOutOfRange, first.Revision, last.Revision)
	}
	return reached, fmt.Errorf("%w: give --at one from %s to %s",
		chain.ErrOutOfRange, DescribeMoment(first), DescribeMoment(last))
}

// writeTruncated copies the buckets of a checked snapshot, without what is after a revision. Errors
// of w are ignored in this file where w keeps its first one and returns it from Close.
func writeTruncated(w *file.Writer, s *file.Reader, revision int64) error {
	leaseOfKey, err := writeKeys(w, s, revision)
	if err != nil {
		return err
	}
	for _, name := range s.Buckets() {
		if name == file.Key {
			continue
		}
		_ = w.Bucket(name) // w keeps the error
		switch name {
		case file.Lease:
			err = writeLeases(w, s, leaseOfKey)
		case file.Lineage:
			err = writeLineage(w, s, revision)
		case file.Origins:
			err = s.Walk(name, state.CutOrigins(revision, w.Put))
		default:
			err = s.Walk(name, w.Put)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// errStopWalk stops a walk early, and is no failure.
var errStopWalk = errors.New("stop the walk")

// writeKeys copies the changes up to a revision. It returns the leases that keys had then.
func writeKeys(w *file.Writer, s *file.Reader, revision int64) (leaseOfKey map[string]int64, err error) {
	leaseOfKey = map[string]int64{}
	var record mvccpb.KeyValue
	_ = w.Bucket(file.Key) // w keeps the error
	err = s.Walk(file.Key, func(key, value []byte) error {
		changedAt, _, _, _ := file.ParseRevision(key) // backup.Check has parsed it
		if changedAt > revision {
			return errStopWalk // the bucket is ordered by revision
		}
		_ = proto.Unmarshal(value, &record) // backup.Check has parsed it
		if record.Lease != 0 {
			leaseOfKey[string(record.Key)] = record.Lease
		} else {
			delete(leaseOfKey, string(record.Key))
		}
		return w.Put(key, value)
	})
	if errors.Is(err, errStopWalk) {
		return leaseOfKey, nil
	}
	return leaseOfKey, err
}

// writeLineage limits the lineage to a revision. If it claimed later ones, a client that has seen
// them would resume in the restored cluster, and never notice that their changes are gone.
func writeLineage(w *file.Writer, s *file.Reader, revision int64) error {
	lineage, err := backup.ReadLineage(s, revision)
	if err != nil {
		return err
	}
	return lineage.Encode(w.Put)
}

// revivedTTL is the TTL in seconds of a lease that had keys at the moment, but was gone when the
// snapshot was saved. Its own TTL is unknown, and without a lease its keys would never expire.
const revivedTTL = 60

// writeLeases copies the snapshot's leases, and revives those of leaseOfKey that it lacks.
func writeLeases(w *file.Writer, s *file.Reader, leaseOfKey map[string]int64) error {
	leases := map[string][]byte{}
	for _, id := range leaseOfKey {
		key := binary.BigEndian.AppendUint64(nil, uint64(id))
		leases[string(key)] = encodeRevivedLease(id)
	}
	err := s.Walk(file.Lease, func(key, value []byte) error {
		leases[string(key)] = slices.Clone(value) // the saved lease overrides a revived one
		return nil
	})
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(leases)) {
		_ = w.Put([]byte(key), leases[key]) // w keeps the error
	}
	return nil
}

// encodeRevivedLease returns etcd's protobuf message leasepb.Lease.
func encodeRevivedLease(id int64) []byte {
	const (
		idTag  = 1 << 3 // field 1, a varint
		ttlTag = 2 << 3 // field 2, a varint
	)
	message := binary.AppendUvarint([]byte{idTag}, uint64(id))
	message = append(message, ttlTag)
	return binary.AppendUvarint(message, revivedTTL)
}
