// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"time"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// Run serves until ctx is done or the member fails, and returns the cause of the
// failure. The caller must call Close in both cases. A member that joins another
// cluster or is recovered restarts within Run, with the same listeners.
func (d *Daemon) Run(ctx context.Context) error {
	for {
		d.process.Systemd.Ready(d.role.statusText())
		stopWatchdog := d.process.Systemd.StartWatchdog(d.role.applyProgress, d.process.Fail)
		next, err := d.awaitEnd(ctx)
		stopWatchdog()
		if next.Prepare != nil {
			err = d.restart(ctx, next)
		}
		if next.Prepare == nil || err != nil {
			d.notifyStopping(ctx, err)
			return err
		}
	}
}

func (d *Daemon) restart(ctx context.Context, next process.Restart) error {
	d.process.Systemd.Reloading(next.Reason)
	defer d.process.StartProgress.Report(d.process.Systemd, true)()
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.stopTimeout)
	defer cancel()
	if err := d.shutdownToRestart(closing, next.Reason); err != nil {
		if next.Reason == restore.RecoveryRestartReason { // unlike a join, it is not on disk yet
			err = fmt.Errorf("%w; the recovery has not begun: repeat it then", err)
		}
		return err
	}
	d.process.NoteRoleStopped()
	if err := next.Prepare(); err != nil {
		return fmt.Errorf("%s: %w", next.Reason, err)
	}
	_ = d.process.TakeFatal() // an error of the stopped member
	return d.start(ctx)
}

// shutdownToRestart stops the member before this process changes or reopens its data
// directory. After an error the store or the log may still be open, so the process must
// exit. The error does not wrap ErrConfig, because another process can continue.
func (d *Daemon) shutdownToRestart(ctx context.Context, reason string) error {
	if err := d.shutdownOrAbandon(ctx); err != nil {
		return d.process.Advisor().OnDisk(fmt.Errorf("stop the member before %s: %w", reason, err))
	}
	return nil
}

// shutdownOrAbandon waits for a slow disk, but not for a failed store, which may block
// its users forever.
func (d *Daemon) shutdownOrAbandon(ctx context.Context) error {
	role, done := d.role, make(chan error, 1)
	go func() { done <- role.shutdown(ctx) }()
	var fatal error
	select {
	case err := <-done:
		return err
	case fatal = <-d.process.Fatal:
	}
	select {
	case err := <-done:
		d.process.Fail(fatal)
		return err
	case <-time.After(d.stopTimeout + d.timeToClose()):
	}
	d.role = nil // Close must not stop it a second time
	if errors.Is(fatal, ErrConfig) {
		return errors.New(fatal.Error())
	}
	return fatal
}

// awaitEnd handles reloads until the member has to stop or to restart.
func (d *Daemon) awaitEnd(ctx context.Context) (next process.Restart, err error) {
	for {
		select {
		case <-ctx.Done():
			d.process.Log.Info("stopping", "reason", context.Cause(ctx))
			return process.Restart{}, nil
		case err := <-d.process.Fatal:
			return process.Restart{}, d.explainFatal(err)
		case next := <-d.process.Restarts:
			return next, nil
		case <-d.sighup:
			d.reload()
		case result := <-d.process.ReloadRequests:
			result <- d.reload()
		}
	}
}

// explainFatal adds advice to the error that stops the running role.
func (d *Daemon) explainFatal(err error) error {
	var node *raft.Node
	if m, isMember := d.role.(*member); isMember {
		node = m.consensus.node
	}
	exit, recorded := repair.RecordForNextStart(d.process, err, node)
	if recorded {
		return exit
	}
	return d.role.Advisor().OnDisk(d.role.Advisor().OnContent(err))
}

// Close stops the member in the reverse order of Open: first the network, so
// that no request arrives while the others finish. After the stop timeout it
// cancels requests. After timeToClose more, it returns an error and abandons
// what still runs.
func (d *Daemon) Close() error {
	defer d.logs.Flush()
	timeout := d.stopTimeout
	if d.embedded {
		timeout = embeddedStopTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	done, limit := make(chan error, 1), timeout+d.timeToClose()
	go func() { done <- d.closeInOrder(ctx) }()
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
		return fmt.Errorf("stop: timeout after %v; no acknowledged write is lost", limit)
	}
}

// timeToClose is how long a stop may take after the last request.
func (d *Daemon) timeToClose() time.Duration {
	if d.process.Config().ContinuousBackupTo != "" {
		return d.closeTimeout + backups.StopTimeout
	}
	return d.closeTimeout
}

func (d *Daemon) closeInOrder(ctx context.Context) error {
	signal.Stop(d.sighup)
	if d.process.IgnoresSystemd() {
		defer d.restoreCredentials()
	}
	var errs []error
	if d.role != nil {
		if err := d.role.shutdown(ctx); !errors.Is(err, kv.ErrFailed) { // the store reports that to fail
			errs = append(errs, err)
		}
	}
	if d.process.Listeners != nil {
		d.process.Listeners.Close()
	}
	if d.process.Dir != nil {
		errs = append(errs, d.process.Dir.Close()) // last: it releases the lock
	}
	return errors.Join(errs...)
}

func (d *Daemon) notifyStopping(ctx context.Context, err error) {
	reason := "stopping"
	if err != nil && ctx.Err() == nil {
		reason = process.OneLine(err)
	}
	d.process.Systemd.Stopping(reason)
}
