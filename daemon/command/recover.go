// SPDX-License-Identifier: Apache-2.0

package command

import (
	"fmt"
	"io"
	"log/slog"
	"os/signal"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon"
)

const forceFlag = "force-new-cluster"

func (b Build) recoverCommand() *cli.Command {
	return &cli.Command{
		Name:      "recover",
		Usage:     "turn a stopped member into a new cluster after the majority is permanently lost",
		ArgsUsage: " ",
		Description: `A cluster that has permanently lost its majority accepts no writes any more. This
command turns one of the remaining members, which must be stopped, into the only
member of a new cluster with all of its data. Writes that this member had not
received are lost. The new cluster refuses the old members: invite them again, and
add --discard to the printed command, which moves their data aside. If cleatd does
not start on one of them, empty its data directory first, except kept/.

Choose the member with the newest log: the highest term, and within that term the
highest index. Without --force-new-cluster the command shows both and changes
nothing; cleatctl status shows them for running members.

Run the command as the user of cleatd, with the member's settings. Stop the socket
units too, or a client starts the member again. If you use cleatd-net.socket, start it
again before the service.

Example:
  systemctl stop cleatd.service 'cleatd*.socket'
  runuser -u cleat -- cleatd recover --force-new-cluster --config /etc/cleat/cleatd.toml
  systemctl start cleatd.socket cleatd.service`,
		Flags:        append(flags(), &cli.BoolFlag{Name: forceFlag, Usage: "confirm that writes may be lost"}),
		OnUsageError: usageError,
		Action:       b.recoverMember,
	}
}

func (b Build) recoverMember(c *cli.Context) error {
	if c.Args().Present() {
		return fmt.Errorf("%w: unexpected argument %q", daemon.ErrConfig, c.Args().First())
	}
	config, err := load(c)
	if err != nil {
		return err
	}
	o := b.options(config, max(config.LogLevel, slog.LevelError))
	if !c.Bool(forceFlag) {
		return fmt.Errorf("%w: recover turns the member in %s into a new cluster, and writes that it has not received are lost; "+
			"%s; if the majority is permanently lost, confirm with --%s", daemon.ErrConfig, config.DataDir, describeLog(o), forceFlag)
	}
	signal.Reset(syscall.SIGTERM, syscall.SIGINT) // an interrupted recovery can be repeated
	r, err := daemon.Recover(o)
	if err != nil {
		return err
	}
	printRecovered(c.App.Writer, r)
	return nil
}

// describeLog returns what an operator compares between stopped members.
func describeLog(o daemon.Options) string {
	end, err := daemon.ReadLogEnd(o)
	if err != nil {
		return fmt.Sprintf("its log cannot be read (%v)", err)
	}
	return fmt.Sprintf("its log ends at term %d, index %d: choose the member with the highest term, then the highest index", end.Term, end.Index)
}

func printRecovered(w io.Writer, r daemon.RecoverResult) {
	fmt.Fprintf(w, "Member %016x is now the only member of the new cluster %016x, at revision %d. Start it.\n", r.Member, r.Cluster, r.Revision)
	if r.Log.Index > 0 {
		fmt.Fprintf(w, "Its log ended at term %d, index %d.\n", r.Log.Term, r.Log.Index)
	}
	if r.Unconfirmed > 0 {
		fmt.Fprintf(w, "It applied the last %d entries of its log, which may not have been committed.\n", r.Unconfirmed)
	}
	if len(r.Removed) == 0 {
		return
	}
	fmt.Fprintln(w, "Writes that it had not received are lost. These members are no longer part of the cluster;\ninvite them again (cleatctl invite), and add --discard to the printed command:")
	for _, m := range r.Removed {
		fmt.Fprintf(w, "  %016x  %s\n", m.ID, m.Name)
	}
}
