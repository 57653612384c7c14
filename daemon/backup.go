// SPDX-License-Identifier: Apache-2.0

package daemon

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

// snapshot writes a snapshot in etcd's format to a temporary file without a
// name. It writes one at a time, so that the check for free disk space is right
// for each.
func (d *Daemon) snapshot(ctx context.Context) (api.Snapshot, error) {
	saved, _, err := d.takeSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	return saved, nil
}

// takeSnapshot also returns the snapshot's revision.
func (d *Daemon) takeSnapshot(ctx context.Context) (_ *pacedSnapshot, revision int64, err error) {
	if d.node.Status().Replaying && !d.catchUp(ctx) && d.node.Status().Replaying {
		return nil, 0, d.errNotReplayed()
	}
	select {
	case d.snapshotSlot <- struct{}{}:
		defer func() { <-d.snapshotSlot }()
	case <-ctx.Done():
		return nil, 0, context.Cause(ctx)
	}
	view, err := d.machine.View()
	if err != nil {
		return nil, 0, err
	}
	revision = view.Revision()
	pace := &pacer{ctx: ctx, resumed: time.Now()}
	saved, err := backup.Save(backup.Source{
		View: view, Term: d.node.Status().Term, Dir: d.dir.Path(), Free: d.freeAboveReserve, Pause: pace.pause,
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
	return &pacedSnapshot{Snapshot: saved, pacer: pace}, revision, nil
}

func (d *Daemon) errNotReplayed() error {
	return status.Errorf(codes.FailedPrecondition,
		"cleat: this member has not replayed its log since a crash, so revision %d may be older than what it has served: "+
			"use another member, or start those that are down; if most members are lost for good, run cleatctl recover first", d.store.Revision())
}

// catchUpTimeout is shorter than the default timeout of etcdctl and cleatctl, so
// that they show the reason of a refusal.
const catchUpTimeout = 3 * time.Second

// catchUp waits until this member has all that the cluster has committed. It
// returns false if that takes too long, as it does without a quorum.
func (d *Daemon) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	return d.node.AwaitReadIndex(ctx) == nil
}

// Writing and sending a snapshot would take all cores from other requests. It
// therefore pauses restTime after every workTime, so that a request waits no
// longer than workTime.
const (
	workTime = 500 * time.Microsecond
	restTime = 750 * time.Microsecond
	// bytesPerRest replaces workTime while the snapshot is sent, because most of the
	// time goes into encryption and network, outside of the reader.
	bytesPerRest = 128 << 10
)

// pacer pauses the work on one snapshot.
type pacer struct {
	ctx     context.Context
	resumed time.Time // since
}

// pause sleeps if workTime is over. It returns ctx's error.
func (p *pacer) pause() error {
	if time.Since(p.resumed) < workTime {
		return nil
	}
	return p.rest()
}

// rest sleeps for restTime. It returns ctx's error.
func (p *pacer) rest() error {
	over := time.NewTimer(restTime)
	defer over.Stop()
	select {
	case <-p.ctx.Done():
		return context.Cause(p.ctx)
	case <-over.C:
	}
	p.resumed = time.Now()
	return nil
}

// pacedSnapshot pauses its reader after every bytesPerRest.
type pacedSnapshot struct {
	*backup.Snapshot
	pacer *pacer
	read  int // since the last rest
}

func (s *pacedSnapshot) ReadAt(b []byte, at int64) (int, error) {
	if s.read += len(b); s.read > bytesPerRest {
		s.read = 0
		if err := s.pacer.rest(); err != nil {
			return 0, err
		}
	}
	return s.Snapshot.ReadAt(b, at)
}

// freeAboveReserve returns the disk space that a snapshot may use without
// stopping writes.
func (d *Daemon) freeAboveReserve() (int64, error) {
	free, total, err := diskSpace(d.dir.Path())
	return free + d.disk.ballast.size() - reserveBytes(d.config().ReserveBytes, total), err
}
