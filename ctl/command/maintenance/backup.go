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
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backup/agefile"
)

func backupCommand() *cli.Command {
	return &cli.Command{
		Name:  "backup",
		Usage: "Show, make and verify the backups of this member",
		Description: `A member with the setting continuous-backup-to or backup-to makes backups by itself.
"cleatctl snapshot save" saves one to a file of your choice.

Example:
  cleatctl backup list`,
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "List the backups in the directory or bucket of this member",
				Description: `The simple format lists the file, its time, revision and size, the highest revision last.
A continuous backup follows, with one line for each range of moments that can be restored.

Standard error names the other histories in the same place, the oldest first: those from before
a restore or a recovery, and those of a foreign writer, which has written there while this
cluster was in use. In JSON they are "other_histories".

Example:
  cleatctl backup list`,
				Action: connect.Action(output.ListFormats, connect.ChooseSocket, backupList),
			},
			{
				Name: "now", Usage: "Make a backup now",
				Description: `Waits until the backup was read back and verified. It has "manual" in its name,
and stays until you delete its file. It deletes no other backup, and the settings
backup-every and backup-keep do not count it. It has every write that was acknowledged
before the command, so the member needs a quorum.

Example:
  cleatctl backup now`,
				Action: cmdline.WithoutArguments(backupNow),
			},
			{
				Name: "verify", Usage: "Read a backup and check all that a restore would check", ArgsUsage: "[NAME]",
				Description: `NAME is a snapshot or a chain from "cleatctl backup list". Without it, the current chain
of the continuous backup is verified, or else the newest snapshot. The member replays a
chain in its data directory, and needs space for a second copy of the data.

An encrypted snapshot needs --identity. Without it, only the hashes of an encrypted chain
are checked. The member keeps the identity in memory for this call, and records that it
fits backup-recipients, which clears the warning in "cleatctl status".

Examples:
  cleatctl backup verify
  cleatctl backup verify --identity identity.txt`,
				Flags:  []cli.Flag{&cli.StringFlag{Name: "identity", Usage: "decrypt with the age identities in `FILE`; - is standard input", TakesFile: true}},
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

	Encrypted bool `json:"encrypted,omitempty"`
	Decrypted bool `json:"decrypted,omitempty"` // by verify
}

func newSavedBackup(b *admin.SavedBackup) savedBackup {
	return savedBackup{File: b.GetName(), Time: b.GetTime().AsTime(), Revision: b.GetRevision(), Size: b.GetBytes(), Encrypted: b.GetEncrypted()}
}

func (b savedBackup) cells() []string {
	return []string{b.File, b.Time.Format(time.RFC3339), fmt.Sprint(b.Revision), terminal.FormatBytes(b.Size)}
}

// backupRange is a part of a continuous backup in JSON.
type backupRange struct {
	Chain         string    `json:"chain"`
	FirstTime     time.Time `json:"first_time,omitzero"`
	FirstRevision int64     `json:"first_revision,omitzero"`
	LastTime      time.Time `json:"last_time"`
	LastRevision  int64     `json:"last_revision"`
	Size          int64     `json:"size"`
	Encrypted     bool      `json:"encrypted"`
	Broken        bool      `json:"broken"`
}

func newBackupRange(r *admin.BackupRange) backupRange {
	b := backupRange{r.GetChain(), time.Time{}, r.GetFirstRevision(), r.GetLastTime().AsTime(), r.GetLastRevision(), r.GetBytes(), r.GetEncrypted(), r.GetBroken()}
	if !b.Broken {
		b.FirstTime = r.GetFirstTime().AsTime()
	}
	return b
}

func (r backupRange) cells() []string {
	last, size := r.LastTime.Format(time.RFC3339), terminal.FormatBytes(r.Size)
	if r.Broken {
		return []string{r.Chain, "up to " + last, fmt.Sprint("up to ", r.LastRevision), "NOT RESTORABLE: unless a base is being written, run cleatctl backup verify " + r.Chain}
	}
	if r.Encrypted {
		size += ", encrypted"
	}
	return []string{r.Chain, r.FirstTime.Format(time.RFC3339) + " to " + last, fmt.Sprint(r.FirstRevision, " to ", r.LastRevision), size}
}

// otherHistory is a chain or the snapshots of another cluster in JSON.
type otherHistory struct {
	Folder       string    `json:"folder"`
	Name         string    `json:"name"`
	LastTime     time.Time `json:"last_time,omitzero"`
	LastRevision int64     `json:"last_revision,omitzero"`
	Foreign      bool      `json:"foreign"`
	Failure      string    `json:"failure,omitempty"`
}

func newOtherHistory(h *admin.OtherHistory) otherHistory {
	o := otherHistory{Folder: h.GetTo(), Name: h.GetName(), LastRevision: h.GetLastRevision(), Foreign: h.GetForeign(), Failure: h.GetFailure()}
	if h.GetLastTime() != nil {
		o.LastTime = h.GetLastTime().AsTime()
	}
	return o
}

func (h otherHistory) String() string {
	if h.LastTime.IsZero() {
		return fmt.Sprintf("other history: %s in %s cannot be listed: %s", h.Name, h.Folder, h.Failure)
	}
	text := fmt.Sprintf("%s in %s, up to %s, revision %d", h.Name, h.Folder, h.LastTime.Format(time.RFC3339), h.LastRevision)
	if h.Foreign {
		return "FOREIGN WRITER: " + text + ": another cluster wrote it while this one was in use"
	}
	return "earlier history: " + text
}

// backupFolder is the result of backup list in JSON.
type backupDir struct {
	Folder  string        `json:"folder"`
	Every   string        `json:"every"`
	Keep    string        `json:"keep"`
	Backups []savedBackup `json:"backups"`
	Ranges  []backupRange `json:"ranges,omitempty"`

	OtherHistories []otherHistory `json:"other_histories,omitempty"`
}

func backupList(ctx context.Context, s *connect.Session) error {
	response, err := admin.NewBackupClient(s.ActiveConnection()).List(ctx, &admin.ListBackupsRequest{})
	if err != nil {
		return err
	}
	dir := backupDir{response.GetFolder(), response.GetEvery().AsDuration().String(), response.GetKeep(),
		output.Map(response.GetBackups(), newSavedBackup), output.Map(response.GetRanges(), newBackupRange), output.Map(response.GetOtherHistories(), newOtherHistory)}
	table := append(output.TableOf(dir.Backups, savedBackup.cells, "file", "time", "revision", "size"), output.Map(dir.Ranges, backupRange.cells)...)
	err = s.Out.PrintList(output.Result{
		JSON: dir,
		Simple: func(p *output.Printer) {
			for _, cells := range table[1:] {
				p.Linef("%s, %s, revision %s, %s", cells[0], cells[1], cells[2], cells[3])
			}
		},
		Table: table,
	})
	if err != nil || s.Out.Format == output.JSONFormat {
		return err
	}
	// Scripts take each line of standard output for a backup of this cluster.
	if len(table) == 1 {
		terminal.Note(s.CLI, "no backups of this cluster yet: cleatctl status shows whether they are failing")
	}
	for _, h := range dir.OtherHistories {
		terminal.Note(s.CLI, "%v", h)
	}
	return nil
}

func backupNow(c *cli.Context) error {
	_, err := followBackup(c, "saving", func(ctx context.Context, b admin.BackupClient) (grpc.ServerStreamingClient[admin.BackupProgress], error) {
		return b.Save(ctx, &admin.SaveBackupRequest{})
	}, func(*admin.BackupProgress) string { return "Saved" })
	return err
}

func backupVerify(c *cli.Context) (err error) {
	if c.NArg() > 1 {
		return cmdline.Errorf("backup verify takes one NAME, or none for the newest")
	}
	r := &admin.VerifyBackupRequest{Name: c.Args().First()}
	if c.IsSet("identity") {
		r.Identity, err = agefile.ReadIdentityFile(c.String("identity"))
		if err != nil {
			return err
		}
	}
	result, err := followBackup(c, "verifying", func(ctx context.Context, b admin.BackupClient) (grpc.ServerStreamingClient[admin.BackupProgress], error) {
		return b.Verify(ctx, r)
	}, verdict)
	if err != nil {
		return err
	}
	if warning := result.GetWarning(); warning != "" {
		terminal.Note(c, "%s", warning)
	}
	switch {
	case result.GetDecrypted():
	case result.GetBackup().GetEncrypted():
		terminal.Note(c, "nothing was decrypted: to test that it can be restored, run the command again with --identity FILE")
	case result.GetIdentityProven():
		terminal.Note(c, "the identity fits backup-recipients, but this backup is not encrypted")
	case r.Identity != nil:
		return errors.New("the identity was not tested, because this backup is not encrypted or the member is older than cleatctl: cleatctl backup list shows the encrypted backups")
	}
	return nil
}

func verdict(result *admin.BackupProgress) string {
	switch {
	case result.GetDecrypted():
		return "Decrypted and good"
	case result.GetBackup().GetEncrypted():
		return "Hashes match"
	}
	return "Good"
}

// followBackup starts a backup or its verification, shows the progress until the member
// has finished, and prints the result. There is no timeout.
func followBackup(c *cli.Context, what string, begin func(context.Context, admin.BackupClient) (grpc.ServerStreamingClient[admin.BackupProgress], error),
	done func(*admin.BackupProgress) string) (result *admin.BackupProgress, err error) {
	err = connect.WithConnection(c, output.AdminFormats, connect.ChooseSocket, func(_ context.Context, s *connect.Session) error {
		ctx, stop := connect.Interruptible(c)
		defer stop()
		steps, err := begin(ctx, admin.NewBackupClient(s.ActiveConnection()))
		if err != nil {
			return err
		}
		result, err = receiveBackup(s, steps, what)
		if err != nil {
			return connect.Interrupted(ctx, err)
		}
		saved := newSavedBackup(result.GetBackup())
		saved.Decrypted = result.GetDecrypted()
		return s.Out.PrintOutcome(saved, "%s: %s, revision %d, %s", done(result), saved.File, saved.Revision, terminal.FormatBytes(saved.Size))
	})
	return result, err
}

func receiveBackup(s *connect.Session, steps grpc.ServerStreamingClient[admin.BackupProgress], what string) (*admin.BackupProgress, error) {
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
			return step, nil
		}
		bar.Set(step.GetDone(), step.GetTotal())
	}
}
