// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/shell"
	"github.com/cleatd/cleat/ctl/terminal"
)

func lockCommand() *cli.Command {
	return &cli.Command{
		Name:      "lock",
		Usage:     "Acquire a lock and hold it while a command runs",
		ArgsUsage: "NAME [COMMAND ARG...]",
		Description: `Waits for the lock, then runs COMMAND with ETCD_LOCK_KEY and ETCD_LOCK_REV in its
environment and exits with its exit code. Put -- before COMMAND: until there, flags are
cleatctl's. Without COMMAND, prints the lock's key and holds the lock until it is
interrupted. "cleatctl locks" shows who holds a lock and who waits.

If cleatctl is signaled or loses the lock, it sends SIGTERM to COMMAND and, on Linux, to
its descendants, and waits for them before it releases the lock. In a terminal, SIGINT
and SIGQUIT are left to COMMAND. The lock is lost when its key is deleted, or when the
cluster confirms no renewal for nine tenths of --ttl. SIGKILL then follows within half a
second, and before the lease can have expired. On Linux, the same happens if cleatctl
is killed.

The exit code is 1 if the lock was not acquired, or if its loss has stopped COMMAND.

Examples:
  cleatctl lock backup -- sh -c './backup && ./clean'
  cleatctl lock deploy --ttl 30 --timeout 5m -- ./deploy.sh --verbose`,
		Flags: []cli.Flag{
			&cmdline.SecondsFlag{Name: "ttl", Value: 10, Usage: "Release the lock `SECONDS` after its holder has crashed"},
			&cli.DurationFlag{Name: "timeout", DefaultText: "no limit", Usage: "Fail if the lock is not acquired within `DURATION`; 0: fail at once if it is held"},
			&cli.BoolFlag{Name: "keep-running", Usage: "Let COMMAND keep running if the lock is lost, even beside the next holder's"},
		},
		Action: lock,
	}
}

func lock(c *cli.Context) error {
	name, command := c.Args().First(), c.Args().Tail()
	if name == "" {
		return cmdline.Errorf("lock needs NAME, optionally followed by COMMAND")
	}
	if c.Duration("timeout") < 0 {
		return cmdline.Errorf("--timeout is 0 or more, not %s", c.Duration("timeout"))
	}
	connect.AdviseFolder(c, name+"/")
	return withLease(c, func(ctx context.Context, h *heldLease) error {
		mutex := concurrency.NewMutex(h.lease, name)
		if err := h.acquire(ctx, mutex, name); err != nil {
			return errors.Join(err, h.release("the place in the queue"))
		}
		if len(command) > 0 {
			return errors.Join(h.runCommand(ctx, mutex, command), h.release("lock "+name))
		}
		return errors.Join(h.hold(ctx, mutex.Key()), h.release("lock "+name))
	})
}

func (h *heldLease) acquire(ctx context.Context, mutex *concurrency.Mutex, name string) error {
	take := mutex.Lock
	if h.CLI.IsSet("timeout") && h.CLI.Duration("timeout") == 0 {
		take = mutex.TryLock
	}
	err := h.queue(ctx, take)
	holder := "cleatctl locks " + output.ShellWord(name) + " shows who holds it"
	switch {
	case err == nil:
		return nil
	case errors.Is(err, concurrency.ErrLocked):
		return fmt.Errorf("lock %s is held by another client: %s", name, holder)
	case errors.Is(err, errWaitedTooLong):
		return fmt.Errorf("lock %s was not acquired within %s: %s", name, h.CLI.Duration("timeout"), holder)
	}
	return fmt.Errorf("wait for lock %s: %w", name, err)
}

// runCommand runs the job while the lock is held. When it returns, the lock may be released.
func (h *heldLease) runCommand(ctx context.Context, mutex *concurrency.Mutex, command []string) error {
	key, program, keepRunning := mutex.Key(), command[0], h.CLI.Bool("keep-running")
	revision := fmt.Sprint(mutex.Header().GetRevision())
	lost := make(chan shell.Loss, 1)
	run := shell.Job{
		Args:   command,
		Env:    append(os.Environ(), "ETCD_LOCK_KEY="+key, "ETCD_LOCK_REV="+revision),
		Stdout: h.CLI.App.Writer, Stderr: h.CLI.App.ErrWriter,
		Lost: lost,
		Signaled: func(received os.Signal) {
			terminal.Note(h.CLI, "%s, releasing %s when %s has exited", received, key, program)
		},
		Lingering: func(running []string) {
			terminal.Note(h.CLI, "still running after SIGTERM: %s", strings.Join(running, ", "))
		},
	}
	if !keepRunning {
		run.Deadline, run.Extended = h.renewer.killTime, h.renewer.extended
	}

	var loss error
	stopWatching := connect.InBackground(h.CLI.Context, func(ctx context.Context) {
		loss = h.awaitLoss(ctx, key)
		switch {
		case loss == nil:
		case keepRunning:
			terminal.Note(h.CLI, "%v: another client may acquire the lock while %s still runs", loss, program)
		default:
			lost <- kindOf(loss)
			terminal.Note(h.CLI, "%v: stopping %s", loss, program)
		}
	})
	result, err := run.Run(ctx)
	stopWatching()

	switch {
	case err != nil:
		return err
	case result.Killed && loss == nil: // as after cleatctl was suspended
		return fmt.Errorf("%s was killed because the lease of %s was not renewed in time", program, key)
	case errors.Is(loss, errUnconfirmed) && !keepRunning:
		return fmt.Errorf("%s was stopped because %s was lost: to outlast such an outage, use a longer --ttl", program, key)
	case loss != nil && !keepRunning:
		return fmt.Errorf("%s was stopped because %s was lost", program, key)
	case result.Code != 0:
		return cmdline.ChildFailed{Command: program, State: result}
	case loss != nil:
		return fmt.Errorf("%s was lost before %s exited", key, program)
	}
	return nil
}

func kindOf(loss error) shell.Loss {
	if errors.Is(loss, errUnconfirmed) || errors.Is(loss, errRefused) {
		return shell.Unconfirmed
	}
	return shell.Freed
}
