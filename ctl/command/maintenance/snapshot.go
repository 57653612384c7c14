// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backup/file"
)

func snapshotCommand() *cli.Command {
	return &cli.Command{
		Name:  "snapshot",
		Usage: "Save, check and restore backups",
		Description: `Example:
  cleatctl snapshot save backup.db`,
		Subcommands: []*cli.Command{
			{
				Name:      "save",
				Usage:     "Save a snapshot of all keys, users and leases to a file",
				ArgsUsage: "FILE",
				Description: `FILE has the format of etcd's snapshots, so that etcd can restore it, too. It is
replaced only when the snapshot is complete, and is readable only by you. FILE can
also be a pipe, or - for standard output. The transfer has no timeout unless
--command-timeout is given.

The snapshot has every write that was acknowledged before the command, so the member
needs a quorum. --consistency s saves the data that a member has, which may be stale.

Examples:
  cleatctl snapshot save backup.db
  cleatctl snapshot save - | gzip > backup.db.gz`,
				Flags:  []cli.Flag{cmdline.ConsistencyFlag()},
				Action: snapshotSave,
			},
			{
				Name:      "status",
				Usage:     "Verify a snapshot and show its revision and size",
				ArgsUsage: "FILE",
				Description: `The simple format lists hash, revision, total keys, total size and version.

Example:
  cleatctl snapshot status backup.db -w table`,
				Action: snapshotStatus,
			},
			snapshotRestoreCommand(),
		},
	}
}

func snapshotSave(c *cli.Context) error {
	if c.NArg() != 1 {
		return cmdline.Errorf("snapshot save takes one argument, the FILE to write, not %d", c.NArg())
	}
	serializable, err := cmdline.Serializable(c)
	if err != nil {
		return err
	}
	return connect.WithConnection(c, output.AnyFormat, connect.Choose, func(_ context.Context, s *connect.Session) error {
		if n := len(s.Endpoints()); n != 1 {
			return cmdline.Errorf("a snapshot is taken from one member: use one of the %d endpoints", n)
		}
		ctx, stop := connect.Interruptible(c) // to remove the incomplete file
		defer stop()
		ctx, cancel := connect.WithOptionalTimeout(ctx, c)
		defer cancel()
		if !serializable {
			if err := checkCurrent(ctx, s); err != nil {
				return err
			}
			ctx = metadata.AppendToOutgoingContext(ctx, admin.LinearizableKey, "true")
		}
		path := c.Args().First()
		receive := func(ctx context.Context, to io.Writer) (string, error) { return receiveSnapshot(ctx, s, to) }
		got, err := saveSnapshot(ctx, receive, c.App.Writer, path)
		if err != nil {
			return err
		}
		if output.IsStdout(path) {
			terminal.Note(c, "snapshot saved, %s", terminal.FormatBytes(got.Size))
			return nil
		}
		text := "Snapshot saved at " + path
		if got.Version != "" {
			text += "\nServer version " + got.Version
		}
		return s.Out.PrintLine(got, "%s", text)
	})
}

// checkCurrent makes a linearizable read that needs no permission for a key.
//
// That alone would not make the snapshot current: an agent or a load balancer may pass the next request
// to another member. So the request for the snapshot has [admin.LinearizableKey], and its member repeats
// the read. This one is for etcd and older members, which ignore that key.
func checkCurrent(ctx context.Context, s *connect.Session) error {
	ctx, cancel := connect.WithTimeout(ctx, s.CLI)
	defer cancel()
	_, err := s.MemberList(ctx)
	if err == nil {
		return nil
	}
	isOther := !cmdline.IsUnserved(err) && cmdline.ErrorCode(err) != codes.FailedPrecondition // as of a wrong password
	if isOther || cmdline.IsWaiting(err) {
		return fmt.Errorf("request a snapshot: %w", err)
	}
	return cmdline.Explained(fmt.Errorf("the member cannot confirm that its data is current (%w): "+
		"use another member, or add --consistency s to save data that may be stale", err))
}

// savedSnapshot is the result as JSON.
type savedSnapshot struct {
	File    string `json:"file"`
	Size    int64  `json:"size"`
	Version string `json:"version"`
}

// saveSnapshot verifies the checksum before the file replaces an existing one.
func saveSnapshot(ctx context.Context, receive func(context.Context, io.Writer) (version string, err error), stdout io.Writer, path string) (got savedSnapshot, err error) {
	sum := &hashTrailer{hash: sha256.New()}
	err = output.Replace(stdout, path, func(to io.Writer) error {
		version, err := receive(ctx, io.MultiWriter(to, sum))
		if err == nil && !sum.valid() {
			return errors.New("receive the snapshot: wrong checksum: try again, or use another member")
		}
		got = savedSnapshot{path, sum.size, version}
		return err
	})
	return got, err
}

// receiveSnapshot replaces the client library's method, which does not report the
// remaining size.
func receiveSnapshot(ctx context.Context, s *connect.Session, to io.Writer) (version string, err error) {
	bar := terminal.StartProgress(s.CLI, "saving", terminal.FormatBytes)
	defer bar.Close()
	pieces, err := pb.NewMaintenanceClient(s.ActiveConnection()).Snapshot(ctx, &pb.SnapshotRequest{}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return "", fmt.Errorf("request a snapshot: %w", rpctypes.Error(err))
	}
	for received := int64(0); ; {
		piece, err := pieces.Recv()
		if errors.Is(err, io.EOF) && received > 0 {
			return version, nil
		}
		if err != nil {
			return "", fmt.Errorf("receive the snapshot: %w", rpctypes.Error(err))
		}
		version = piece.GetVersion()
		if _, err := to.Write(piece.GetBlob()); err != nil {
			return "", fmt.Errorf("write the snapshot: %w", err)
		}
		received += int64(len(piece.GetBlob()))
		bar.Set(received, received+int64(piece.GetRemainingBytes()))
	}
}

// hashTrailer compares the last bytes with the hash of all bytes before them.
type hashTrailer struct {
	hash hash.Hash
	last []byte
	size int64
}

func (t *hashTrailer) Write(b []byte) (int, error) {
	t.size += int64(len(b))
	t.last = append(t.last, b...)
	if rest := len(t.last) - sha256.Size; rest > 0 {
		t.hash.Write(t.last[:rest])
		t.last = append(t.last[:0], t.last[rest:]...)
	}
	return len(b), nil
}

func (t *hashTrailer) valid() bool {
	return file.HasChecksum(t.size) && string(t.hash.Sum(nil)) == string(t.last)
}

func snapshotStatus(c *cli.Context) error {
	if c.NArg() != 1 {
		return cmdline.Errorf("snapshot status takes one argument, the snapshot FILE, not %d", c.NArg())
	}
	out, err := output.NewPrinter(c, output.EndpointFormats)
	if err != nil {
		return err
	}
	path := c.Args().First()
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	snapshot, err := file.Open(path, !file.HasChecksum(info.Size())) // a copy of etcd's own database has none
	if err != nil {
		return err
	}
	defer func() { _ = snapshot.Close() }() // it was only read
	status, err := snapshot.Status()
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	row := []string{
		fmt.Sprintf("%x", status.Hash), fmt.Sprint(status.Revision), fmt.Sprint(status.TotalKey),
		humanize.Bytes(uint64(status.TotalSize)), status.Version,
	}
	return out.Print(output.Result{
		JSON: status,
		Fields: func(p *output.Printer) {
			p.Linef(`"Hash" : %d`, status.Hash)
			p.Linef(`"Revision" : %d`, status.Revision)
			p.Linef(`"Keys" : %d`, status.TotalKey)
			p.Linef(`"Size" : %d`, status.TotalSize)
			p.Linef(`"Version" : %s`, status.Version)
		},
		Table: output.Table{{"hash", "revision", "total keys", "total size", "version"}, row},
	})
}

func snapshotRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:      "restore",
		Usage:     "Restore a snapshot to an empty data directory",
		ArgsUsage: "FILE",
		Description: `Runs "cleatd restore" on this machine. The restored data starts a new cluster with
one member. Snapshots of etcd and continuous backups can be restored, too. Unlike
etcdutl, it raises the revision and compacts the history, unless --bump-revision is 0.

Stop cleatd.service and its socket units first; without --discard, the data directory
must be empty. --yes is the same as --discard: it replaces the member that is there.

The command does not switch users: run it as cleatd's user, who must be able to read the
files. It reads cleatd's settings only if CLEATD_CONFIG names their file. On a machine
with the package, "sudo cleatd restore" needs neither.

To keep the cluster's CA, give the file that "cleatctl ca key export" wrote as
--cluster-key.

Examples:
  export CLEATD_CONFIG=/etc/cleat/cleatd.toml
  runuser -u cleat -- cleatctl snapshot restore backup.db --cluster-key cluster-key.age
  runuser -u cleat -- cleatctl snapshot restore etcd.db --bump-revision 0`,
		Flags: append(ignoredRestoreFlags(),
			&cli.StringFlag{Name: "data-dir", Usage: "Restore to the empty directory `DIR`"},
			&cli.StringFlag{Name: "at", Usage: "Restore the keys as they were at `TIME|REVISION`"},
			&cli.StringFlag{Name: "identity", Usage: "Decrypt the backup with the age identity in `FILE`"},
			&cli.Int64Flag{Name: "bump-revision", DefaultText: "far above all earlier revisions", Usage: "Start `N` revisions after the snapshot's revision; 0 keeps it, with the history"},
			&cli.BoolFlag{Name: "mark-compacted", Usage: "Mark the revisions before the new one as compacted; requires --bump-revision"},
			&cli.StringFlag{Name: "cluster-key", Usage: "Keep the CA, whose cluster key was exported to `FILE`"},
			&cli.StringFlag{Name: "passphrase-file", Usage: "Read the passphrase of --cluster-key from the first line of `FILE`"},
			&cli.BoolFlag{Name: "discard", Usage: "Replace the member in the data directory; its data is moved aside, see \"cleatctl kept\""},
			&cli.BoolFlag{Name: "skip-hash-check", Usage: "Accept a file without a checksum, such as member/snap/db of a stopped etcd"},
		),
		Action: snapshotRestore,
	}
}

func snapshotRestore(c *cli.Context) error {
	if c.NArg() != 1 {
		return cmdline.Errorf("snapshot restore takes one argument, the snapshot FILE, not %d", c.NArg())
	}
	bump := c.Int64("bump-revision")
	if bump < 0 || (bump > 0) != c.Bool("mark-compacted") {
		return cmdline.Errorf("--bump-revision N, with a positive N, and --mark-compacted must be used together")
	}
	if err := checkIgnoredFlags(c); err != nil {
		return err
	}
	for _, name := range []string{"data-dir", "cluster-key", "passphrase-file", "at", "identity"} {
		if c.IsSet(name) && c.String(name) == "" { // it would restore to the default directory, or without the CA
			return cmdline.EmptyFlagError(name)
		}
	}
	var args []string
	if dir := c.String("data-dir"); dir != "" {
		if err := cmdline.CheckNewPath(dir); err != nil {
			return err
		}
		absolute, err := filepath.Abs(dir)
		if err != nil {
			return err
		}
		args = append(args, "--data-dir", absolute)
	}
	if bump > 0 {
		args = append(args, "--bump-revision", strconv.FormatInt(bump, 10), "--mark-compacted")
	} else if c.IsSet("bump-revision") {
		args = append(args, "--bump-revision", "0")
	}
	for _, name := range []string{"skip-hash-check", "discard"} {
		if c.Bool(name) {
			args = append(args, "--"+name)
		}
	}
	for _, name := range []string{"cluster-key", "passphrase-file", "at", "identity"} {
		if path := c.String(name); path != "" {
			args = append(args, "--"+name, path)
		}
	}
	form, err := output.Format(c)
	if err != nil {
		return err
	}
	if form == output.JSONFormat {
		args = append(args, "--json")
	}
	return connect.RunRestore(c.Context, c, c.App.Writer, c.App.ErrWriter, c.Args().First(), args)
}

// ignoredRestoreFlags are etcdutl's flags for the members of the restored
// cluster. cleat restores one member, which others join, so other values are
// refused.
func ignoredRestoreFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "name", Hidden: true},
		&cli.StringFlag{Name: "initial-cluster", Hidden: true},
		&cli.StringFlag{Name: "initial-cluster-token", Hidden: true},
		&cli.StringFlag{Name: "initial-advertise-peer-urls", Hidden: true},
		&cli.StringFlag{Name: "initial-memory-map-size", Hidden: true},
		&cli.StringFlag{Name: "wal-dir", Hidden: true},
	}
}

func checkIgnoredFlags(c *cli.Context) error {
	if c.String("wal-dir") != "" {
		return cmdline.Errorf("--wal-dir %s: the log is always in the data directory; omit the flag", c.String("wal-dir"))
	}
	if members := c.String("initial-cluster"); strings.Contains(members, ",") {
		return cmdline.Errorf("--initial-cluster %s: a restored cluster starts with one member: restore on one machine, and let the others join it with cleatctl invite", members)
	}
	for _, flag := range ignoredRestoreFlags() {
		if name := flag.Names()[0]; c.String(name) != "" {
			terminal.Note(c, "--%s has no effect: a member's name and address are the settings name and advertise of cleatd", name)
		}
	}
	return nil
}
