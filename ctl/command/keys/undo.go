// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/ctl/undo"
)

const shownChanges = 10

func undoCommand() *cli.Command {
	return &cli.Command{
		Name:      "undo",
		Usage:     "Put keys back as they were",
		ArgsUsage: "KEY [RANGE_END]",
		Description: `Shows what differs from the earlier state, asks, and then restores it: deleted keys come
back, changed ones get their old value, added ones are deleted. --to takes a time or a
revision that the cluster still keeps, by default up to one day back. "cleatctl history"
shows the changes; go to the revision before the one to undo. A folder needs --prefix.

The command writes one transaction if the keys fit, otherwise several: it puts keys back
in the order of their creation, and then deletes the added ones. It stops if others have
changed the keys since it showed the difference; run it again to see the new one, or use
--force to overwrite their changes. Keys that have or had a lease, such as those of locks
and elections, are left alone.

For Kubernetes' keys, stop every kube-controller-manager first, and start them afterwards.

--from takes the earlier state from a backup, by default its latest. It runs
"cleatd restore --output" on this machine, which needs space for three times the data
in TMPDIR (default /tmp). No file remains there. On a member, sudo uses the member's
settings and keys for a bucket. Elsewhere, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
and, unless the bucket is Amazon's, CLEATD_BACKUP_S3_ENDPOINT.

Examples:
  cleatctl undo --prefix /app/ --to '10 minutes ago' --dry-run
  cleatctl undo --prefix /app/ --to 14:00
  cleatctl undo foo --to 245 --yes
  cleatctl undo --prefix /app/ --from backup.db
  cleatctl undo --prefix /registry/ --match '/shop/[^/]+$|/namespaces/shop$' \
    --from s3://backups/cleat --identity key.txt --to 14:00`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prefix", Usage: "Put back all keys that begin with KEY"},
			cmdline.RawPrefixFlag(),
			&cli.StringFlag{Name: "to", Usage: "Go back to `TIME` or a revision, such as '10 minutes ago', 14:00 or 245"},
			&cli.StringFlag{Name: "at", Usage: "The same as --to `TIME`"},
			&cli.StringFlag{Name: "from", Usage: "Take the keys from `BACKUP`: a file, a directory or s3://BUCKET/PREFIX"},
			&cli.StringFlag{Name: "identity", Usage: "Decrypt the backup with the age identity in `FILE`"},
			&cli.StringFlag{Name: "match", Usage: "Put back only the keys that match `REGEXP`"},
			&cli.BoolFlag{Name: "dry-run", Usage: "Only show the difference"},
			&cli.BoolFlag{Name: "yes", Usage: "Do not ask for confirmation"},
			&cli.BoolFlag{Name: "force", Usage: "Overwrite what others change meanwhile"},
			&cli.IntFlag{Name: "max-txn-ops", Value: undo.DefaultMaxOps, Usage: "Change at most `N` keys in one transaction"},
		},
		Action: runUndo,
	}
}

func runUndo(c *cli.Context) error {
	key, end, err := keyRange(c)
	if err != nil {
		return err
	}
	for _, name := range []string{"from", "identity", "match"} {
		if c.IsSet(name) && c.String(name) == "" {
			return cmdline.EmptyFlagError(name)
		}
	}
	if c.IsSet("to") && c.IsSet("at") {
		return cmdline.Errorf("--at is the same as --to: use only one of them")
	}
	if !c.IsSet(momentFlag(c)) && !c.IsSet("from") {
		return cmdline.Errorf("undo needs --to TIME or --to REVISION, which cleatctl history shows, or --from BACKUP")
	}
	if c.IsSet("identity") && !c.IsSet("from") {
		return cmdline.Errorf("--identity decrypts a backup: add --from BACKUP")
	}
	if c.Int("max-txn-ops") < 1 {
		return cmdline.Errorf("invalid --max-txn-ops %d: use a positive number", c.Int("max-txn-ops"))
	}
	u := &undo.Undo{Range: undo.Range{Key: key, End: end}, Timeout: c.Duration("command-timeout")}
	if c.IsSet("match") {
		u.Match, err = regexp.Compile(c.String("match"))
		if err != nil {
			return cmdline.Errorf("invalid --match: %v", err)
		}
	}
	if c.Bool("prefix") && u.Match == nil {
		connect.AdviseFolder(c, c.Args().First())
	}
	connect.LiftRequestLimit(c)
	if c.IsSet("from") {
		return undoFromBackup(c, u)
	}
	err = connect.WithMoment(c, momentFlag(c), func(s *connect.Session, at connect.Moment) error {
		u.Client, u.To = s.Client, at.Revision
		noteDelete(s.CLI, u.To, countDeleted(c.Context, s, u))
		return confirmAndUndo(c.Context, s, u, undoTarget{To: at})
	})
	if errors.As(err, new(connect.CompactedError)) || errors.Is(err, rpctypes.ErrCompacted) {
		return cmdline.Explained(fmt.Errorf("%w: add --from BACKUP to take the keys from a backup", err))
	}
	return err
}

// momentFlag returns the name under which the user has given --to, so that messages repeat it.
func momentFlag(c *cli.Context) string {
	if c.IsSet("at") {
		return "at"
	}
	return "to"
}

// noteDelete helps a user who has copied the revision or time of a delete from the history: at
// that revision, the keys are gone already.
func noteDelete(c *cli.Context, revision, deleted int64) {
	if deleted > 0 {
		terminal.Note(c, "revision %d deleted %s: to undo that too, use --to %d", revision, terminal.FormatKeys(deleted), revision-1)
	}
}

// noteKubernetes warns of what no order of the writes prevents: the garbage collector caches
// deleted owners as absent, and deletes their dependents even after the owners are back.
func noteKubernetes(c *cli.Context, changes []undo.Change) {
	if slices.ContainsFunc(changes, func(c undo.Change) bool { return strings.HasPrefix(c.Key, "/registry/") }) {
		terminal.Note(c, "if these are Kubernetes' keys, stop every kube-controller-manager before the undo and start them afterwards, "+
			"or the garbage collector deletes restored objects again")
	}
}

func countDeleted(ctx context.Context, s *connect.Session, u *undo.Undo) int64 {
	if u.To < 2 || u.Match != nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, u.Timeout)
	defer cancel()
	count := func(revision int64) clientv3.Op {
		return clientv3.OpGet(u.Range.Key, clientv3.WithRange(u.Range.End), clientv3.WithRev(revision), clientv3.WithCountOnly())
	}
	response, err := s.Txn(ctx).Then(count(u.To-1), count(u.To)).Commit()
	if err != nil {
		return 0 // the revision before may be compacted
	}
	return response.Responses[0].GetResponseRange().GetCount() - response.Responses[1].GetResponseRange().GetCount()
}

func confirmAndUndo(ctx context.Context, s *connect.Session, u *undo.Undo, to undoTarget) error {
	difference, err := compareForUndo(ctx, s, u)
	if err != nil {
		return err
	}
	noteKubernetes(s.CLI, difference.Changes)
	report := newUndoReport(to, difference)
	show := func() error {
		return s.Out.Print(output.Result{JSON: report, Simple: func(p *output.Printer) { report.print(p, difference.Changes) }})
	}
	if len(difference.Changes) == 0 {
		if difference.Leased == 0 {
			noteNothingToUndo(s, u)
		}
		return show()
	}
	if s.CLI.Bool("dry-run") {
		err := show()
		terminal.Note(s.CLI, "this is a dry run: nothing was written")
		return err
	}
	if !s.CLI.Bool("yes") || s.Out.Format != output.JSONFormat { // otherwise the only object is the result
		if err := show(); err != nil {
			return err
		}
	}
	if !s.CLI.Bool("yes") {
		if err := terminal.Confirm(s.CLI, "Put back "+terminal.FormatKeys(int64(len(difference.Changes)))); err != nil {
			return err
		}
	}
	if s.CLI.Bool("force") {
		difference, err = compareForUndo(ctx, s, u)
	} else {
		err = refuseChanged(ctx, u, difference)
	}
	if err != nil {
		return err
	}
	done, err := applyUndo(ctx, s, u, difference)
	if err != nil && done.Keys+done.Unknown > 0 {
		return fmt.Errorf("%w; %s: run the command with --to %d%s to go on",
			err, describeUndone(done, len(difference.Changes)), u.To, to.ifBackup(" and the same --from"))
	}
	if err != nil {
		return err
	}
	report = newUndoReport(to, difference)
	report.Revisions = done.Revisions
	return s.Out.Print(output.Result{JSON: report, Simple: func(p *output.Printer) { report.printDone(p, done) }})
}

func describeUndone(done undo.Result, keys int) string {
	text := fmt.Sprintf("%d of %d keys are back", done.Keys, keys)
	if done.Unknown > 0 {
		text += fmt.Sprintf(", and %d more may or may not be", done.Unknown)
	}
	return text
}

// noteNothingToUndo says if the user may have selected other keys than those that have changed.
func noteNothingToUndo(s *connect.Session, u *undo.Undo) {
	keys := selection{u.Range.Key, u.Range.End}
	// The keys of a folder may be only in the backup.
	isFolder := keys.end == "" && strings.HasSuffix(keys.key, "/")
	switch {
	case isFolder || keys.needsPrefix(s, hasKeysOrHistory):
		terminal.Note(s.CLI, "only the key %q was compared: add --prefix for the keys that begin with it", keys.key)
	case u.Match != nil:
		terminal.Note(s.CLI, "only the keys that match %q were compared", u.Match)
	case !hasKeys(s, keys):
		terminal.Note(s.CLI, "now and at revision %d, %s%s", u.To, keys.absence(), keys.alternative(s, hasKeysOrHistory))
	}
}

func compareForUndo(ctx context.Context, s *connect.Session, u *undo.Undo) (*undo.Difference, error) {
	shown := terminal.StartProgress(s.CLI, "Comparing", terminal.FormatKeys)
	defer shown.Close()
	u.Progress = shown.Add
	difference, err := u.Compare(ctx)
	if err != nil {
		return nil, fmt.Errorf("compare with revision %d: %w", u.To, err)
	}
	if !s.CLI.Bool("prefix") || s.CLI.Bool("raw-prefix") {
		return difference, nil
	}
	for _, change := range difference.Changes {
		if err := plan.CheckKey(s.CLI.Args().First(), change.Key); err != nil {
			return nil, err
		}
	}
	return difference, nil
}

// refuseChanged fails if others have changed the keys since they were compared.
func refuseChanged(ctx context.Context, u *undo.Undo, d *undo.Difference) error {
	u.Progress = func(int) {}
	changed, err := u.Changed(ctx, d)
	if err == nil && len(changed) > 0 {
		err = &plan.ConflictError{Keys: changed}
	}
	return explainConflict(err)
}

func explainConflict(err error) error {
	if conflict := (*plan.ConflictError)(nil); errors.As(err, &conflict) {
		return fmt.Errorf("%w: run the command again to see the new difference, or use --force to overwrite these changes", err)
	}
	return err
}

func applyUndo(ctx context.Context, s *connect.Session, u *undo.Undo, d *undo.Difference) (undo.Result, error) {
	shown := terminal.StartProgress(s.CLI, "Putting back", terminal.FormatKeys)
	defer shown.Close()
	shown.Set(0, int64(len(d.Changes)))
	u.Progress = shown.Add
	done, err := u.Apply(ctx, d, s.CLI.Int("max-txn-ops"), s.CLI.Bool("force"))
	if s.CLI.Bool("force") {
		return done, err
	}
	return done, explainConflict(err)
}

// undoTarget is the state to go back to.
type undoTarget struct {
	To     connect.Moment `json:"to"`
	Backup string         `json:"backup,omitempty"` // empty: the cluster's history
}

func (t undoTarget) ifBackup(text string) string {
	if t.Backup == "" {
		return ""
	}
	return text
}

func (t undoTarget) String() string {
	return t.To.String() + t.ifBackup(" in "+output.QuoteField(t.Backup))
}

// undoReport is the JSON form of what undo does.
type undoReport struct {
	undoTarget
	From      int64   `json:"from"` // the revision before
	Restored  int     `json:"restored"`
	Reverted  int     `json:"reverted"`
	Deleted   int     `json:"deleted"`
	Leased    int     `json:"leased,omitempty"`    // keys that were left alone
	Revisions []int64 `json:"revisions,omitempty"` // of the transactions; empty if nothing was written
}

func newUndoReport(to undoTarget, d *undo.Difference) *undoReport {
	r := &undoReport{undoTarget: to, From: d.Seen, Leased: d.Leased}
	for _, c := range d.Changes {
		switch c.Kind() {
		case undo.Restore:
			r.Restored++
		case undo.Revert:
			r.Reverted++
		case undo.Delete:
			r.Deleted++
		}
	}
	return r
}

// print shows the difference as the changes that undo makes.
func (r *undoReport) print(p *output.Printer, changes []undo.Change) {
	if r.Leased > 0 {
		p.Linef("Leaving alone %s that %s or had a lease",
			terminal.FormatKeys(int64(r.Leased)), english.PluralWord(r.Leased, "has", "have"))
	}
	if len(changes) == 0 && r.Leased > 0 {
		p.Linef("Nothing to undo: no other key differs from %v", r.undoTarget)
		return
	}
	if len(changes) == 0 {
		p.Linef("Nothing to undo: the keys are as at %v", r.undoTarget)
		return
	}
	p.Linef("Back to %v, from revision %d:", r.undoTarget, r.From)
	p.Linef("%d deleted since and restored, %d changed since and reverted, %d added since and deleted", r.Restored, r.Reverted, r.Deleted)
	actions := map[undo.Kind]string{undo.Restore: "restore", undo.Revert: "revert ", undo.Delete: "delete "}
	for _, c := range changes[:min(len(changes), shownChanges)] {
		p.Linef("  %s %s", actions[c.Kind()], output.QuoteField(c.Key))
	}
	if more := len(changes) - shownChanges; more > 0 {
		p.Linef("  and %d more", more)
	}
}

func (r *undoReport) printDone(p *output.Printer, done undo.Result) {
	p.Linef("Put back %s in %s; --to %d%s takes that back",
		terminal.FormatKeys(int64(done.Keys)), english.Plural(len(done.Revisions), "transaction", ""), r.From, r.ifBackup(" without --from"))
}
