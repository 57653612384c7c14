// SPDX-License-Identifier: Apache-2.0

package command

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os/signal"
	"slices"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/internal/usertext"
)

const (
	forceFlag        = "force-new-cluster"
	ignoreBackupFlag = restore.IgnoreBackupFlag
)

func (b Build) recoverCommand() *cli.Command {
	return &cli.Command{
		Name:      "recover",
		Usage:     "Turn a stopped member into a new cluster after the majority is permanently lost",
		ArgsUsage: " ",
		Description: `A cluster that has permanently lost its majority accepts no writes any more. This
command turns one of the remaining members, which must be stopped, into the only
member of a new cluster with all of its data. Writes that this member had not
received are lost. The new cluster refuses the old members: join them again with
cleatd join, which moves their data aside.

Choose the member with the newest log: the highest term, and within that term the
highest index. Without --force-new-cluster the command shows both and changes
nothing; cleatctl status shows them for running members. If the lost members had an
older version, install it here first to keep a downgrade possible.

The command refuses if a backup of the cluster, or of one that may descend from it, has
changes that this member's log lacks, and prints the command that restores it. A target
that cannot be read only causes a warning. The new cluster keeps the revocations of the
backups that are not encrypted.

While cleatd runs, use cleatctl recover instead.

` + offlineHelp + `

Example:
  sudo systemctl stop cleatd.service 'cleatd*.socket'
  sudo cleatd recover --force-new-cluster`,
		Flags: withSettings(
			&cli.BoolFlag{Name: forceFlag, DisableDefaultText: true, Usage: "Confirm that writes may be lost"},
			&cli.BoolFlag{
				Name:               ignoreBackupFlag,
				DisableDefaultText: true,
				Usage:              "Recover even if a backup has changes that this member lacks",
			},
		),
		OnUsageError: usageError,
		Action:       b.recoverMember,
	}
}

func (b Build) recoverMember(c *cli.Context) error {
	if c.Args().Present() {
		return settings.Refusef("unexpected argument %q", c.Args().First())
	}
	m, err := loadOffline(c)
	if err != nil {
		return err
	}
	o := b.options(m.config, max(m.config.LogLevel, slog.LevelError))
	if !c.Bool(forceFlag) {
		return m.asOwner(func() error {
			return settings.Refusef("recover turns the member in %s into a new cluster, and writes that it has not received are lost; "+
				"%s; if the majority is permanently lost, confirm with --%s", m.config.DataDir, describeLog(o), forceFlag)
		})
	}
	signal.Reset(syscall.SIGTERM, syscall.SIGINT) // an interrupted recovery can be repeated
	var r restore.RecoverResult
	err = m.change(func() (err error) {
		r, err = daemon.Recover(o, restore.RecoverOptions{
			IgnoreNewerBackup: c.Bool(ignoreBackupFlag),
			Warn:              func(text string) { fmt.Fprintln(c.App.ErrWriter, warningPrefix+usertext.Line(text)) },
		})
		if err == nil {
			printRecovered(c.App.Writer, m, r)
		}
		return err
	})
	if err != nil {
		return orOnline(c, err)
	}
	voters := slices.DeleteFunc(r.Removed, func(other state.Member) bool { return other.Learner })
	return m.invite(c.App.Writer, r.Cluster, len(voters))
}

// describeLog returns what an operator compares between stopped members.
func describeLog(o daemon.Options) string {
	end, err := daemon.ReadLogEnd(o)
	if errors.Is(err, datadir.ErrInUse) {
		return "the member is running, so use cleatctl recover instead, or stop it"
	}
	if err != nil {
		return fmt.Sprintf("its log cannot be read (%v)", err)
	}
	return fmt.Sprintf("its log ends at term %d, index %d: choose the member with the highest term, then the highest index", end.Term, end.Index)
}

func printRecovered(w io.Writer, m offline, r restore.RecoverResult) {
	fmt.Fprintf(w, "Member %016x is now the only member of the new cluster %016x, at revision %d. %s\n", r.Member, r.Cluster, r.Revision, m.nextStep())
	if r.Log.Index > 0 {
		fmt.Fprintf(w, "Its log ended at term %d, index %d.\n", r.Log.Term, r.Log.Index)
	}
	if r.Unconfirmed > 0 {
		fmt.Fprintf(w, "It applied the last %d entries of its log, which may not have been committed.\n", r.Unconfirmed)
	}
	if r.Format < state.Format {
		fmt.Fprintf(w, "When this version starts it, the data format rises from %d to %d, and a downgrade is no longer possible.\n",
			r.Format, state.Format)
	}
	if len(r.Removed) == 0 {
		return
	}
	next := ";\ninvite them again (cleatctl invite), and add --discard to the printed command"
	if m.starts { // offline.invite prints the command
		next = ""
	}
	fmt.Fprintf(w, "Writes that it had not received are lost. These members are no longer part of the cluster%s:\n", next)
	for _, other := range r.Removed {
		fmt.Fprintf(w, "  %016x  %s\n", other.ID, other.Name)
	}
}
