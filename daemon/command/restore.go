// SPDX-License-Identifier: Apache-2.0

package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/duration"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/pki/export"
)

const (
	bumpFlag     = "bump-revision"
	compactFlag  = "mark-compacted"
	skipHashFlag = "skip-hash-check"
	progressFlag = "progress-fd"

	atFlag       = "at"
	identityFlag = "identity"
	outputFlag   = "output"

	clusterKeyFlag = "cluster-key"
	passphraseFlag = "passphrase-file"
)

func (b Build) restoreCommand() *cli.Command {
	return &cli.Command{
		Name:      "restore",
		Usage:     "Restore a backup into a new cluster",
		ArgsUsage: "FILE|DIRECTORY|s3://BUCKET/PREFIX|-",
		Description: `Restores a continuous backup, or a snapshot of cleat or of etcd 3.4 to 3.7. With -,
it reads a snapshot from standard input. The new cluster has a new ID and one member;
others join it with cleatd join. The backup is checked before anything is replaced.

--at restores an earlier moment. The CA does not go back with the keys: it comes from
the newest backup. A certificate stays revoked if a backup in the same place or the
replaced member has its revocation. --output writes the moment as an etcd snapshot
instead, and changes no member.

Clients that remember revisions, such as Kubernetes, must not see one twice. The new
cluster therefore starts far above all earlier revisions, which are compacted.
--bump-revision 0 keeps the revision and the history, for a migration from a stopped etcd.

Stop all old members first. The command asks before it replaces this machine's member,
whose data moves to kept/ once the new member is complete; the disk needs space for
both. Without --cluster-key, it keeps the CA if the old member's key fits.

` + offlineHelp + `

Of a directory or a bucket with backups that members have made (backup-to or
continuous-backup-to), the one with the moment or the highest revision is restored. Of
several clusters, it takes that of the replaced member, if the others are its ancestors
and none has a later CA. Otherwise it lists the backups: append the name of one. The
keys for a bucket come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or under sudo
from /etc/credstore/cleatd.s3-keys.

Examples:
  sudo systemctl stop cleatd.service 'cleatd*.socket'
  sudo cleatd restore backup.db
  sudo cleatd restore s3://backups/cleat --identity identity.txt --cluster-key cluster-key.age
  cleatd restore /mnt/backups --at 'yesterday 14:00' --output yesterday.db`,
		Flags: withSettings(
			&cli.StringFlag{Name: atFlag, Usage: "Restore the keys as they were at `TIME|REVISION`, such as '10 minutes ago' or 14:00", Action: refuseEmpty(atFlag)},
			&cli.StringFlag{Name: identityFlag, Usage: "Decrypt the backup with the age identity in `FILE` (- for standard input)", Action: refuseEmpty(identityFlag)},
			&cli.StringFlag{Name: outputFlag, Usage: "Write an etcd snapshot to the new `FILE` instead of creating a member", Action: refuseEmpty(outputFlag)},
			&cli.Int64Flag{Name: bumpFlag, DefaultText: "far above all earlier revisions", Usage: "Raise the revision of the snapshot by `N`; 0 keeps it"},
			&cli.StringFlag{Name: clusterKeyFlag, Usage: "Keep the CA of the snapshot, which the cluster key in `FILE` decrypts", Action: refuseEmpty(clusterKeyFlag)},
			&cli.StringFlag{Name: passphraseFlag, Usage: "Read the passphrase of the cluster key from the first line of `FILE`", Action: refuseEmpty(passphraseFlag)},
			&cli.BoolFlag{Name: compactFlag, DisableDefaultText: true, Usage: "Mark earlier revisions as compacted (requires --" + bumpFlag + ")"},
			&cli.BoolFlag{Name: discardFlag, DisableDefaultText: true, Usage: "Move the old member's data to kept/ without asking"},
			&cli.BoolFlag{Name: yesFlag, DisableDefaultText: true, Usage: "The same as --" + discardFlag},
			&cli.BoolFlag{Name: jsonFlag, DisableDefaultText: true, Usage: "Print the result as JSON"},
			&cli.IntFlag{Name: progressFlag, Hidden: true}, // for cleatctl, which shows the progress
			&cli.BoolFlag{Name: skipHashFlag, DisableDefaultText: true, Usage: "Accept a file without a checksum, such as a copy of member/snap/db of a stopped etcd"},
		),
		OnUsageError: usageError,
		Action:       b.restore,
	}
}

func (b Build) restore(c *cli.Context) error {
	if c.NArg() != 1 {
		return settings.Refusef("restore needs one argument, the snapshot file, but has %d", c.NArg())
	}
	bump := c.Int64(bumpFlag)
	if bump < 0 || (bump > 0) != c.Bool(compactFlag) {
		return fmt.Errorf("%w: use --%s N, with N above zero, and --%s together: clients must not read or watch the skipped revisions",
			daemon.ErrConfig, bumpFlag, compactFlag)
	}
	if c.Args().First() == "-" && term.IsTerminal(int(os.Stdin.Fd())) {
		return settings.Refusef("standard input is a terminal; pipe a snapshot into the command, or name a file")
	}
	m, err := loadOffline(c)
	if err != nil {
		return err
	}
	options := restore.Options{
		File: c.Args().First(), SkipHashCheck: c.Bool(skipHashFlag), BumpRevision: bump,
		KeepHistory: c.IsSet(bumpFlag), Progress: new(restore.Progress),
	}
	options.AtRevision, options.AtTime, err = parseAt(c.String(atFlag))
	if err != nil {
		return fmt.Errorf("%w: --%s: %w", daemon.ErrConfig, atFlag, err)
	}
	options.ClusterKey, err = readClusterKey(c)
	if err != nil {
		return err
	}
	signal.Reset(syscall.SIGTERM, syscall.SIGINT) // an interrupted restore can be repeated
	options.Identity, err = readIdentity(c)
	if err != nil {
		return fmt.Errorf("%w: %w", daemon.ErrConfig, err)
	}
	if c.IsSet(outputFlag) {
		return writeOutput(c, m, options)
	}
	var r restore.Result
	err = m.change(func() (err error) {
		r, err = b.restoreWithProgress(c, m.config, options)
		if err != nil {
			return err
		}
		return printRestored(c, m, r)
	})
	if err != nil {
		return err
	}
	if c.Bool(jsonFlag) {
		return m.invite(os.Stderr, r.Cluster, r.Voters-1)
	}
	return m.invite(c.App.Writer, r.Cluster, r.Voters-1)
}

// parseAt reads what cleatctl's --at does: a revision, the name of a backup, or a time.
func parseAt(text string) (revision int64, when time.Time, err error) {
	if b, ok := archive.ParseName(filepath.Base(text)); ok || text == "" {
		return b.Revision, when, nil
	}
	revision, err = strconv.ParseInt(text, 10, 64)
	if err == nil && revision < 1 {
		return 0, when, fmt.Errorf("%d is not a revision: the first one is 1", revision)
	} else if err == nil {
		return revision, when, nil
	}
	now := time.Now()
	when, err = duration.ParseTime(text, now)
	if err != nil {
		return 0, when, fmt.Errorf("%w, or a revision", err)
	}
	if when.After(now) || when.IsZero() {
		return 0, when, fmt.Errorf("%s is not in the past; omit the flag to restore the latest state", duration.FormatMoment(when))
	}
	return 0, when, nil
}

func readIdentity(c *cli.Context) ([]byte, error) {
	switch path := c.String(identityFlag); {
	case path == "":
		return nil, nil
	case path == "-" && c.Args().First() == "-":
		return nil, errors.New("standard input already has the snapshot; name a file")
	default:
		return agefile.ReadIdentityFile(path)
	}
}

func writeOutput(c *cli.Context, m offline, o restore.Options) error {
	path := c.String(outputFlag)
	if o.BumpRevision > 0 || c.IsSet(clusterKeyFlag) || discards(c) || path == "-" {
		return fmt.Errorf("%w: --%s needs the name of a file, and creates no member: use --%s, --%s and --%s when you restore that file",
			daemon.ErrConfig, outputFlag, bumpFlag, clusterKeyFlag, discardFlag)
	}
	if m.starts {
		if err := systemd.LoadCredentials(); err != nil {
			return err
		}
	}
	if os.Geteuid() == 0 {
		systemd.ReadAlsoAsOwner(m.config.DataDir)
	}
	identities, _ := agefile.ParseIdentities(o.Identity) // there are none, or readIdentity has checked them
	end := reportProgress(c.Int(progressFlag), o.Progress)
	r, err := restore.WriteSnapshot(context.Background(), restore.SourceRequest{
		Name: o.File, At: restore.Moment{Revision: o.AtRevision, Time: o.AtTime}, Identities: identities, SkipHashCheck: o.SkipHashCheck,
		Member: outputMember(c, m), Config: &m.config, Done: &o.Progress.Done, Total: &o.Progress.Total, KeysOnly: c.IsSet(progressFlag), // for cleatctl undo
	}, path)
	if errors.Is(err, backup.ErrNoSpace) || datadir.IsDiskFull(err) {
		reportReason(c.Int(progressFlag), reason.DiskFull)
	}
	end()
	if err != nil {
		return restore.Advise(err)
	}
	printWarnings(r.DatedLater, r.Warnings)
	if !c.Bool(jsonFlag) {
		_, err = fmt.Fprintf(c.App.Writer, "Wrote %s from %s to %s. The file is not encrypted.\n",
			restore.DescribeMoment(r.Reached), r.Name, path)
		return err
	}
	result := map[string]any{"file": path, "source": r.Name, "cluster_id": "", "revision": r.Reached.Revision}
	if r.Cluster != 0 {
		result["cluster_id"] = fmt.Sprintf("%x", r.Cluster)
	}
	return printJSON(c, result, "time", r.Reached.Time)
}

// outputMember returns the cluster whose backups --output prefers. cleatctl undo names the one that
// it is connected to in a variable.
func outputMember(c *cli.Context, m offline) (member restore.StoredMember) {
	if !c.IsSet(progressFlag) {
		member.Cluster = datadir.ClusterOf(m.config.DataDir)
		return member
	}
	_ = json.Unmarshal([]byte(os.Getenv("CLEAT_UNDO_CLUSTER")), &member) // without it, no cluster is preferred
	member.Running = true
	return member
}

// printJSON adds a time to a result, unless it is unknown.
func printJSON(c *cli.Context, result map[string]any, name string, t time.Time) error {
	if !t.IsZero() {
		result[name] = t.UTC()
	}
	return json.NewEncoder(c.App.Writer).Encode(result)
}

func (b Build) restoreWithProgress(
	c *cli.Context, config settings.Config, options restore.Options,
) (restore.Result, error) {
	end := reportProgress(c.Int(progressFlag), options.Progress)
	defer func() { end() }()
	confirm := confirmation(c)
	options.Confirm = confirm
	if confirm != nil && !c.IsSet(progressFlag) {
		options.Confirm = func(question string) bool {
			end() // the progress line would overwrite the question
			defer func() { end = reportProgress(0, options.Progress) }()
			return confirm(question)
		}
	}
	return daemon.Restore(b.options(config, max(config.LogLevel, slog.LevelError)), options)
}

// printError prints an error as one line, except for a list of the backups to choose from.
func printError(w io.Writer, err error) {
	if !errors.Is(err, restore.ErrWhichBackup) {
		daemon.PrintError(w, err)
		return
	}
	lines := strings.Split(err.Error(), "\n")
	daemon.PrintError(w, errors.New(lines[0]))
	for _, line := range lines[1:] {
		fmt.Fprintf(w, "  %s\n", usertext.Line(strings.TrimSpace(line)))
	}
}

func printWarnings(datedLater string, others []string) {
	for _, text := range others {
		fmt.Fprintf(os.Stderr, "%s%s\n", warningPrefix, usertext.Line(text))
	}
	if datedLater != "" {
		fmt.Fprintf(os.Stderr, "cleatd: %s is dated later than the restored backup, but has no higher revision: "+
			"a clock was wrong, or the cluster went back to an earlier revision. To restore it instead, append its name.\n", datedLater)
	}
}

func printRestored(c *cli.Context, m offline, r restore.Result) error {
	printWarnings(r.DatedLater, r.Warnings)
	if c.Bool(jsonFlag) {
		return printJSON(c, map[string]any{
			"file": r.File, "data_dir": m.config.DataDir, "member_id": fmt.Sprintf("%x", r.Member), "cluster_id": fmt.Sprintf("%x", r.Cluster),
			"revision": r.Revision, "changes": r.Changes, "leases": r.Leases, "users": r.Users, "roles": r.Roles,
			"ca_kept": r.CAKept, "certificate_holders": append([]string{}, r.CertificateHolders...), "source_revision": r.SourceRevision,
		}, "source_time", r.SourceTime)
	}
	fmt.Fprintf(c.App.Writer, "Restored %s in %s: member %016x of the new cluster %016x, at revision %d. %s\n",
		m.describeContents(r), m.config.DataDir, r.Member, r.Cluster, r.Revision, m.nextStep())
	if c.IsSet(atFlag) || !r.SourceTime.IsZero() {
		fmt.Fprintf(c.App.Writer, "The keys are those of %s in %s.\n", restore.DescribeMoment(restore.Moment{Revision: r.SourceRevision, Time: r.SourceTime}), r.File)
	} else if r.File != c.Args().First() {
		fmt.Fprintf(c.App.Writer, "The newest backup was %s.\n", r.File)
	}
	if r.CAKept && r.AddedRevocations > 0 {
		fmt.Fprintf(c.App.Writer, "Revocations added from other backups and the replaced member: %d.\n", r.AddedRevocations)
	}
	fmt.Fprintln(c.App.Writer, describeCA(r))
	return nil
}

func (m offline) describeContents(r restore.Result) string {
	if !m.forPerson {
		return fmt.Sprintf("%d changes, %d leases, %d users and %d roles", r.Changes, r.Leases, r.Users, r.Roles)
	}
	return english.WordSeries([]string{
		english.Plural(r.Changes, "key version", ""), english.Plural(r.Leases, "lease", ""),
		english.Plural(r.Users, "user", ""), english.Plural(r.Roles, "role", ""),
	}, "and")
}

const (
	progressAfter  = 2 * time.Second // on a terminal
	progressEvery  = 200 * time.Millisecond
	progressLogged = 30 * time.Second // without a terminal
)

// reportProgress shows the progress until end is called: as lines with the bytes read and
// their expected total on a file descriptor, or if that is zero, on standard error.
func reportProgress(fd int, p *restore.Progress) (end func()) {
	wait, every, clear := progressAfter, progressEvery, "\r\x1b[K"
	show := func() { fmt.Fprint(os.Stderr, clear, progressLine(p)) }
	switch {
	case fd != 0:
		to := os.NewFile(uintptr(fd), "progress")
		show, wait, clear = func() { fmt.Fprintf(to, "%d %d\n", p.Done.Load(), p.Total.Load()) }, 0, ""
	case !term.IsTerminal(int(os.Stderr.Fd())):
		show, wait, every, clear = func() { fmt.Fprintln(os.Stderr, progressLine(p)) }, progressLogged, progressLogged, ""
	}
	stop := make(chan struct{})
	var reporting sync.WaitGroup
	reporting.Go(func() {
		next := time.NewTimer(wait)
		defer next.Stop()
		for shown := false; ; shown = true {
			select {
			case <-next.C:
				show()
				next.Reset(every)
			case <-stop:
				if shown {
					fmt.Fprint(os.Stderr, clear)
				}
				return
			}
		}
	})
	return func() { close(stop); reporting.Wait() }
}

// reportReason tells cleatctl why the restore has failed, if it reads the progress from fd. It must
// be called before the progress ends, because the descriptor may be closed afterwards.
func reportReason(fd int, r reason.Reason) {
	if fd != 0 {
		_, _ = syscall.Write(fd, []byte(reason.LinePrefix+string(r)+"\n")) // it only selects a hint
	}
}

func progressLine(p *restore.Progress) string {
	done, total := p.Done.Load(), p.Total.Load()
	if total == 0 {
		return "restoring"
	}
	return fmt.Sprintf("restoring: %s of %s (%d %%)", humanize.Bytes(uint64(done)), humanize.Bytes(uint64(total)), min(100, 100*done/total))
}

// argumentsLast moves flags before the arguments, because the library ignores
// flags after them, and etcdutl accepts restore FILE --flag.
func argumentsLast(args []string) []string {
	if len(args) < 2 || args[1] != "restore" && args[1] != "join" {
		return args
	}
	var flags, words []string
	for rest := args[2:]; len(rest) > 0; rest = rest[1:] {
		name := strings.TrimLeft(rest[0], "-")
		switch {
		case rest[0] == "--":
			words, rest = append(words, rest[1:]...), rest[:1]
		case !strings.HasPrefix(rest[0], "-") || rest[0] == "-":
			words = append(words, rest[0])
		case strings.Contains(name, "=") || slices.Contains(switches, name) || len(rest) == 1:
			flags = append(flags, rest[0])
		default:
			flags, rest = append(flags, rest[0], rest[1]), rest[1:]
		}
	}
	return slices.Concat(args[:2], flags, []string{"--"}, words)
}

// readClusterKey reads the key that --cluster-key names, nil without the flag.
func readClusterKey(c *cli.Context) ([]byte, error) {
	path := c.String(clusterKeyFlag)
	if path == "" {
		if c.IsSet(passphraseFlag) {
			return nil, fmt.Errorf("%w: --%s requires --%s FILE", daemon.ErrConfig, passphraseFlag, clusterKeyFlag)
		}
		return nil, nil
	}
	key, err := export.Read(path, c.String(passphraseFlag))
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", daemon.ErrConfig, clusterKeyFlag, err)
	}
	return key, nil
}

const maxHoldersShown = 50

func describeCA(r restore.Result) string {
	n := len(r.CertificateHolders)
	switch {
	case r.CAKept:
		return fmt.Sprintf("The CA is kept: the certificates of %s stay valid. Members get new ones when they join.", holders(n))
	case n == 0:
		return "The new cluster creates a new CA. The snapshot lists no valid certificates of the old one."
	}
	var b strings.Builder
	fmt.Fprintf(&b, "The new cluster creates a new CA: issue new certificates to %s (cleatctl cert issue NAME), or restore with --%s:", holders(n), clusterKeyFlag)
	for _, name := range r.CertificateHolders[:min(n, maxHoldersShown)] {
		fmt.Fprintf(&b, "\n  %s", name)
	}
	if more := n - maxHoldersShown; more > 0 {
		fmt.Fprintf(&b, "\n  and %d more: --json lists all", more)
	}
	return b.String()
}

func holders(n int) string {
	if n == 1 {
		return "1 client or service"
	}
	return fmt.Sprintf("%d clients and services", n)
}
