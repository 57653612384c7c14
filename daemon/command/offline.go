// SPDX-License-Identifier: Apache-2.0

package command

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"
	"golang.org/x/term"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
)

const (
	discardFlag = "discard"
	yesFlag     = "yes" // not an alias, because the library refuses two names of one flag
)

// discards reports whether the user has agreed to move the old member's data aside.
func discards(c *cli.Context) bool { return c.Bool(discardFlag) || c.Bool(yesFlag) }

// offlineHelp describes what loadOffline and offline.change do.
const offlineHelp = `Without --config and --data-dir, the command reads /etc/cleat/cleatd.toml if it
exists. Under sudo it then writes as the owner of the data directory, and starts
cleatd.service afterwards. Otherwise run it as the user of cleatd, with the member's
settings, and start the member yourself.`

// offline is the stopped member that a command changes.
type offline struct {
	config settings.Config
	sudo   bool // root runs the command for the packaged member
	starts bool // and systemd runs that member

	forPerson bool // standard output is a terminal; scripts rely on the released words
}

// loadOffline reads the packaged settings, unless the caller has chosen a member or is
// cleatctl snapshot restore, which promises to read none. Even then root leaves no files of its own to the service.
func loadOffline(c *cli.Context) (m offline, err error) {
	m.forPerson = term.IsTerminal(int(os.Stdout.Fd()))
	path := systemd.ConfigFile()
	if c.IsSet(outputFlag) && !isReadable(path) { // it needs at most the settings of a bucket
		path = ""
	}
	if path == "" || c.String("config") != "" || c.IsSet("data-dir") || os.Getenv("CLEATD_DATA_DIR") != "" || c.IsSet(progressFlag) && !c.IsSet(outputFlag) {
		m.config, err = load(c)
		m.sudo = os.Geteuid() == 0 && path != "" && filepath.Clean(m.config.DataDir) == systemd.StateDir
		return m, err
	}
	m.sudo = os.Geteuid() == 0
	m.starts = m.sudo && systemd.HasSystemd()
	m.config, err = settings.Load(path, os.Environ(), givenFlags(c))
	if err == nil && !c.IsSet(outputFlag) && errors.Is(unix.Access(m.config.DataDir, unix.W_OK), unix.EACCES) {
		err = settings.Refusef("this user may not write to %s; run the command with sudo", m.config.DataDir)
	}
	return m, err
}

// isReadable reports whether this user may read a settings file and its drop-ins.
func isReadable(path string) bool {
	files, err := settings.Files(path)
	for _, file := range files {
		err = errors.Join(err, unix.Access(file, unix.R_OK))
	}
	return err == nil
}

func (m offline) asOwner(act func() error) error {
	if !m.sudo {
		return act()
	}
	return systemd.AsOwner(m.config.DataDir, act)
}

// change runs act, which changes the data directory, and starts the member if m.starts.
func (m offline) change(act func() error) error {
	if !m.starts {
		return m.asOwner(act)
	}
	if err := systemd.LoadCredentials(); err != nil {
		return err
	}
	return systemd.WhileStopped(func() error { return m.asOwner(act) })
}

// orOnline names the command of cleatctl that does the same, if err says that the member runs.
func orOnline(c *cli.Context, err error) error {
	if errors.Is(err, datadir.ErrInUse) || errors.Is(err, systemd.ErrRunning) {
		return fmt.Errorf("%w; while the member runs, use %s instead", err, "cleatctl "+c.Command.Name)
	}
	return err
}

// nextStep ends the sentence about the new member.
func (m offline) nextStep() string {
	if m.starts {
		return "Starting cleatd.service."
	}
	return "Start it."
}

// invite prints the commands with which the other machines join the cluster that change
// has started.
func (m offline) invite(w io.Writer, cluster uint64, machines int) error {
	if !m.starts {
		return nil
	}
	conn, err := grpc.NewClient("unix://"+m.config.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	member := admin.NewAdminClient(conn)
	s, err := member.Status(ctx, new(admin.StatusRequest))
	if err == nil && s.ClusterId != cluster {
		return fmt.Errorf("cleatd.service runs cluster %016x instead of the one in %s; systemctl cat cleatd shows its settings", s.ClusterId, m.config.DataDir)
	}
	if machines < 1 {
		fmt.Fprintln(w, "The member runs. To add machines, run cleatctl invite.")
		return nil
	}
	if m.forPerson && err == nil && s.GetDoors().GetPeer() == "" { // as it should be in a drill
		fmt.Fprintln(w, "The member runs. To add machines, set advertise, restart the member, and run cleatctl invite.")
		return nil
	}
	made, err := member.Invite(ctx, &admin.InviteRequest{Uses: int32(machines), TtlSeconds: int64(time.Hour / time.Second)})
	if err != nil { // the new cluster works, so a script must not repeat the command
		fmt.Fprintf(w, "The member runs, but cannot invite the other machines: %s. Then run cleatctl invite.\n", status.Convert(err).Message())
		return nil
	}
	fmt.Fprintf(w, "The member runs. Within an hour, run this on each other machine (%d); the token is secret:\n  %s\n  sudo cleatd join --token %s '%s'\n",
		machines, systemd.StopCommand, made.Token, made.Address)
	return nil
}

// confirmation returns what asks before old data is moved aside, or nil if nobody can be
// asked. It reads the terminal, because standard input may be a snapshot or a token.
func confirmation(c *cli.Context) func(question string) bool {
	if discards(c) {
		return func(string) bool { return true }
	}
	if !term.IsTerminal(int(os.Stderr.Fd())) {
		return nil
	}
	terminal, err := os.Open("/dev/tty") // until the process exits
	if err != nil {
		return nil
	}
	return func(question string) bool {
		fmt.Fprintf(os.Stderr, "%s Continue? [y/N] ", question)
		line, _ := bufio.NewReader(terminal).ReadString('\n') // an error is a no
		line = strings.ToLower(strings.TrimSpace(line))
		return line == "y" || line == "yes"
	}
}
