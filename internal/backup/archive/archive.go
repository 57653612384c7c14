// SPDX-License-Identifier: Apache-2.0

// Package archive names the backups that members make by themselves, decides which of them
// are kept, and saves them as objects in a [Folder] or in a bucket of package internal/backup/s3.
//
// A backup is a snapshot in etcd's format. It counts only after it was read back and had
// the right hash, and older backups are deleted only after that. Clocks may be wrong,
// so the newest backup is the one with the highest revision. [Keep] is the retention policy,
// and [PruneAfter] says why deleting by it is safe.
//
//	cleat-….db           a scheduled backup
//	cleat-…-manual-….db  a backup that an administrator has requested
//	cleat-….db.age       either kind, encrypted with age
//	cleat-….db.diverged  empty; the cluster has lost changes that the backup beside it has
//
// The name has the cluster, the time and the revision: several members may share the
// place, and several clusters. Package daemon/backups decides when to make a backup;
// package backup above makes the snapshot.
package archive

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backup/backupname"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// Backup is a saved snapshot.
type Backup struct {
	Cluster  uint64
	Time     time.Time // in UTC, to the second
	Revision int64
	Size     int64
	// Diverged: the cluster was at a lower revision after this backup was saved, as it
	// is after a start from an old disk image. The backup may be the last copy of the
	// lost changes, whatever revision the cluster reaches later.
	Diverged bool
	// Manual: an administrator has requested the backup, and only an administrator deletes it. This is
	// part of the name, not a marker, because older versions that share the backup target would ignore
	// a marker, but do not touch a file whose name they cannot parse.
	Manual bool
	// Encrypted: the file is in the age format, and its plaintext is a snapshot with its checksum.
	// Older versions do not touch such a file either.
	Encrypted bool
	// Version tells apart backups that had the same name one after the other: a clock that
	// is behind repeats a name, and users, roles and leases do not raise the revision. It
	// is the modification time of a file, or the ETag of an object.
	Version string
}

// DivergedSuffix follows the name of a backup in the name of its marker.
const DivergedSuffix = ".diverged"

// Truncated reports whether the size rules out a complete backup. Members save no such
// file, but an interrupted copy leaves one. They pad an encrypted backup to fit the same
// rule (agefile.Encrypt), so a file that another program has encrypted counts as truncated.
func (b Backup) Truncated() bool { return !file.HasChecksum(b.Size) }

// Name is the name of the file.
func (b Backup) Name() string {
	return backupname.Name{
		Cluster:   b.Cluster,
		Time:      b.Time,
		Revision:  b.Revision,
		Manual:    b.Manual,
		Encrypted: b.Encrypted,
	}.String()
}

// ParseName returns false for a file that is no backup.
func ParseName(name string) (b Backup, ok bool) {
	n, ok := backupname.Parse(name)
	b = Backup{Cluster: n.Cluster, Time: n.Time, Revision: n.Revision, Manual: n.Manual, Encrypted: n.Encrypted}
	return b, ok && n.String() == name
}

// Sort sorts backups, the oldest first: by revision, and then by time.
func Sort(all []Backup) {
	slices.SortFunc(all, func(a, b Backup) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), a.Time.Compare(b.Time))
	})
}

// SortAt is Sort for a caller that knows the time. Users, roles and leases do not raise
// the revision, so the order within one matters. There, a backup dated after now comes
// first: it was saved in the past, by a clock that was wrong.
func SortAt(all []Backup, now time.Time) {
	date := func(b Backup) time.Time {
		if b.Time.After(now) {
			return time.Time{}
		}
		return b.Time
	}
	slices.SortFunc(all, func(a, b Backup) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), date(a).Compare(date(b)), a.Time.Compare(b.Time))
	})
}

// Snapshot is the content of a backup. It has no checksum yet, unless it is the ciphertext of an
// encrypted backup, which a store saves unchanged.
type Snapshot interface {
	io.Reader
	Size() int64
}

// WithChecksum returns a snapshot followed by its checksum, as etcd saves it.
func WithChecksum(s Snapshot) Snapshot { return &checksummed{from: s, sum: sha256.New()} }

type checksummed struct {
	from Snapshot
	sum  hash.Hash
	last *bytes.Reader // the checksum, once from is at EOF
}

func (c *checksummed) Size() int64 { return c.from.Size() + sha256.Size }

func (c *checksummed) Read(to []byte) (int, error) {
	if c.last != nil {
		return c.last.Read(to)
	}
	n, err := c.from.Read(to)
	c.sum.Write(to[:n])
	if errors.Is(err, io.EOF) {
		c.last = bytes.NewReader(c.sum.Sum(nil))
		return n, nil
	}
	return n, err
}

// BlockSize is how much is copied between two calls of a pause function.
const BlockSize = objects.BlockSize

// CopyPaced copies a snapshot, and calls pause after each block.
func CopyPaced(to io.Writer, from io.Reader, pause func() error) (size int64, err error) {
	block := make([]byte, BlockSize)
	for {
		n, readErr := io.ReadFull(from, block)
		if _, err := to.Write(block[:n]); err != nil {
			return size, err
		}
		size += int64(n)
		if errors.Is(readErr, io.EOF) || errors.Is(readErr, io.ErrUnexpectedEOF) {
			return size, nil
		}
		if err := errors.Join(readErr, pause()); err != nil {
			return size, err
		}
	}
}
