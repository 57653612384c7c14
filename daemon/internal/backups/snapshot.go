// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/daemon/internal/datadir"
)

// Snapshot writes a snapshot in etcd's format to a temporary file without a
// name. It writes one at a time, so that the check for free disk space is right
// for each.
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
	select {
	case s.snapshotSlot <- struct{}{}:
		defer func() { <-s.snapshotSlot }()
	case <-ctx.Done():
		return nil, 0, context.Cause(ctx)
	}
	view, err := s.Machine.View()
	if err != nil {
		return nil, 0, err
	}
	revision = view.Revision()
	pause := s.newPause(ctx)
	saved, err := backup.Save(backup.Source{
		View: view, Term: s.Node.Status().Term, Dir: s.dir, Free: s.reserve.FreeAboveReserve, Pause: pause,
	})
	if err = errors.Join(err, view.Close()); err != nil && saved != nil {
		err = errors.Join(err, saved.Close())
	}
	switch {
	case errors.Is(err, backup.ErrNoSpace), datadir.IsDiskFull(err):
		return nil, 0, status.Errorf(codes.FailedPrecondition, "cleat: %v: free disk space, or save the snapshot from another member", err)
	case err != nil:
		return nil, 0, err
	}
	return &PacedSnapshot{Snapshot: saved, pause: pause}, revision, nil
}

func (s *Service) errNotReplayed() error {
	return status.Errorf(codes.FailedPrecondition,
		"cleat: this member has not replayed its log since a crash, so revision %d may be older than what it has served: "+
			"use another member, or start those that are down; if most members are lost for good, run cleatctl recover first", s.Store.Revision())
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

// PacedSnapshot throttles its reader.
type PacedSnapshot struct {
	*backup.Snapshot
	pause func() error
}

func (s *PacedSnapshot) ReadAt(b []byte, at int64) (int, error) {
	if err := s.pause(); err != nil {
		return 0, err
	}
	return s.Snapshot.ReadAt(b, at)
}
