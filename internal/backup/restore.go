// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

var (
	// ErrNewerVersion: the snapshot comes from a newer etcd than this program
	// supports.
	ErrNewerVersion = errors.New("backup: snapshot of a newer etcd")
	// ErrRevisionBump: the revision would be too high.
	ErrRevisionBump = errors.New("backup: cannot raise the revision")
)

// Contents is the result of checking a snapshot.
type Contents struct {
	Revision  int64 // the current revision
	Compacted int64 // the compact revision; -1 if the history is complete
	Bumped    int64 // the last revision to which a restore has raised the history, or zero
	Changes   int   // number of key changes
	Leases    []lease.Lease
	Auth      auth.Content
	Members   []state.Member // the members of the cluster that saved it, with only IDs and peer URLs
}

// Check reads a whole snapshot and changes nothing. bump is the number by which
// Restore will raise the revision. The error is [file.ErrNotSnapshot],
// [file.ErrDamaged], ErrNewerVersion or ErrRevisionBump.
func Check(s *file.Reader, bump int64) (Contents, error) {
	f := Contents{Revision: 1, Compacted: -1}
	if err := checkBuckets(s); err != nil {
		return f, err
	}
	if err := f.readMeta(s); err != nil {
		return f, err
	}
	err := eachChange(s, func(c kv.Change) error {
		f.Revision = max(f.Revision, c.Main)
		if len(c.Key) == 0 { // the mark that a raised revision leaves
			f.Bumped = c.Main
		} else {
			f.Changes++
		}
		return nil
	})
	if err != nil {
		return f, err
	}
	if bump < 0 || bump > maxRevision-f.Revision {
		return f, fmt.Errorf("%w %d by %d", ErrRevisionBump, f.Revision, bump)
	}
	f.Auth, err = readAuth(s)
	if err != nil {
		return f, err
	}
	f.Auth.Limits, err = readLimits(s, f.Auth.Roles)
	if err != nil {
		return f, err
	}
	if err := WalkLedger(s, func(state.LedgerItem) error { return nil }); err != nil {
		return f, err
	}
	if err := checkOrigins(s); err != nil {
		return f, err
	}
	if err := f.readMembers(s); err != nil {
		return f, err
	}
	err = s.Walk(file.Lease, func(key, value []byte) error {
		l, err := decodeLease(key, value)
		f.Leases = append(f.Leases, l)
		return err
	})
	if err != nil {
		return f, err
	}
	return f, readOwners(s, f.Leases)
}

func checkBuckets(s *file.Reader) error {
	for _, name := range []string{file.Key, file.Meta} {
		if !slices.Contains(s.Buckets(), name) {
			return fmt.Errorf("%w: it has no bucket %q", file.ErrNotSnapshot, name)
		}
	}
	return nil
}

func (f *Contents) readMeta(s *file.Reader) error {
	return s.Walk(file.Meta, func(key, value []byte) error {
		switch string(key) {
		case file.StorageVersion:
			return checkVersion(string(value))
		case file.FinishedCompaction, file.ScheduledCompaction: // etcd finishes a scheduled compaction when it starts
			main, _, _, err := file.ParseRevision(value)
			if err != nil {
				return err
			}
			if main > maxRevision {
				return fmt.Errorf("%w: compacted at revision %d", file.ErrDamaged, main)
			}
			if main > 0 {
				f.Compacted, f.Revision = max(f.Compacted, main), max(f.Revision, main)
			}
		}
		return nil
	})
}

// readMembers skips a record that it cannot decode, because the data does not depend on it.
func (f *Contents) readMembers(s *file.Reader) error {
	return s.Walk(file.Members, func(_, value []byte) error {
		if m := (member{}); json.Unmarshal(value, &m) == nil {
			f.Members = append(f.Members, state.Member{ID: m.ID, PeerURLs: m.PeerURLs})
		}
		return nil
	})
}

func checkVersion(version string) error {
	parse := func(text string) (major, minor int, ok bool) {
		first, rest, _ := strings.Cut(text, ".")
		second, _, _ := strings.Cut(rest, ".")
		major, majorErr := strconv.Atoi(first)
		minor, minorErr := strconv.Atoi(second)
		return major, minor, majorErr == nil && minorErr == nil
	}
	major, minor, ok := parse(version)
	if !ok {
		return fmt.Errorf("%w: storage version %q", file.ErrDamaged, version)
	}
	if m, n, _ := parse(StorageVersion); major > m || major == m && minor > n {
		return fmt.Errorf("%w: its storage version is %s, this program supports %s", ErrNewerVersion, version, StorageVersion)
	}
	return nil
}

// maxRevision is lower than the largest integer because kv encodes flags beside
// the revision.
const maxRevision = math.MaxInt64 >> 2

// eachChange calls fn for each change of the history. The change is valid only
// during the call. An empty key with an empty record is a revision without
// changes, which etcdutl writes to raise the revision.
func eachChange(s *file.Reader, fn func(kv.Change) error) error {
	lastMain, lastSub := int64(0), int64(0)
	return s.Walk(file.Key, func(key, value []byte) error {
		main, sub, deleted, err := file.ParseRevision(key)
		if err != nil {
			return err
		}
		if main < 1 || main > maxRevision || sub > math.MaxUint32 {
			return fmt.Errorf("%w: revision %d.%d", file.ErrDamaged, main, sub)
		}
		if main == lastMain && sub == lastSub { // keys are sorted like numbers, except for the mark of a deletion
			return fmt.Errorf("%w: revision %d.%d occurs twice", file.ErrDamaged, main, sub)
		}
		lastMain, lastSub = main, sub
		c := kv.Change{Main: main, Sub: uint32(sub), Deleted: deleted, Record: kv.Record{}}
		if len(value) == 0 && !deleted {
			return fn(c)
		}
		record, err := decodeRecord(value)
		if err != nil {
			return fmt.Errorf("%w: record of revision %d.%d: %w", file.ErrDamaged, main, sub, err)
		}
		c.Key = record.Key()
		if len(c.Key) == 0 {
			return fmt.Errorf("%w: revision %d.%d without a key", file.ErrDamaged, main, sub)
		}
		if deleted {
			return fn(c)
		}
		modified, created, version := record.ModRevision(), record.CreateRevision(), record.Version()
		if modified != main || created < 1 || created > main || version < 1 {
			return fmt.Errorf("%w: record of revision %d.%d names revision %d, created at %d, version %d",
				file.ErrDamaged, main, sub, modified, created, version)
		}
		c.Record = record
		return fn(c)
	})
}

// Restore fills an empty state from a snapshot that Check has accepted, and
// returns the new current revision. If bump is not zero, the revision is raised
// by it and everything before is compacted, so that clients never see a
// revision twice, even if they have seen later ones than the snapshot. The next
// flush makes the state durable. Members and alarms are not restored, because
// the state belongs to a new cluster.
func Restore(s *file.Reader, f Contents, store *kv.Store, m *state.Machine, bump int64) (int64, error) {
	l, err := store.Load()
	if err != nil {
		return 0, err
	}
	defer l.Close()
	if err = eachChange(s, l.Add); err != nil {
		return 0, err
	}
	revision, compacted := f.Revision, f.Compacted
	if bump > 0 {
		revision += bump
		compacted = revision
		if err := l.Add(kv.Change{Main: revision, Record: kv.Record{}}); err != nil {
			return 0, err
		}
	}
	if err := l.Finish(revision, compacted); err != nil {
		return 0, err
	}
	f.Leases = slices.Clone(f.Leases)
	if m.MaxFormat() < state.AccessFormat {
		f.LeaveOutLimits()
	}
	if err := m.LoadRules(f.Auth); err != nil {
		return 0, err
	}
	if err := restoreLineage(s, f.Revision, m); err != nil {
		return 0, err
	}
	if err := restoreOrigins(s, m); err != nil {
		return 0, err
	}
	if bump > 0 { // the holder may have renewed a lease after the snapshot
		for i, l := range f.Leases {
			f.Leases[i].Remaining = l.TTL
		}
	}
	return revision, m.LoadLeases(f.Leases)
}
