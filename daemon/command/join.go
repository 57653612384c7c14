// SPDX-License-Identifier: Apache-2.0

package command

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/usertext"
)

const noWaitFlag = "no-wait"

func (b Build) joinCommand() *cli.Command {
	return &cli.Command{
		Name:      "join",
		Usage:     "Replace a stopped member by a new member of a cluster",
		ArgsUsage: "HOST[:2380]",
		Description: `Does what cleatctl join does, with the same arguments, while cleatd is stopped. It
also works if the member cannot start, because it is corrupt, outdated, diverged or
removed. cleatctl invite on a running member creates the token; --token-file reads
it from a file, or with - from standard input. While cleatd runs, use cleatctl join.

The command asks before it replaces a member. The old data moves to kept/ once the
cluster has admitted the machine. If the cluster still lists the old member, the
command changes nothing and prints how to remove it.

` + offlineHelp + `

Example:
  sudo systemctl stop cleatd.service 'cleatd*.socket'
  sudo cleatd join --token cleat1.SaZ….4Kc… 10.0.0.1:2380`,
		Flags: withSettings(
			&cli.StringFlag{Name: "token", Usage: "Join with this `TOKEN`; other users of this machine can see it while the command runs"},
			&cli.BoolFlag{Name: discardFlag, DisableDefaultText: true, Usage: "Move the old member's data to kept/ without asking"},
			&cli.BoolFlag{Name: yesFlag, DisableDefaultText: true, Usage: "The same as --" + discardFlag},
			&cli.BoolFlag{Name: noWaitFlag, Hidden: true}, // as in cleatctl; this command never waits
		),
		OnUsageError: usageError,
		Action:       b.join,
	}
}

func (b Build) join(c *cli.Context) error {
	signal.Reset(syscall.SIGTERM, syscall.SIGINT) // an interrupted join can be repeated
	request, err := joinRequest(c)
	if err != nil {
		return settings.Refusef("%v", err)
	}
	m, err := loadOffline(c)
	if err != nil {
		return err
	}
	confirm := confirmation(c)
	err = m.change(func() error {
		r, err := daemon.Join(b.options(m.config, max(m.config.LogLevel, slog.LevelError)), request, confirm)
		if err == nil {
			fmt.Fprintf(c.App.Writer, "Member %016x has joined cluster %016x. %s\ncleatctl status shows when it has caught up.\n", r.MemberId, r.ClusterId, m.nextStep())
		}
		return err
	})
	return orOnline(c, err)
}

func joinRequest(c *cli.Context) (*admin.JoinRequest, error) {
	token, path := c.String("token"), c.String("token-file")
	if c.NArg() != 1 || (token == "") == (path == "") {
		return nil, errors.New("join needs HOST and either --token or --token-file: use the arguments that cleatctl invite prints on a member")
	}
	if path != "" {
		text, err := os.ReadFile(path)
		if path == "-" {
			text, err = io.ReadAll(os.Stdin)
		}
		if err != nil {
			return nil, err
		}
		token = string(usertext.Decode(text))
	}
	address := strings.TrimSuffix(strings.TrimPrefix(usertext.Word(c.Args().First()), "https://"), "/")
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(settings.TrimBrackets(address), "2380")
	}
	return &admin.JoinRequest{Token: usertext.Word(token), Address: address, Advertise: settings.TrimBrackets(c.String("advertise"))}, settings.CheckJoin(address)
}
