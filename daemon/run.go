// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"time"

	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/kv"
)

// Run serves until ctx is done or the member fails, and returns the cause of the
// failure. The caller must call Close in both cases. A member that joins another
// cluster or is recovered restarts within Run, with the same listeners.
func (d *Daemon) Run(ctx context.Context) error {
	for {
		d.systemd.Ready(d.role.statusText())
		stopWatchdog := d.systemd.StartWatchdog(d.role.applyProgress, d.fail)
		next, err := d.awaitEnd(ctx)
		stopWatchdog()
		if next.prepare != nil {
			err = d.restart(ctx, next)
		}
		if next.prepare == nil || err != nil {
			d.notifyStopping(ctx, err)
			return err
		}
	}
}

// restart is a pending restart. The zero value is a stop.
type restart struct {
	reason  string       // for logs and systemd
	prepare func() error // changes the data directory while the member is stopped
}

func (d *Daemon) restart(ctx context.Context, next restart) error {
	d.systemd.Reloading(next.reason)
	defer d.startProgress.Report(d.systemd, true)()
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.stopTimeout)
	defer cancel()
	if err := d.shutdownToRestart(closing, next.reason); err != nil {
		if next.reason == recovering { // unlike a join, it is not on disk yet
			err = fmt.Errorf("%w; the recovery has not begun: repeat it then", err)
		}
		return err
	}
	d.restarting.Store(len(d.restarts) > 0)
	if err := next.prepare(); err != nil {
		return fmt.Errorf("%s: %w", next.reason, err)
	}
	_ = d.takeFatal() // an error of the stopped member
	return d.start(ctx, false)
}

// shutdownToRestart stops the member before this process changes or reopens its data
// directory. After an error the store or the log may still be open, so the process must
// exit. The error does not wrap ErrConfig, because another process can continue.
func (d *Daemon) shutdownToRestart(ctx context.Context, reason string) error {
	if err := d.shutdownOrAbandon(ctx); err != nil {
		return d.advisor().OnDisk(fmt.Errorf("stop the member before %s: %w", reason, err))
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
	case fatal = <-d.fatal:
	}
	select {
	case err := <-done:
		d.fail(fatal)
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
func (d *Daemon) awaitEnd(ctx context.Context) (next restart, err error) {
	for {
		select {
		case <-ctx.Done():
			d.log.Info("stopping", "reason", context.Cause(ctx))
			return restart{}, nil
		case err := <-d.fatal:
			return restart{}, d.explainFatal(err)
		case next := <-d.restarts:
			return next, nil
		case <-d.sighup:
			d.reload()
		case reply := <-d.reloadRequests:
			reply <- d.reload()
		}
	}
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
	if d.config().ContinuousBackupTo != "" {
		return d.closeTimeout + backups.StopTimeout
	}
	return d.closeTimeout
}

func (d *Daemon) closeInOrder(ctx context.Context) error {
	signal.Stop(d.sighup)
	if d.ignoresSystemd() {
		defer d.restoreCredentials()
	}
	var errs []error
	if d.role != nil {
		if err := d.role.shutdown(ctx); !errors.Is(err, kv.ErrFailed) { // the store reports that to fail
			errs = append(errs, err)
		}
	}
	if d.listeners != nil {
		d.listeners.Close()
	}
	if d.dir != nil {
		errs = append(errs, d.dir.Close()) // last: it releases the lock
	}
	return errors.Join(errs...)
}

func (d *Daemon) notifyStopping(ctx context.Context, err error) {
	reason := "stopping"
	if err != nil && ctx.Err() == nil {
		reason = diagnosis.OneLine(err)
	}
	d.systemd.Stopping(reason)
}
