// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// Snapshot returns a snapshot in etcd's format. It writes the temporary files of one at a
// time, so that the check for free disk space is right for each.
func (s *Service) Snapshot(ctx context.Context) (api.Snapshot, error) {
	saved, _, err := s.TakeSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	return saved, nil
}

// TakeSnapshot is Snapshot, and also returns the snapshot's revision.
func (s *Service) TakeSnapshot(ctx context.Context) (_ *PacedSnapshot, revision int64, err error) {
	if s.Node.Status().Replaying && !s.catchUp(ctx) && s.Node.Status().Replaying {
		return nil, 0, s.errNotReplayed()
	}
	if s.Machine.Loading() && !s.State.Salvages() { // a salvaged member can neither finish the load nor take over
		return nil, 0, status.Error(codes.FailedPrecondition,
			"cleat: a load from this cluster's source is not complete, "+
				"so data may be missing: wait for cleatctl follow, or take over first")
	}
	select {
	case s.snapshotSlot <- struct{}{}:
		defer func() { <-s.snapshotSlot }()
	case <-ctx.Done():
		return nil, 0, context.Cause(ctx)
	}
	view, err := s.Machine.BackgroundView()
	if err != nil {
		return nil, 0, err
	}
	revision = view.Revision()
	pause := s.newPause(ctx)
	saved, err := backup.NewStream(backup.Source{
		View: view, Salvaged: s.State.Salvages(), Term: s.Node.Status().Term,
		Dir: s.dir, Free: s.reserve.FreeAboveReserve, Pause: pause,
	})
	if err = errors.Join(err, view.Close()); err != nil && saved != nil {
		err = errors.Join(err, saved.Close())
	}
	switch {
	case errors.Is(err, backup.ErrNoSpace), datadir.IsDiskFull(err):
		return nil, 0, status.Errorf(codes.FailedPrecondition,
			"cleat: %v: free disk space, or save the snapshot from another member", err)
	case err != nil:
		return nil, 0, err
	}
	return &PacedSnapshot{Stream: saved, pause: pause}, revision, nil
}

func (s *Service) errNotReplayed() error {
	if s.Node.Status().CatchingUp {
		return status.Error(codes.FailedPrecondition,
			"cleat: this member has joined and has not caught up yet, so it lacks the cluster's data: "+
				"use another member, or try again later")
	}
	return status.Errorf(codes.FailedPrecondition,
		"cleat: this member has not replayed its log since a crash, "+
			"so revision %d may be older than what it has served: "+
			"use another member, or start those that are down; "+
			"if most members are lost for good, run cleatctl recover first", s.Store.Revision())
}

// catchUpTimeout is shorter than the default timeout of etcdctl and cleatctl, so
// that they show the reason of a refusal.
const catchUpTimeout = 3 * time.Second

// catchUp waits until this member has all that the cluster has committed. It
// returns false if that takes too long, as it does without a quorum.
func (s *Service) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	return s.Node.AwaitReadIndex(ctx) == nil
}

// newPause returns the throttle for the work on one snapshot. It fails with ctx's cause.
func (s *Service) newPause(ctx context.Context) func() error {
	pacer := s.Node.NewPacer()
	return func() error { return pacer.Pause(ctx) }
}

// PacedSnapshot is a stream as an api.Snapshot.
type PacedSnapshot struct {
	*backup.Stream
	pause func() error
	next  int64 // offset
}

// ReadAt throttles its caller, who must read in order.
func (s *PacedSnapshot) ReadAt(b []byte, at int64) (int, error) {
	if at != s.next {
		return 0, fmt.Errorf("backups: a snapshot is read at offset %d instead of %d", at, s.next)
	}
	if err := s.pause(); err != nil {
		return 0, err
	}
	n, err := io.ReadFull(s.Stream, b)
	s.next += int64(n)
	return n, err
}

// encrypt returns the ciphertext of a snapshot and its checksum, or the snapshot itself if
// there are no recipients.
func encrypt(snapshot archive.Snapshot, recipients []string) (archive.Snapshot, error) {
	to, err := agefile.ParseRecipients(recipients)
	if err != nil || len(to) == 0 {
		return snapshot, err
	}
	snapshot = archive.WithChecksum(snapshot)
	return agefile.Encrypt(snapshot, snapshot.Size(), to)
}

// spaceCheck returns a function that fails if a backup, with that many bytes left to write,
// would take the reserve of the data directory.
func (s *Service) spaceCheck(ctx context.Context, store archive.Store) func(left int64) error {
	dir, isDirectory := store.(archive.Folder)
	sharesDisk := isDirectory && objects.Directory(dir.Path).SharesDisk(ctx, s.dir)
	return func(left int64) error {
		if !sharesDisk || left <= 0 {
			return nil
		}
		free, err := s.reserve.FreeAboveReserve()
		if err != nil || left <= free {
			return err
		}
		return fmt.Errorf("%w: the file needs %d MiB more than are available in %s: "+
			"free disk space, or set backup-to to another disk",
			backup.ErrNoSpace, (left-free)>>20+1, dir.Path)
	}
}
