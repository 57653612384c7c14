// SPDX-License-Identifier: Apache-2.0

// Package archive names the backups that members make by themselves, decides which of them
// are kept, and saves them in a [Folder]. Package backup/s3 saves them in a bucket.
//
// A backup is a snapshot in etcd's format. It counts only after it was read back and had
// the right hash, and older backups are deleted only after that. Clocks may be wrong,
// so the newest backup is the one with the highest revision.
//
//	cleat-….db           a scheduled backup
//	cleat-…-manual-….db  a backup that an administrator has requested
//	cleat-….db.age       either kind, encrypted with age
//	cleat-….db.diverged  empty; the cluster has lost changes that the backup beside it has
//
// The name has the cluster, the time and the revision: several members may share the
// place, and several clusters. Package daemon decides when to make a backup; package
// backup above makes the snapshot.
//
// This is an implementation package. The supported Go API is client, cleattest
// and the protocols.
package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/internal/durable"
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
	// Manual: an administrator has requested the backup, and only an administrator deletes
	// it. This is part of the name, not a marker, because older versions that share the
	// place would ignore a marker, but leave a name alone that they cannot parse.
	Manual bool
	// Encrypted: the file is in the age format, and its plaintext is a snapshot with its
	// checksum. Older versions leave it alone, too.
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

const (
	timeFormat = "20060102T150405Z"
	manualPart = "-manual"
	ageSuffix  = ".age"
)

// Name is the name of the file.
func (b Backup) Name() string {
	kind, suffix := "", ""
	if b.Manual {
		kind = manualPart
	}
	if b.Encrypted {
		suffix = ageSuffix
	}
	return fmt.Sprintf("cleat-%016x-%s%s-r%d.db%s", b.Cluster, b.Time.UTC().Format(timeFormat), kind, b.Revision, suffix)
}

// ParseName returns false for a file that is no backup.
func ParseName(name string) (b Backup, ok bool) {
	text, isBackup := strings.CutPrefix(name, "cleat-")
	text, b.Encrypted = strings.CutSuffix(text, ageSuffix)
	before, after, manual := strings.Cut(text, manualPart)
	b.Manual = manual
	parts := strings.Split(strings.TrimSuffix(before+after, ".db"), "-")
	if !isBackup || len(parts) != 3 {
		return b, false
	}
	var clusterErr, timeErr, revisionErr error
	b.Cluster, clusterErr = strconv.ParseUint(parts[0], 16, 64)
	b.Time, timeErr = time.Parse(timeFormat, parts[1])
	b.Revision, revisionErr = strconv.ParseInt(strings.TrimPrefix(parts[2], "r"), 10, 64)
	return b, errors.Join(clusterErr, timeErr, revisionErr) == nil && b.Name() == name
}

// Sort sorts backups, the oldest first: by revision, and then by time.
func Sort(all []Backup) {
	slices.SortFunc(all, func(a, b Backup) int { return cmp.Or(cmp.Compare(a.Revision, b.Revision), a.Time.Compare(b.Time)) })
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

// Snapshot is what a backup is made of. It has no checksum yet, unless it is the ciphertext
// of an encrypted backup, which a store saves unchanged.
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
		c.last, err = bytes.NewReader(c.sum.Sum(nil)), nil
	}
	return n, err
}

// ErrUndeletable means that a store refuses to delete a file, as a bucket does whose keys
// may only add objects.
var ErrUndeletable = errors.New("deleting is not permitted")

// Store has the backups of a cluster. It may be used concurrently, also by several
// members. The functions named pause are called after each block of BlockSize, and may
// return an error to give up.
type Store interface {
	// List returns the backups in the order of [Sort].
	List(context.Context) ([]Backup, error)
	// Save makes a backup of a snapshot, and reads it back. If the name is taken, it
	// advances the time: the existing backup may have changes that the snapshot lacks.
	Save(ctx context.Context, b Backup, snapshot Snapshot, pause func() error) (Backup, error)
	// Open returns a backup as a file. If it must be fetched, the file is a temporary
	// one in dir, which is deleted when it is closed.
	Open(ctx context.Context, b Backup, dir string, pause func() error) (*os.File, error)
	// Remove deletes a backup. If it has a Version, and the name now has another, the
	// backup is gone already. The comparison and the deletion are not atomic.
	Remove(context.Context, Backup) error
}

// MarkingStore is a Store that records [Backup.Diverged].
type MarkingStore interface {
	Store
	MarkDiverged(context.Context, Backup) error
}

// Folder is a directory with backups.
type Folder struct {
	Path    string
	Cluster uint64 // 0: any
}

// List implements Store. A folder that does not exist has no backups.
func (f Folder) List(context.Context) ([]Backup, error) {
	entries, err := os.ReadDir(f.Path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	names := map[string]bool{}
	for _, e := range entries {
		names[e.Name()] = true
	}
	var found []Backup
	for _, e := range entries {
		b, ok := ParseName(e.Name())
		if !ok || f.Cluster != 0 && b.Cluster != f.Cluster {
			continue
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) { // another member has deleted it
			continue
		}
		if err != nil {
			return nil, err
		}
		b.Size, b.Version, b.Diverged = info.Size(), version(info), names[e.Name()+DivergedSuffix]
		found = append(found, b)
	}
	Sort(found)
	return found, nil
}

func version(info fs.FileInfo) string { return strconv.FormatInt(info.ModTime().UnixNano(), 10) }

// Save implements Store. The file gets its name after it was read back from the disk.
func (f Folder) Save(_ context.Context, b Backup, snapshot Snapshot, pause func() error) (saved Backup, err error) {
	if err := f.prepare(); err != nil {
		return b, explain(f.Path, err)
	}
	b.Cluster, b.Time = f.Cluster, b.Time.UTC().Truncate(time.Second)
	to, err := durable.Create(filepath.Join(f.Path, b.Name()))
	if err != nil {
		return b, explain(f.Path, err)
	}
	if !b.Encrypted {
		snapshot = WithChecksum(snapshot)
	}
	sum := sha256.New()
	if b.Size, err = CopyPaced(io.MultiWriter(to, sum), snapshot, pause); err == nil {
		err = to.Sync()
	}
	if err == nil {
		err = readBack(to.File, sum.Sum(nil), pause)
	}
	if err == nil {
		b, err = f.commit(to, b)
	}
	if err != nil {
		return b, explain(f.Path, errors.Join(err, to.Discard()))
	}
	return b, explain(f.Path, durable.SyncDir(f.Path))
}

// commit gives a complete backup the first free name from b's time on.
func (f Folder) commit(to *durable.File, b Backup) (Backup, error) {
	if err := to.Finish(); err != nil {
		return b, err
	}
	info, err := os.Stat(to.Name())
	if err != nil {
		return b, err
	}
	b.Version = version(info)
	for {
		if err := renameNoReplace(to.Name(), filepath.Join(f.Path, b.Name())); !errors.Is(err, fs.ErrExist) {
			return b, err
		}
		b.Time = b.Time.Add(time.Second)
	}
}

// renameNoReplace fails with fs.ErrExist if the name is taken. It is atomic unless the
// file system has neither RENAME_NOREPLACE (NFS) nor hard links. The rename comes first
// because a link raises no IN_MOVED_TO, and needs a permission of its own in AppArmor.
func renameNoReplace(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if err == nil || errors.Is(err, fs.ErrExist) {
		return err
	}
	if err = os.Link(from, to); err == nil {
		_ = os.Remove(from) // otherwise prepare removes it
		return nil
	}
	if errors.Is(err, fs.ErrExist) {
		return err
	}
	if _, err := os.Lstat(to); !errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(err, fs.ErrExist)
	}
	return os.Rename(from, to)
}

// AbandonedAfter is how old an incomplete backup is when nobody works on it any more.
const AbandonedAfter = 24 * time.Hour

// prepare creates the folder, but not what is above it: a disk may not be mounted. It
// removes what a crash has left.
func (f Folder) prepare() error {
	if err := durable.Mkdir(f.Path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	parts, err := filepath.Glob(filepath.Join(f.Path, "cleat-*.db.*.part"))
	if err != nil {
		return err
	}
	for _, part := range parts {
		if info, err := os.Stat(part); err == nil && time.Since(info.ModTime()) > AbandonedAfter {
			_ = os.Remove(part) // the next backup tries again
		}
	}
	return nil
}

// BlockSize is how much is copied between two pauses.
const BlockSize = 128 << 10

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

// readBack compares the hash of all that was written with what the disk has.
func readBack(f *os.File, want []byte, pause func() error) error {
	// Without the cache the read comes from the disk. Network file systems and tmpfs may ignore this.
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	info, err := f.Stat()
	if err != nil {
		return err
	}
	sum := sha256.New()
	if _, err := CopyPaced(sum, io.NewSectionReader(f, 0, info.Size()), pause); err != nil {
		return fmt.Errorf("read it back: %w", err)
	}
	if !slices.Equal(sum.Sum(nil), want) {
		return errors.New("the disk returns other data than was written: check it, and use another folder")
	}
	return nil
}

func explain(dir string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%w: the unit permits writing to the data directory only: add ReadWritePaths=%s below [Service] with systemctl edit cleatd", err, dir)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: let it belong to the user of cleatd: chown cleat: %s", err, dir)
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w: create the directory above it, or mount its disk", err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: free space there, or keep fewer backups with backup-keep", err)
	}
	return err
}

// Open implements Store.
func (f Folder) Open(_ context.Context, b Backup, _ string, _ func() error) (*os.File, error) {
	return os.Open(filepath.Join(f.Path, b.Name()))
}

// MarkDiverged implements MarkingStore.
func (f Folder) MarkDiverged(_ context.Context, b Backup) error {
	marker, err := durable.Create(filepath.Join(f.Path, b.Name()+DivergedSuffix))
	if err != nil {
		return explain(f.Path, err)
	}
	return explain(f.Path, marker.Commit())
}

// Remove implements Store.
func (f Folder) Remove(_ context.Context, b Backup) error {
	path := filepath.Join(f.Path, b.Name())
	if b.Version != "" {
		info, err := os.Lstat(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || version(info) != b.Version {
			return err
		}
	}
	return durable.Remove(path)
}
