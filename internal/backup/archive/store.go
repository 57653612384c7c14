// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backup/objects"
)

// ErrUndeletable means that a store refuses to delete a file, as a bucket does if the credentials
// only permit adding objects.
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

// AbandonedAfter is the age at which an incomplete backup counts as abandoned.
const AbandonedAfter = objects.AbandonedAfter

// NewStore returns the backups of a cluster in a target, or those of any if it is 0.
func NewStore(target objects.Target, cluster uint64) MarkingStore { return store{target, cluster} }

type store struct {
	target  objects.Target
	cluster uint64
}

func (s store) prefix() string {
	if s.cluster == 0 {
		return "cleat-"
	}
	return fmt.Sprintf("cleat-%016x-", s.cluster)
}

func (s store) List(ctx context.Context) (found []Backup, _ error) {
	all, err := s.target.List(ctx, s.prefix(), "")
	if err != nil {
		return nil, err
	}
	names := map[string]bool{}
	for _, each := range all {
		names[each.Name] = true
	}
	for _, each := range all {
		if b, ok := ParseName(each.Name); ok {
			b.Size = each.Size
			b.Version = each.Version
			b.Diverged = names[each.Name+DivergedSuffix]
			found = append(found, b)
		}
	}
	Sort(found)
	return found, nil
}

func (s store) Save(ctx context.Context, b Backup, snapshot Snapshot, pause func() error) (Backup, error) {
	b.Cluster = s.cluster
	if !b.Encrypted {
		snapshot = WithChecksum(snapshot)
	}
	name := func(attempt int) string {
		later := b
		later.Time = b.Time.Add(time.Duration(attempt) * time.Second)
		return later.Name()
	}
	added, err := s.target.Add(ctx, objects.Draft{
		Name:    name,
		Prefix:  s.prefix(),
		Content: snapshot,
		Size:    snapshot.Size(),
		Pause:   pause,
	})
	if err != nil {
		return b, err
	}
	saved, _ := ParseName(added.Name) // it is one of those above
	saved.Size, saved.Version = added.Size, added.Version
	return saved, nil
}

func (s store) Open(ctx context.Context, b Backup, dir string, pause func() error) (*os.File, error) {
	return s.target.Open(ctx, b.Name(), dir, pause)
}

func (s store) MarkDiverged(ctx context.Context, b Backup) error {
	return s.target.Put(ctx, b.Name()+DivergedSuffix, bytes.NewReader(nil), 0)
}

func (s store) Remove(ctx context.Context, b Backup) error {
	if b.Version != "" {
		now, err := s.target.List(ctx, b.Name(), "")
		if err != nil {
			return err
		}
		isSame := func(i objects.Info) bool { return i.Name == b.Name() && i.Version == b.Version }
		if !slices.ContainsFunc(now, isSame) { // it is gone, and a newer backup may have its name
			return nil
		}
	}
	return s.target.Remove(ctx, b.Name())
}

// Folder is a directory with backups. One that does not exist has none.
type Folder struct {
	Path    string
	Cluster uint64 // 0: any
}

func (f Folder) store() store { return store{objects.Directory(f.Path), f.Cluster} }

// Objects returns the files in the directory and in its subdirectories.
func (f Folder) Objects() objects.Store { return f.store().target }

// List implements Store.
func (f Folder) List(ctx context.Context) ([]Backup, error) { return f.store().List(ctx) }

// Save implements Store.
func (f Folder) Save(ctx context.Context, b Backup, snapshot Snapshot, pause func() error) (Backup, error) {
	return f.store().Save(ctx, b, snapshot, pause)
}

// Open implements Store.
func (f Folder) Open(ctx context.Context, b Backup, dir string, pause func() error) (*os.File, error) {
	return f.store().Open(ctx, b, dir, pause)
}

// MarkDiverged implements MarkingStore.
func (f Folder) MarkDiverged(ctx context.Context, b Backup) error {
	return f.store().MarkDiverged(ctx, b)
}

// Remove implements Store.
func (f Folder) Remove(ctx context.Context, b Backup) error { return f.store().Remove(ctx, b) }
