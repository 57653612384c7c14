// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/internal/cmdline"
	"github.com/cleatd/cleat/ctl/internal/connect"
	"github.com/cleatd/cleat/ctl/internal/output"
	"github.com/cleatd/cleat/ctl/internal/terminal"
)

func backupCommand() *cli.Command {
	return &cli.Command{
		Name:  "backup",
		Usage: "Show, make and verify the backups of this member",
		Description: `A member with the setting backup-to makes backups by itself. "cleatctl snapshot save"
saves one to a file of your choice.

Example:
  cleatctl backup list`,
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "List the backups in the directory or bucket of this member",
				Description: `The simple format lists the file, its time, revision and size, the highest revision last.

Example:
  cleatctl backup list -w table`,
				Action: connect.Action(output.ListFormats, connect.ChooseSocket, backupList),
			},
			{
				Name: "now", Usage: "Make a backup now",
				Description: `Waits until the backup was read back and verified. It has "manual" in its name,
and stays until you delete its file. It deletes no other backup, and the settings
backup-every and backup-keep do not count it.

Example:
  cleatctl backup now`,
				Action: cmdline.WithoutArguments(backupNow),
			},
			{
				Name: "verify", Usage: "Read a backup and check all that a restore would check", ArgsUsage: "[FILE]",
				Description: `FILE is a name from "cleatctl backup list"; without it, the newest backup is verified.

Example:
  cleatctl backup verify`,
				Action: backupVerify,
			},
		},
	}
}

// savedBackup is a backup in JSON.
type savedBackup struct {
	File     string    `json:"file"`
	Time     time.Time `json:"time"`
	Revision int64     `json:"revision"`
	Size     int64     `json:"size"`
}

func newSavedBackup(b *admin.SavedBackup) savedBackup {
	return savedBackup{b.GetName(), b.GetTime().AsTime(), b.GetRevision(), b.GetBytes()}
}

func (b savedBackup) cells() []string {
	return []string{b.File, b.Time.Format(time.RFC3339), fmt.Sprint(b.Revision), terminal.FormatBytes(b.Size)}
}

// backupFolder is the result of backup list in JSON.
type backupFolder struct {
	Folder  string        `json:"folder"`
	Every   string        `json:"every"`
	Keep    string        `json:"keep"`
	Backups []savedBackup `json:"backups"`
}

func backupList(ctx context.Context, s *connect.Session) error {
	reply, err := admin.NewBackupClient(s.ActiveConnection()).List(ctx, &admin.ListBackupsRequest{})
	if err != nil {
		return err
	}
	folder := backupFolder{reply.GetFolder(), reply.GetEvery().AsDuration().String(), reply.GetKeep(), output.Map(reply.GetBackups(), newSavedBackup)}
	return s.Out.Print(output.Result{
		JSON: folder,
		Simple: func(p *output.Printer) {
			for _, each := range folder.Backups {
				cells := each.cells()
				p.Linef("%s, %s, revision %s, %s", cells[0], cells[1], cells[2], cells[3])
			}
		},
		Table: output.TableOf(folder.Backups, savedBackup.cells, "file", "time", "revision", "size"),
	})
}

func backupNow(c *cli.Context) error {
	return followBackup(c, "saving", "Saved", func(ctx context.Context, b admin.BackupClient) (grpc.ServerStreamingClient[admin.BackupProgress], error) {
		return b.Save(ctx, &admin.SaveBackupRequest{})
	})
}

func backupVerify(c *cli.Context) error {
	if c.NArg() > 1 {
		return cmdline.Errorf("backup verify takes one FILE, or none for the newest")
	}
	return followBackup(c, "verifying", "Good", func(ctx context.Context, b admin.BackupClient) (grpc.ServerStreamingClient[admin.BackupProgress], error) {
		return b.Verify(ctx, &admin.VerifyBackupRequest{Name: c.Args().First()})
	})
}

// followBackup starts a backup or its verification, and shows the progress until the member
// has finished. There is no timeout.
func followBackup(c *cli.Context, what, done string, begin func(context.Context, admin.BackupClient) (grpc.ServerStreamingClient[admin.BackupProgress], error)) error {
	return connect.WithConnection(c, output.AdminFormats, connect.ChooseSocket, func(_ context.Context, s *connect.Session) error {
		ctx, stop := connect.Interruptible(c)
		defer stop()
		steps, err := begin(ctx, admin.NewBackupClient(s.ActiveConnection()))
		if err != nil {
			return err
		}
		result, err := receiveBackup(s, steps, what)
		if err != nil {
			return connect.Interrupted(ctx, err)
		}
		saved := newSavedBackup(result)
		return s.Out.PrintOutcome(saved, "%s: %s, revision %d, %s", done, saved.File, saved.Revision, terminal.FormatBytes(saved.Size))
	})
}

func receiveBackup(s *connect.Session, steps grpc.ServerStreamingClient[admin.BackupProgress], what string) (*admin.SavedBackup, error) {
	bar := terminal.StartProgress(s.CLI, what, terminal.FormatBytes)
	defer bar.Close()
	for {
		step, err := steps.Recv()
		if errors.Is(err, io.EOF) {
			return nil, errors.New("the member closed the stream before the backup was complete: try again")
		}
		if err != nil {
			return nil, err
		}
		if step.GetBackup() != nil {
			return step.GetBackup(), nil
		}
		bar.Set(step.GetDone(), step.GetTotal())
	}
}
