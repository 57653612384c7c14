// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/cleatd/cleat/ctl/internal/cmdline"
	"github.com/cleatd/cleat/ctl/internal/connect"
	"github.com/cleatd/cleat/ctl/internal/failure"
	"github.com/cleatd/cleat/ctl/internal/output"
	"github.com/cleatd/cleat/ctl/internal/terminal"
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
		Flags:  []cli.Flag{&cmdline.SecondsFlag{IntFlag: cli.IntFlag{Name: "ttl", Value: 10, Usage: "Release the lock `SECONDS` after its holder has crashed"}}},
		Action: lock,
	}
}

func lock(c *cli.Context) error {
	name, command, ttl := c.Args().First(), c.Args().Tail(), c.Int("ttl")
	if name == "" {
		return cmdline.Errorf("lock needs NAME, optionally followed by COMMAND")
	}
	if ttl < 1 {
		return cmdline.Errorf("--ttl is at least 1 second, not %d", ttl)
	}
	return withLease(c, ttl, func(ctx context.Context, h *heldLease) error {
		mutex := concurrency.NewMutex(h.lease, name)
		if err := mutex.Lock(ctx); err != nil {
			return errors.Join(fmt.Errorf("wait for lock %s: %w", name, connect.Interrupted(ctx, err)), h.release("the place in the queue"))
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
		terminal.Note(h.CLI, "interrupted, releasing %s", key)
		return nil
	case <-h.lease.Done():
		return fmt.Errorf("%s was lost: its lease expired or was revoked", key)
	}
}

// runCommand forwards SIGTERM, so that the lock is held until the command has
// exited. A terminal sends SIGINT to both.
func (h *heldLease) runCommand(ctx context.Context, mutex *concurrency.Mutex, command []string) error {
	terminated, stop := signal.NotifyContext(h.CLI.Context, syscall.SIGTERM)
	defer stop()
	if ctx.Err() != nil {
		return fmt.Errorf("%s was not run: %w", command[0], connect.Interrupted(ctx, nil))
	}
	run := exec.CommandContext(terminated, command[0], command[1:]...)
	run.Cancel = func() error {
		terminal.Note(h.CLI, "terminated, releasing %s when %s has exited", mutex.Key(), command[0])
		return run.Process.Signal(syscall.SIGTERM)
	}
	run.Stdout, run.Stderr = h.CLI.App.Writer, h.CLI.App.ErrWriter
	run.Env = append(os.Environ(), "ETCD_LOCK_KEY="+mutex.Key(), fmt.Sprintf("ETCD_LOCK_REV=%d", mutex.Header().GetRevision()))
	stopWarning := connect.InBackground(h.CLI.Context, func(ctx context.Context) { h.warnWhenLost(ctx, mutex.Key(), command[0]) })
	err := run.Run()
	stopWarning()
	switch {
	case run.ProcessState == nil: // it has not begun
		return err
	case !run.ProcessState.Success():
		return failure.ChildFailed{Command: command[0], State: run.ProcessState}
	case h.lost():
		return fmt.Errorf("%s was lost before %s exited", mutex.Key(), command[0])
	}
	return nil
}

// warnWhenLost prints a warning if the lock is lost before ctx is done.
func (h *heldLease) warnWhenLost(ctx context.Context, key, command string) {
	select {
	case <-h.lease.Done():
		terminal.Note(h.CLI, "%s was lost: another client may acquire the lock while %s still runs", key, command)
	case <-ctx.Done():
	}
}

// heldLease is a lease that is kept alive while lock or elect runs.
type heldLease struct {
	*connect.Session
	lease *concurrency.Session
}

// withLease grants a lease and keeps it alive while act runs. SIGINT and SIGTERM cancel
// act's context, but not the lease, so that act can still release it.
func withLease(c *cli.Context, ttl int, act func(context.Context, *heldLease) error) error {
	return connect.WithConnection(c, output.KeyFormats, connect.Choose, func(_ context.Context, s *connect.Session) error {
		ctx, stop := connect.Interruptible(c)
		defer stop()
		granted, err := s.Grant(ctx, int64(ttl))
		if err != nil {
			return fmt.Errorf("grant a lease: %w", connect.Interrupted(ctx, err))
		}
		lease, err := concurrency.NewSession(s.Client, concurrency.WithTTL(ttl), concurrency.WithLease(granted.ID))
		if err != nil {
			return fmt.Errorf("keep lease %016x alive: %w", uint64(granted.ID), err)
		}
		return act(ctx, &heldLease{Session: s, lease: lease})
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
	return h.Out.Print(getResult((*pb.RangeResponse)(reply)))
}

// electTTL is how long, in seconds, a leader may be gone before others lead.
const electTTL = 60

func electCommand() *cli.Command {
	return &cli.Command{
		Name:      "elect",
		Usage:     "Take part in a leader election, or observe it",
		ArgsUsage: "NAME [PROPOSAL]",
		Description: `With PROPOSAL, waits until it is elected, prints the key, and leads until SIGINT or
SIGTERM. With -l, prints the key and proposal of the current leader and of each new
one.

Examples:
  cleatctl elect primary host1
  cleatctl elect primary -l`,
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "listen", Aliases: []string{"l"}, Usage: "Observe the election without taking part"}},
		Action: elect,
	}
}

func elect(c *cli.Context) error {
	name, listen := c.Args().First(), c.Bool("listen")
	switch {
	case name == "" || c.NArg() > 2:
		return cmdline.Errorf("elect needs NAME, and PROPOSAL or -l")
	case c.NArg() == 1 && !listen:
		return cmdline.Errorf("elect needs a PROPOSAL to take part in the election, or -l to observe it")
	case c.NArg() == 2 && listen:
		return cmdline.Errorf("elect -l takes no PROPOSAL")
	}
	return withLease(c, electTTL, func(ctx context.Context, h *heldLease) error {
		election := concurrency.NewElection(h.lease, name)
		if listen {
			return errors.Join(h.observe(ctx, election), h.release("the lease"))
		}
		return errors.Join(h.campaign(ctx, election, c.Args().Get(1)), h.release("election "+name))
	})
}

func (h *heldLease) observe(ctx context.Context, election *concurrency.Election) error {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	for leader := range election.Observe(watching) {
		if err := h.Out.Print(getResult((*pb.RangeResponse)(leader))); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	return errors.New("the connection was lost: run the command again")
}

func (h *heldLease) campaign(ctx context.Context, election *concurrency.Election, proposal string) error {
	if err := election.Campaign(ctx, proposal); err != nil {
		return fmt.Errorf("wait to be elected: %w", connect.Interrupted(ctx, err))
	}
	return h.hold(ctx, election.Key())
}
