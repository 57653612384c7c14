// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/archive"
)

// fetchBackup opens a backup. It fetches one from a bucket into the data directory, as
// long as the disk has space above the reserve.
func (s *Service) fetchBackup(ctx context.Context, b archive.Backup, done *atomic.Int64) (*os.File, error) {
	store, err := s.backupStore(s.settings.Config())
	if err != nil {
		return nil, err
	}
	pause := s.newPause(ctx)
	return store.Open(ctx, b, s.dir, func() error {
		done.Add(archive.BlockSize)
		free, err := s.reserve.FreeAboveReserve()
		if err == nil && free < 0 {
			err = fmt.Errorf("%w: the backup does not fit into %s", backup.ErrNoSpace, s.dir)
		}
		return errors.Join(err, pause())
	})
}

// Admin serves cleatctl backup.
func (s *Service) Admin() *adminserver.Backups {
	return &adminserver.Backups{
		Settings: func() adminserver.BackupSettings {
			c := s.settings.Config()
			return adminserver.BackupSettings{To: snapshotPlace(c), Every: c.BackupEvery, Keep: c.BackupKeep}
		},
		Store: func() (archive.Store, error) { return s.backupStore(s.settings.Config()) },
		Make: func(ctx context.Context, done, total *atomic.Int64) (archive.Backup, error) {
			return s.makeBackup(ctx, s.settings.Config(), true, done, total)
		},
		Fetch: s.fetchBackup,
	}
}
