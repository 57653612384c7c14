// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/settings"
)

// errWhichBackup: it is not clear what to restore.
var errWhichBackup = errors.New("which backup to restore")

// isSpooled reports whether the snapshot is first copied to an unlinked file in the data
// directory, whose disk will need more space soon.
func (r *RestoreOptions) isSpooled() bool { return r.File == "-" || s3.IsURL(r.File) }

// openSnapshot opens the snapshot of a restore, and sets r.File to its name.
func openSnapshot(c *settings.Config, r *RestoreOptions) (*file.Snapshot, error) {
	if r.File == "-" {
		return spoolSnapshot(c.DataDir, r)
	}
	if s3.IsURL(r.File) {
		return fetchSnapshot(context.Background(), c, r) // a signal terminates the process
	}
	info, err := os.Stat(r.File)
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		newest, err := r.chooseBackup(context.Background(), archive.Folder{Path: r.File})
		if err != nil {
			return nil, err
		}
		r.File = filepath.Join(r.File, newest.Name())
		if info, err = os.Stat(r.File); err != nil {
			return nil, err
		}
	}
	r.Progress.Total.Store(r.passes() * info.Size())
	return file.OpenWithProgress(r.File, r.SkipHashCheck, &r.Progress.Done)
}

func spoolSnapshot(dir string, r *RestoreOptions) (*file.Snapshot, error) {
	f, err := os.CreateTemp(dir, "backup-*.tmp")
	if err != nil {
		return nil, err
	}
	size := int64(0)
	if err = os.Remove(f.Name()); err == nil {
		size, err = io.Copy(f, os.Stdin)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("copy standard input to %s: %w", dir, err), f.Close())
	}
	r.Progress.Total.Store(r.passes() * size)
	return file.FromFile(f, "standard input", r.SkipHashCheck, &r.Progress.Done)
}

func fetchSnapshot(ctx context.Context, c *settings.Config, r *RestoreOptions) (*file.Snapshot, error) {
	at, err := s3.ParseURL(r.File)
	if err != nil {
		return nil, fmt.Errorf("%w: %v", ErrConfig, err)
	}
	folder, name := at.SplitFile()
	bucket, err := backups.OpenBucket(c, folder, 0)
	if err != nil {
		return nil, err
	}
	if name == "" {
		newest, err := r.chooseBackup(ctx, bucket)
		if err != nil {
			return nil, err
		}
		name = newest.Name()
		r.File = strings.TrimSuffix(r.File, "/") + "/" + name
	}
	size, err := bucket.Size(ctx, name)
	if err != nil {
		return nil, err
	}
	r.Progress.Total.Store((1 + r.passes()) * size)
	f, err := bucket.OpenFile(ctx, name, c.DataDir, func() error {
		r.Progress.Done.Add(archive.BlockSize)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return file.FromFile(f, r.File, r.SkipHashCheck, &r.Progress.Done)
}

// chooseBackup returns the backup with the highest revision, and sets r.datedLater. It
// refuses to choose between clusters, and between the histories of a cluster that has lost
// changes.
func (r *RestoreOptions) chooseBackup(ctx context.Context, from archive.Store) (newest archive.Backup, err error) {
	all, err := from.List(ctx)
	if err != nil {
		return newest, err
	}
	if len(all) == 0 {
		return newest, fmt.Errorf("%w: %s has none; name the folder or the file of a backup", errWhichBackup, r.File)
	}
	archive.SortAt(all, time.Now())
	type history struct {
		cluster  uint64
		diverged bool
	}
	var choice, markers []string
	clusters, histories := map[uint64]bool{}, map[history]bool{}
	for _, b := range slices.Backward(all) {
		h, remark := history{b.Cluster, b.Diverged}, ""
		if b.Diverged {
			remark = ", may have changes that the cluster lost"
			markers = append(markers, b.Name()+archive.DivergedSuffix)
		}
		if !histories[h] {
			choice = append(choice, fmt.Sprintf("%s (%s%s)", b.Name(), humanize.Bytes(uint64(b.Size)), remark))
		}
		clusters[b.Cluster], histories[h] = true, true
	}
	switch {
	case len(clusters) > 1:
		return newest, fmt.Errorf("%w: %s has those of %d clusters; append the name of one, which has its time and revision: %s",
			errWhichBackup, r.File, len(clusters), strings.Join(choice, ", "))
	case len(histories) > 1:
		return newest, fmt.Errorf("%w: %s has those of a cluster that went back to an earlier revision; append the name of one: %s; "+
			"if only one member ran from an old disk image and the cluster lost nothing, delete these markers there instead: %s",
			errWhichBackup, r.File, strings.Join(choice, ", "), strings.Join(markers, ", "))
	}
	newest = all[len(all)-1]
	if latest := slices.MaxFunc(all, func(a, b archive.Backup) int { return a.Time.Compare(b.Time) }); latest.Time.After(newest.Time) {
		r.datedLater = latest.Name()
	}
	return newest, nil
}
