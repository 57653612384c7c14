// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// BackupSettings are the settings of the backups that this member makes.
type BackupSettings struct {
	To    string // a directory or a bucket; empty: it makes none
	Every time.Duration
	Keep  string
}

// Backups implements admin.BackupServer. All fields are required.
type Backups struct {
	admin.UnimplementedBackupServer

	Settings func() BackupSettings
	Store    func() (archive.Store, error)
	// Make makes a backup. It adds the bytes that it has written and read back to
	// done, and sets total.
	Make func(ctx context.Context, done, total *atomic.Int64) (archive.Backup, error)
	// Fetch opens a backup, and adds the bytes that it copies to done.
	Fetch func(ctx context.Context, b archive.Backup, done *atomic.Int64) (*os.File, error)
}

// Register adds the service to the gRPC server of the Unix socket.
func (b *Backups) Register(r grpc.ServiceRegistrar) { admin.RegisterBackupServer(r, b) }

var errNoBackups = status.Error(codes.FailedPrecondition, "cleat: this member makes no backups: "+
	"set backup-to or continuous-backup-to in its settings; docs/operate/backup.md has the steps")

// settings fails if the member makes no backups.
func (b *Backups) settings() (BackupSettings, error) {
	s := b.Settings()
	if s.To == "" {
		return s, errNoBackups
	}
	return s, nil
}

func (b *Backups) list(ctx context.Context) ([]archive.Backup, error) {
	store, err := b.Store()
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "cleat: %v", err)
	}
	all, err := store.List(ctx)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "cleat: list the backups: %v", err)
	}
	return all, nil
}

// List returns the backups in this member's directory or bucket.
func (b *Backups) List(ctx context.Context, _ *admin.ListBackupsRequest) (*admin.ListBackupsResponse, error) {
	s, err := b.settings()
	if err != nil {
		return nil, err
	}
	all, err := b.list(ctx)
	if err != nil {
		return nil, err
	}
	response := &admin.ListBackupsResponse{Folder: s.To, Every: durationpb.New(s.Every), Keep: s.Keep}
	for _, each := range all {
		response.Backups = append(response.Backups, savedBackup(each))
	}
	return response, nil
}

func savedBackup(b archive.Backup) *admin.SavedBackup {
	return &admin.SavedBackup{Name: b.Name(), Time: timestamppb.New(b.Time), Revision: b.Revision, Bytes: b.Size, Encrypted: b.Encrypted}
}

// Save makes a backup now.
func (b *Backups) Save(_ *admin.SaveBackupRequest, stream grpc.ServerStreamingServer[admin.BackupProgress]) error {
	if _, err := b.settings(); err != nil {
		return err
	}
	return SendProgress(stream, func(ctx context.Context, done, total *atomic.Int64) (*admin.SavedBackup, error) {
		saved, err := b.Make(ctx, done, total)
		return savedBackup(saved), err
	})
}

// Verify reads a whole backup and checks everything that a restore would check.
func (b *Backups) Verify(r *admin.VerifyBackupRequest, stream grpc.ServerStreamingServer[admin.BackupProgress]) error {
	s, err := b.settings()
	if err != nil {
		return err
	}
	found, err := b.find(stream.Context(), s.To, r.GetName())
	if err != nil {
		return err
	}
	return SendProgress(stream, func(ctx context.Context, done, total *atomic.Int64) (*admin.SavedBackup, error) {
		total.Store(3 * found.Size) // to fetch it, to check its checksum, and its contents
		return savedBackup(found), b.verify(ctx, found, done)
	})
}

// find returns the newest backup of the cluster's current history if the name is empty.
func (b *Backups) find(ctx context.Context, to, name string) (archive.Backup, error) {
	all, err := b.list(ctx)
	if err != nil {
		return archive.Backup{}, err
	}
	archive.SortAt(all, time.Now())
	for _, a := range slices.Backward(all) {
		if name == "" && !a.Diverged || a.Name() == filepath.Base(name) {
			return a, nil
		}
	}
	if name == "" {
		return archive.Backup{}, status.Errorf(codes.NotFound, "cleat: %s has no backup of this cluster: cleatctl backup now makes one", to)
	}
	return archive.Backup{}, status.Errorf(codes.NotFound, "cleat: %s has no backup %q of this cluster: cleatctl backup list shows them", to, name)
}

func (b *Backups) verify(ctx context.Context, found archive.Backup, done *atomic.Int64) error {
	f, err := b.Fetch(ctx, found, done)
	if err != nil {
		return err
	}
	done.Store(found.Size)
	_, err = objects.Detach(ctx, filepath.Dir(f.Name()), func(objects.Gate) (any, error) { // f may be on a file server
		saved, err := file.FromFile(f, found.Name(), false, done)
		if err != nil {
			return nil, err
		}
		_, err = backup.Check(saved.Reader, 0)
		if err := errors.Join(err, saved.Close()); err != nil {
			return nil, fmt.Errorf("%s: %w", found.Name(), err)
		}
		return nil, nil
	})
	return err
}

// SendProgress runs an operation that may take minutes, and streams its progress.
func SendProgress(stream grpc.ServerStreamingServer[admin.BackupProgress], do func(ctx context.Context, done, total *atomic.Int64) (*admin.SavedBackup, error)) error {
	var done, total atomic.Int64
	var result *admin.SavedBackup
	ended := make(chan error, 1)
	go func() {
		var err error
		result, err = do(stream.Context(), &done, &total)
		ended <- err
	}()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			_ = stream.Send(&admin.BackupProgress{Done: done.Load(), Total: total.Load()}) // a lost caller cancels the context
		case err := <-ended:
			if _, isStatus := status.FromError(err); err != nil && !isStatus {
				return status.Errorf(codes.Internal, "cleat: %v", err)
			}
			if err != nil {
				return err
			}
			return stream.Send(&admin.BackupProgress{Done: done.Load(), Total: total.Load(), Backup: result})
		}
	}
}
