// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func lockCommand() *cli.Command {
	return &cli.Command{
		Name:      "lock",
		Usage:     "Acquire a lock and hold it while a command runs",
		ArgsUsage: "NAME [COMMAND ARG...]",
		Description: `Waits for the lock, then runs COMMAND with ETCD_LOCK_KEY and ETCD_LOCK_REV in its
environment and exits with its exit code. Put -- before COMMAND if one of its
arguments begins with a hyphen. Without COMMAND, prints the lock's key and holds the
lock until SIGINT or SIGTERM.

Examples:
  cleatctl lock backup -- sh -c './backup && ./clean'
  cleatctl lock deploy --ttl 30`,
		Flags:  []cli.Flag{&secondsFlag{IntFlag: cli.IntFlag{Name: "ttl", Value: 10, Usage: "Release the lock `SECONDS` after its holder has crashed"}}},
		Action: lock,
	}
}

func lock(c *cli.Context) error {
	name, command, ttl := c.Args().First(), c.Args().Tail(), c.Int("ttl")
	if name == "" {
		return usageErrorf("lock needs NAME, optionally followed by COMMAND")
	}
	if ttl < 1 {
		return usageErrorf("--ttl is at least 1 second, not %d", ttl)
	}
	return withLease(c, ttl, func(ctx context.Context, h *heldLease) error {
		mutex := concurrency.NewMutex(h.lease, name)
		if err := mutex.Lock(ctx); err != nil {
			return errors.Join(fmt.Errorf("wait for lock %s: %w", name, interrupted(ctx, err)), h.release("the place in the queue"))
		}
		if len(command) > 0 {
			return errors.Join(h.runCommand(ctx, mutex, command), h.release("lock "+name))
		}
		return errors.Join(h.hold(ctx, mutex.Key()), h.release("lock "+name))
	})
}

func (h *heldLease) hold(ctx context.Context, key string) error {
	if err := h.printKey(ctx, key); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		note(h.c, "interrupted, releasing %s", key)
		return nil
	case <-h.lease.Done():
		return fmt.Errorf("%s was lost: its lease expired or was revoked", key)
	}
}

// runCommand forwards SIGTERM, so that the lock is held until the command has
// exited. A terminal sends SIGINT to both.
func (h *heldLease) runCommand(ctx context.Context, mutex *concurrency.Mutex, command []string) error {
	terminated, stop := signal.NotifyContext(h.c.Context, syscall.SIGTERM)
	defer stop()
	if ctx.Err() != nil {
		return fmt.Errorf("%s was not run: %w", command[0], interrupted(ctx, nil))
	}
	run := exec.CommandContext(terminated, command[0], command[1:]...)
	run.Cancel = func() error {
		note(h.c, "terminated, releasing %s when %s has exited", mutex.Key(), command[0])
		return run.Process.Signal(syscall.SIGTERM)
	}
	run.Stdout, run.Stderr = h.c.App.Writer, h.c.App.ErrWriter
	run.Env = append(os.Environ(), "ETCD_LOCK_KEY="+mutex.Key(), fmt.Sprintf("ETCD_LOCK_REV=%d", mutex.Header().GetRevision()))
	stopWarning := h.warnWhenLost(mutex.Key(), command[0])
	err := run.Run()
	lost := stopWarning()
	switch {
	case run.ProcessState == nil: // it has not begun
		return err
	case !run.ProcessState.Success():
		return commandFailed{command: command[0], state: run.ProcessState}
	case lost:
		return fmt.Errorf("%s was lost before %s exited", mutex.Key(), command[0])
	}
	return nil
}

// warnWhenLost prints a warning as soon as the lock is lost. The returned function
// stops the check and reports whether it was lost.
func (h *heldLease) warnWhenLost(key, command string) func() (lost bool) {
	ended := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		select {
		case <-h.lease.Done():
			note(h.c, "%s was lost: another client may acquire the lock while %s still runs", key, command)
		case <-ended:
		}
	})
	return func() bool {
		close(ended)
		watching.Wait()
		return h.lost()
	}
}

// commandFailed makes the program exit with the exit code of the command that it
// ran.
type commandFailed struct {
	command string
	state   *os.ProcessState
}

func (e commandFailed) Error() string { return fmt.Sprintf("%s: %s", e.command, e.state) }

// code is 255 for a command that was killed by a signal, as in etcdctl.
func (e commandFailed) code() int { return e.state.ExitCode() & 0xff }

// heldLease is a lease that is kept alive while lock or elect runs.
type heldLease struct {
	*session
	lease *concurrency.Session
}

// withLease grants the lease. ctx is canceled by SIGINT or SIGTERM; the lease outlives
// it, so that it can be released.
func withLease(c *cli.Context, ttl int, act func(context.Context, *heldLease) error) error {
	return withConnection(c, keyFormats, chooseDialer, func(_ context.Context, s *session) error {
		ctx, stop := interruptible(c)
		defer stop()
		granted, err := s.Grant(ctx, int64(ttl))
		if err != nil {
			return fmt.Errorf("grant a lease: %w", interrupted(ctx, err))
		}
		lease, err := concurrency.NewSession(s.Client, concurrency.WithTTL(ttl), concurrency.WithLease(granted.ID))
		if err != nil {
			return fmt.Errorf("keep lease %016x alive: %w", uint64(granted.ID), err)
		}
		return act(ctx, &heldLease{session: s, lease: lease})
	})
}

// release revokes the lease and thereby deletes its key.
func (h *heldLease) release(name string) error {
	if err := h.lease.Close(); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return fmt.Errorf("release %s, which otherwise expires with lease %016x: %w", name, uint64(h.lease.Lease()), err)
	}
	return nil
}

// lost reports whether the lease has expired, or may have because no member
// confirmed it in time.
func (h *heldLease) lost() bool {
	select {
	case <-h.lease.Done():
		return true
	default:
		return false
	}
}

func (h *heldLease) printKey(ctx context.Context, key string) error {
	reply, err := h.Get(ctx, key)
	if err != nil {
		return err
	}
	if len(reply.Kvs) == 0 {
		return errors.New("the lock key " + key + " was deleted immediately")
	}
	return h.out.print(getAnswer((*pb.RangeResponse)(reply)))
}
