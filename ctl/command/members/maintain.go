// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
)

func maintainCommand() *cli.Command {
	return &cli.Command{
		Name:      "maintain",
		Usage:     "Run a reboot or other maintenance when the cluster can spare this member",
		ArgsUsage: "-- COMMAND [ARG...]",
		Description: `Waits until no other member has the turn and the other voters are a quorum, at most for
--command-timeout if that is given. It then takes the turn, hands over the leadership,
and runs COMMAND, whose exit code it returns. If the cluster is meant to have fewer than
three voters, it waits only for the turn. On an agent, and on a machine that has no
cluster and does not join one by itself, it runs COMMAND at once.

The turn ends when COMMAND has exited and the member has restarted and caught up, when
COMMAND fails, or when the member is removed. If COMMAND succeeds without a restart, it
ends after ten minutes with no shutdown pending. cleatctl status shows who has it.

--release ends a member's turn at once. Use it only if that member is not about to stop.

Examples:
  cleatctl maintain -- systemctl reboot
  cleatctl maintain --release db2`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "release", Usage: "End the turn of `MEMBER`, and run no command"},
		},
		Action: maintain,
	}
}

func maintain(c *cli.Context) error {
	switch {
	case c.IsSet("release") && (c.NArg() > 0 || c.String("release") == ""):
		return cmdline.Errorf("--release takes the name or ID of one member, and no command")
	case c.IsSet("release"):
		return connect.WithMember(c, connect.TimeoutAtLeast(c, turnCallTimeout), releaseTurn)
	case c.NArg() < 2 || c.Args().First() != cmdline.Separator: // or cleatctl would take the command's flags
		return cmdline.Errorf("maintain needs -- and a command, as in cleatctl maintain -- systemctl reboot")
	}
	if _, err := exec.LookPath(c.Args().Get(1)); err != nil { // before a long wait
		return fmt.Errorf("find the command: %w", err)
	}
	_, d, err := connect.Prepare(c, output.AdminFormats, connect.ChooseSocket)
	if err != nil {
		return err
	}
	m := &maintenance{cli: c, dialer: d, signals: catchSignals()}
	defer m.close()
	return m.run()
}

func releaseTurn(ctx context.Context, s *connect.Session) error {
	name := s.CLI.String("release")
	id, err := s.MemberID(ctx, name)
	if err != nil {
		return err
	}
	client := admin.NewMaintenanceClient(s.ActiveConnection())
	r, err := client.ReleaseTurn(ctx, &admin.ReleaseTurnRequest{Member: id})
	if err != nil {
		return fmt.Errorf("release the turn: %w", err)
	}
	text := name + " does not have the turn"
	if r.GetReleased() {
		text = "Released the turn of " + name
	}
	return s.Out.Print(output.Result{JSON: output.ProtoJSON(r), Simple: func(p *output.Printer) { p.Linef("%s", text) }})
}

const (
	turnCheckInterval = time.Second

	// turnCallTimeout is longer than the member's own limits on all steps of a call.
	turnCallTimeout = 45 * time.Second
)

// maintenance is one run of the command. Package daemon/membership has the protocol.
type maintenance struct {
	cli     *cli.Context
	dialer  connect.Dialer
	signals *signals

	intendedVoters int64 // as the member has last reported it

	id   uint64   // of the TakeTurn that must be followed by a report; 0: there is none
	lock *os.File // nil: not locked
}

func (m *maintenance) run() error {
	err := m.connected(m.awaitTurn)
	if err == nil {
		connect.ForgetCluster(m.cli) // an outage is no explanation for what follows
		err = m.signals.run(m.command())
	}
	if m.id != 0 {
		m.report(err != nil)
	}
	return err
}

func (m *maintenance) close() {
	m.unlock()
	m.signals.release()
}

// connected calls do with a connection of its own. One that stayed open during the command would
// reconnect, and systemd would start a cleatd that the command has stopped.
func (m *maintenance) connected(do func(admin.AdminClient, admin.MaintenanceClient) error) error {
	client, err := m.dialer.Connect(m.cli)
	if err != nil {
		return err
	}
	defer client.Close()
	return do(admin.NewAdminClient(client.ActiveConnection()), admin.NewMaintenanceClient(client.ActiveConnection()))
}

// awaitTurn returns nil when the command may start.
func (m *maintenance) awaitTurn(member admin.AdminClient, turns admin.MaintenanceClient) error {
	ctx, stop := m.signals.notify(m.cli.Context)
	defer stop()
	ctx, cancel := connect.WithOptionalTimeout(ctx, m.cli)
	defer cancel()
	var said string
	for {
		obstacle, err := m.attempt(ctx, member, turns)
		if err == nil && obstacle == "" {
			return nil
		}
		if err != nil && ctx.Err() == nil {
			return err
		}
		if err == nil && ctx.Err() == nil && obstacle != said {
			said = obstacle
			terminal.Note(m.cli, "waiting: %s", obstacle)
		}
		if backoff.Sleep(ctx, turnCheckInterval) != nil {
			return gaveUp(ctx, said)
		}
	}
}

func gaveUp(ctx context.Context, obstacle string) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errInterrupted
	}
	if obstacle == "" {
		obstacle = "the member has not responded"
	}
	return cmdline.Explained(fmt.Errorf("the command has not run, because --command-timeout has passed: %s", obstacle))
}

// attempt asks for the turn once. It returns "" if the command may start.
func (m *maintenance) attempt(
	ctx context.Context, member admin.AdminClient, turns admin.MaintenanceClient,
) (obstacle string, err error) {
	ctx, cancel := context.WithTimeout(ctx, turnCallTimeout)
	defer cancel()
	own, err := member.Status(ctx, new(admin.StatusRequest))
	switch {
	case err != nil:
		return obstacleIn(err)
	case own.GetAgent() != nil:
		terminal.Note(m.cli, "this machine is an agent, so the command needs no turn")
		return "", nil
	case own.GetJoinsByItself(): // it could become a voter while the command runs
		return "this machine may become a member at any moment; cleatctl status says what it waits for", nil
	case own.GetClusterId() == 0:
		terminal.Note(m.cli, "this machine serves no cluster, so the command needs no turn")
		return "", nil
	}
	check, err := turns.CheckTurn(ctx, &admin.CheckTurnRequest{IntendedVoters: m.intendedVoters})
	if err != nil {
		return obstacleIn(err)
	}
	m.intendedVoters = check.GetIntendedVoters()
	switch {
	case check.GetNeedless():
		terminal.Note(m.cli, "this member takes no part in a cluster, so the command needs no turn")
		return "", nil
	case check.GetObstacle() != "":
		return check.GetObstacle(), nil
	case !m.tryLock(check.GetLockFile()):
		return "another cleatctl maintain runs on this machine", nil
	}
	return m.take(ctx, turns)
}

// take is not interrupted, so that this process learns whether its member has the turn.
func (m *maintenance) take(ctx context.Context, turns admin.MaintenanceClient) (obstacle string, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), turnCallTimeout)
	defer cancel()
	m.id = rand.Uint64() | 1
	taken, err := turns.TakeTurn(ctx, &admin.TakeTurnRequest{Id: m.id, IntendedVoters: m.intendedVoters})
	if err != nil {
		return "", fmt.Errorf("take the turn: %w", err)
	}
	if taken.GetObstacle() != "" {
		m.id = 0
		m.unlock()
		return taken.GetObstacle(), nil
	}
	terminal.Note(m.cli, "this member has the turn")
	return "", nil
}

// obstacleIn tells a failed call that is worth repeating from one that is not. A member that does
// not respond is no reason to start: it may be restarting, and then count for the turn of another.
func obstacleIn(cause error) (obstacle string, err error) {
	switch cmdline.ErrorCode(cause) {
	case codes.Unavailable, codes.DeadlineExceeded:
		return "this machine's member does not serve; cleatctl status says why", nil
	case codes.Unimplemented:
		return "", cmdline.Explained(errors.New("the running cleatd is too old for turns: upgrade and restart it"))
	}
	return "", fmt.Errorf("ask for the turn: %w", cause)
}

// tryLock locks the file with that name beside the socket. It returns false if another process has
// the lock. Without the file the command still runs, in a turn that ends at the first restart.
func (m *maintenance) tryLock(name string) bool {
	socket, err := filepath.EvalSymlinks(m.dialer.Socket)
	if name == "" {
		err = errors.New("the member has no lock file, and its log says why")
	}
	if err == nil { // the directory belongs to the member's user, and this process is root's
		path := filepath.Join(filepath.Dir(socket), filepath.Base(name))
		m.lock, err = os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	}
	if err == nil {
		err = syscall.Flock(int(m.lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	}
	if err == nil {
		return true
	}
	m.unlock()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return false
	}
	terminal.Note(m.cli, "a restart of cleatd will end the turn, even while the command runs: %v", err)
	return true
}

func (m *maintenance) unlock() {
	if m.lock != nil {
		_ = m.lock.Close() // nothing was written
		m.lock = nil
	}
}

func (m *maintenance) command() *exec.Cmd {
	cmd := exec.Command(m.cli.Args().Get(1), m.cli.Args().Slice()[2:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = m.cli.App.Reader, m.cli.App.Writer, m.cli.App.ErrWriter
	return cmd
}

// report tells the member that the command is over. A member that is down needs no report, so a
// failure does not change the exit code.
func (m *maintenance) report(failed bool) {
	shuttingDown := m.signals.terminated || systemdShutsDown(m.cli.Context)
	request := &admin.FinishCommandRequest{Id: m.id, Failed: failed, ShuttingDown: shuttingDown}
	var response *admin.FinishCommandResponse
	err := m.connected(func(_ admin.AdminClient, turns admin.MaintenanceClient) (err error) {
		ctx, cancel := context.WithTimeout(m.cli.Context, turnCallTimeout)
		defer cancel()
		response, err = turns.FinishCommand(ctx, request)
		return err
	})
	switch {
	case err != nil:
		terminal.Note(m.cli, "the member does not respond: it keeps the turn until it has restarted and caught up")
	case response.GetRemains() != "":
		terminal.Note(m.cli, "this member keeps the turn: %s", response.GetRemains())
	default:
		terminal.Note(m.cli, "the turn has ended")
	}
}
