// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// fetchBackup opens a backup. It fetches one from a bucket into the data directory, as
// long as the disk has space above the reserve.
func (s *Service) fetchBackup(ctx context.Context, b archive.Backup, done *atomic.Int64) (*os.File, error) {
	store, err := s.backupStore(s.settings.Config())
	if err != nil {
		return nil, err
	}
	pause := s.pauseAboveReserve(ctx)
	return store.Open(ctx, b, s.dir, func() error {
		done.Add(archive.BlockSize)
		return pause()
	})
}

// pauseAboveReserve returns a throttle that fails once the disk has only its reserve left.
func (s *Service) pauseAboveReserve(ctx context.Context) func() error {
	pause := s.newPause(ctx)
	return func() error {
		free, err := s.reserve.FreeAboveReserve()
		if err == nil && free < 0 {
			err = fmt.Errorf("%w: the backup does not fit into %s: "+
				"free disk space, or verify it on another member", backup.ErrNoSpace, s.dir)
		}
		return errors.Join(err, pause())
	}
}

// Admin returns the part of the admin service that is about snapshots.
func (s *Service) Admin() *adminserver.Backups {
	return &adminserver.Backups{
		Settings: func() adminserver.BackupSettings {
			c := s.settings.Config()
			return adminserver.BackupSettings{To: snapshotPlace(c), Every: c.BackupEvery, Keep: c.BackupKeep}
		},
		Store: func() (archive.Store, error) { return s.backupStore(s.settings.Config()) },
		Make: func(ctx context.Context, done, total *atomic.Int64) (archive.Backup, error) {
			b, err := s.makeBackup(ctx, s.settings.Config(), manualBackup, done, total)
			return b, adviseOnRecipients(err)
		},
		Fetch: s.fetchBackup,
	}
}

// adminService adds chains and decryption to the service for snapshots.
type adminService struct {
	*adminserver.Backups
	service   *Service
	replaying atomic.Bool // there is one scratch store
}

// Register serves cleatctl backup.
func (s *Service) Register(r grpc.ServiceRegistrar) {
	admin.RegisterBackupServer(r, &adminService{Backups: s.Admin(), service: s})
}

// List returns the snapshots, the ranges of the chains, and the other histories.
func (a *adminService) List(ctx context.Context, r *admin.ListBackupsRequest) (*admin.ListBackupsResponse, error) {
	response, err := a.Backups.List(ctx, r)
	if err != nil {
		return nil, err
	}
	if a.service.settings.Config().BackupTo == "" { // no snapshots are scheduled
		response.Every, response.Keep = nil, ""
	}
	store, all, err := a.service.chains(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range all {
		c, err := chain.Open(ctx, store, id)
		if err != nil {
			return nil, status.Errorf(codes.Internal, "cleat: list %s: %v", id, err)
		}
		var last chain.Moment
		for _, r := range c.Ranges() {
			last = r.Last
			response.Ranges = append(response.Ranges, &admin.BackupRange{
				Chain: id.String(), FirstTime: timestamppb.New(r.First.Time), FirstRevision: r.First.Revision,
				LastTime: timestamppb.New(last.Time), LastRevision: last.Revision,
				Bytes: r.Bytes, Encrypted: r.Encrypted,
			})
		}
		if end := c.End(); end != last {
			response.Ranges = append(response.Ranges, &admin.BackupRange{
				Chain:        id.String(),
				LastTime:     timestamppb.New(end.Time),
				LastRevision: end.Revision,
				Broken:       true,
			})
		}
	}
	response.OtherHistories, err = a.service.otherHistories(ctx)
	return response, err
}

// otherHistories surveys the targets now, which also updates the status.
func (s *Service) otherHistories(ctx context.Context) ([]*admin.OtherHistory, error) {
	c := s.settings.Config()
	for _, target := range targets(c) {
		store, err := OpenObjects(c, target)
		if err == nil {
			err = s.survey(ctx, store, target, true)
		}
		if err != nil {
			return nil, status.Errorf(codes.Internal, "cleat: list %s: %v", target, err)
		}
	}
	return s.surveys.otherHistories(targets(c)), nil
}

// chains returns this cluster's chains in continuous-backup-to, the current one last.
func (s *Service) chains(ctx context.Context) (store objects.Store, all []chain.ID, err error) {
	c := s.settings.Config()
	if c.ContinuousBackupTo == "" {
		return nil, nil, nil
	}
	store, err = OpenObjects(c, c.ContinuousBackupTo)
	if err == nil {
		all, err = chain.List(ctx, store, s.ClusterID)
	}
	if err != nil {
		return nil, nil, status.Errorf(codes.Internal, "cleat: list the continuous backup: %v", err)
	}
	return store, all, nil
}

// Status is Schedule with the state of the continuous backup and of the identity, and the
// foreign writers. It never waits for a target.
func (s *Service) Status() *admin.BackupSchedule {
	c, response := s.settings.Config(), s.Schedule()
	recipients, err := s.recipients(c, snapshotPlace(c))
	if err == nil && snapshotPlace(c) != "" { // Notices reports the error
		response.IdentityUnproven = s.isUnproven(recipients.Keys())
		response.Recipients = describeRecipients(recipients.Keys())
	}
	if keep, err := archive.ParseKeep(c.BackupKeep); err == nil && response.Every != nil {
		response.Keep = fmt.Sprintf("%d hourly, %d daily, %d weekly", keep.Hourly, keep.Daily, keep.Weekly)
	}
	response.ForeignWriters = s.surveys.foreignWriters(targets(c), time.Now())
	if now := s.ChainStatus(); now.To != "" {
		response.Continuous = &admin.ContinuousBackup{
			To: now.To, Every: durationpb.New(c.ContinuousBackupEvery), Exposure: durationpb.New(now.Exposure),
			Revision: now.Newest.Revision, Failure: now.Failure, Gap: now.Gap,
			Keep: durationpb.New(c.ContinuousBackupKeep),
		}
	}
	return response
}

// describeRecipients returns the same text for any order of the same recipients.
func describeRecipients(recipients chain.Keys) string {
	if len(recipients) == 0 {
		return "none"
	}
	return fmt.Sprintf("%08x", recipients.Fingerprint())
}
