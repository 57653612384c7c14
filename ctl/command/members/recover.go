// SPDX-License-Identifier: Apache-2.0

package members

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
)

func recoverCommand() *cli.Command {
	return &cli.Command{
		Name:  "recover",
		Usage: "Start a new cluster from this member when the quorum is lost for good",
		Description: `Use this only if most members are lost for good. The member must be running; the
command uses its Unix socket. It first tries for some seconds to commit an entry, and
refuses if that succeeds. Otherwise the member becomes the only member of a new cluster
and keeps all of its data.

If several members are left, choose the one with the newest log, which "cleatctl status"
shows: the highest term, then the highest index. The command refuses if it reaches a
member with a newer log, even a corrupt one, unless that is the other of two voters. It
refuses a corrupt member if an intact one has the same log, and a member that has joined
and has not got the cluster's data yet. It also refuses if it knows that another member
was recovered already, or finds the CA locked. Writes that only the other members have
stored are lost. If the lost members had an older version, install it here first to keep
a downgrade possible.

It refuses if a backup of the cluster, or of one that may descend from it, has changes that
this member's log lacks, and prints the command that restores it. A target that cannot be
read only causes a warning. The new cluster keeps the revocations of the backups that are
not encrypted.

Members of the old cluster must join again with "cleatctl join --discard". If cleatd
does not run, use "cleatd recover" instead.

Example:
  cleatctl recover --force-new-cluster`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "force-new-cluster", Usage: "Start the new cluster, and lose the writes that this member has not received; --yes cannot replace it"},
			&cli.BoolFlag{
				Name:  "ignore-newer-backup",
				Usage: "Recover even if a backup has changes that this member lacks; --yes cannot replace it",
			},
		},
		Action: recoverMember,
	}
}

func recoverMember(c *cli.Context) error {
	if c.Args().Present() {
		return cmdline.Errorf("recover takes no argument, not %q", c.Args().First())
	}
	if !c.Bool("force-new-cluster") {
		return cmdline.Errorf("recover starts a new cluster from this member, and writes that it has not received are lost: if most members are lost for good, add --force-new-cluster")
	}
	// The member takes at most half of the time to read the backups.
	return withRunningMember(c, connect.TimeoutAtLeast(c, 2*time.Minute), forceNewCluster)
}

func forceNewCluster(ctx context.Context, s *connect.Session) error {
	calls := s.Admin()
	before, err := calls.Status(ctx, &admin.StatusRequest{Members: true})
	if err != nil {
		return fmt.Errorf("recover: %s; %s", cmdline.MemberMessage(err), offlineAdvice(s.CLI))
	}
	if why, down := doctor.Outage(before); down && (before.GetSuperseded() != "" || doctor.Recovered(before) != nil) {
		return fmt.Errorf("a second recovery would split the cluster: %s. If the recovered cluster is lost too, stop cleatd and use cleatd recover", why)
	}
	warnIfRecoveryRaisesFormat(s.CLI, before)
	response, err := calls.Recover(ctx, &admin.RecoverRequest{
		ForceNewCluster:   true,
		IgnoreNewerBackup: s.CLI.Bool("ignore-newer-backup"),
	})
	if err != nil {
		return fmt.Errorf("recover: %s", cmdline.MemberMessage(err))
	}
	for _, warning := range response.GetWarnings() { // before the wait, which may fail
		terminal.Note(s.CLI, "warning: %s", warning)
	}
	ctx, cancel := context.WithTimeout(ctx, connect.TimeoutAtLeast(s.CLI, 30*time.Second))
	defer cancel()
	now, err := waitNewCluster(ctx, calls, before.GetClusterId())
	if err != nil {
		return fmt.Errorf("recover: the member accepted the request but does not respond yet: %s; see its log", cmdline.MemberMessage(err))
	}
	return s.Out.Print(output.Result{JSON: output.ProtoJSON(response), Simple: func(p *output.Printer) {
		p.Linef("Member %x started new cluster %x at revision %d", now.GetMemberId(), now.GetClusterId(), now.GetDatabase().GetRevision())
		if response.GetLastIndex() > 0 {
			p.Linef("Its log ended at term %d, index %d", response.GetLastTerm(), response.GetLastIndex())
		}
		if n := response.GetUnconfirmed(); n > 0 {
			p.Linef("The last %d log entries were applied without confirmation by a quorum", n)
		}
		for _, m := range response.GetRemoved() {
			p.Linef("Member %s was removed; writes that only removed members have stored are lost", idAndName(m.GetId(), m.GetName()))
		}
		if before.GetCorrupt() {
			p.Linef("Warning: this member has a corrupt file, so other members may be unable to get its data; " +
				"stop it, save its data with cleatd salvage, and restore that file")
		}
		for _, m := range before.GetMembers() {
			if m.IsCorrupt() && m.GetId() != before.GetMemberId() { // its log may be unreadable, so that it could not be compared
				p.Linef("Member %s is corrupt; if writes are missing, stop it and run cleatd salvage there", idAndName(m.GetId(), m.GetName()))
			}
		}
	}})
}

// idAndName omits the name of a member that only the log knows.
func idAndName(id uint64, name string) string {
	if name == "" {
		return fmt.Sprintf("%x", id)
	}
	return fmt.Sprintf("%x (%s)", id, name)
}

// waitNewCluster waits until the member serves another cluster than before.
func waitNewCluster(ctx context.Context, calls admin.AdminClient, before uint64) (*admin.StatusResponse, error) {
	for {
		s, err := calls.Status(ctx, &admin.StatusRequest{})
		if err == nil && s.GetClusterId() != before && s.GetRaft().GetLeader() != 0 {
			return s, nil
		}
		if backoff.Sleep(ctx, 20*time.Millisecond) != nil {
			return nil, cmp.Or(err, ctx.Err())
		}
	}
}

func keptCommand() *cli.Command {
	return &cli.Command{
		Name:        "kept",
		Usage:       "Manage the data that this machine keeps of former members",
		Description: `"cleatctl status" lists the kept data with its names.`,
		Subcommands: []*cli.Command{{
			Name:      "delete",
			Usage:     "Delete the data of a former member for good",
			ArgsUsage: "NAME",
			Description: `When a machine with data joins a cluster or becomes an agent, the data is moved to the
folder kept in its data directory, because it may be the last copy. "cleatctl status"
shows the names. The command uses the Unix socket.

Example:
  cleatctl kept delete 20261226T101500Z`,
			Action: deleteKept,
		}},
	}
}

func deleteKept(c *cli.Context) error {
	if c.NArg() != 1 {
		return cmdline.Errorf("kept delete takes one name, as cleatctl status shows it")
	}
	name := c.Args().First()
	return connect.WithSocket(c, output.AdminFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().DeleteKept(ctx, &admin.DeleteKeptRequest{Name: name})
		if err != nil {
			return fmt.Errorf("delete the kept data: %w", err)
		}
		return s.Out.Print(output.Result{JSON: output.ProtoJSON(response), Simple: output.OneLine("Kept data %s deleted", name)})
	})
}
