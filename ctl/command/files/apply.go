// SPDX-License-Identifier: Apache-2.0

package files

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
)

func applyCommand() *cli.Command {
	return &cli.Command{
		Name:      "apply",
		Usage:     "Write the keys of a file that differ from the store",
		ArgsUsage: "FILE",
		Description: `Shows the difference, and writes it in one transaction if it fits. FILE is an export,
or - for standard input. With --prefix it may also be nested YAML or JSON, or a .env file.
Values are shown only on a terminal, so that the log of a CI job gets no secrets.

Changes that others made after the export are kept and named. The command refuses to
overwrite them, and to apply another cluster's export. It records on this machine what it
wrote from FILE, so you can edit or revert FILE and apply it again.

For a file that you keep in Git, use export --git. A file without a revision always wins:
after apply --prune, the store has exactly its keys, whoever changed them.

Examples:
  cleatctl apply app.yaml --prune --dry-run
  cleatctl apply .env --prefix /app/
  cleatctl apply staging.yaml --context prod --force`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prune", Usage: "Delete the keys that the file does not have, except those on leases"},
			&cli.BoolFlag{Name: "dry-run", Usage: "Only show the difference and check for conflicts"},
			&cli.StringFlag{Name: "prefix", Usage: "Write below `PREFIX` instead of the file's own"},
			cmdline.RawPrefixFlag(),
			nestedFlag(),
			&cli.StringFlag{Name: "since", Usage: "Protect the changes after `TIME` or a revision, instead of after the export"},
			&cli.BoolFlag{Name: "force", Usage: "Overwrite the changes of others, and accept the export of another cluster"},
			&cli.BoolFlag{Name: "yes", Usage: "Do not ask before pruning most keys, or with an empty prefix"},
			keysOnlyFlag(),
			&cli.IntFlag{Name: "max-txn-ops", Value: plan.DefaultMaxOps, Usage: "Change at most `N` keys in one transaction"},
		},
		Action: runApply,
	}
}

func nestedFlag() cli.Flag {
	return &cli.BoolFlag{Name: "nested", Usage: "Read nested YAML or JSON even if it has the fields of an export"}
}

func runApply(c *cli.Context) error {
	switch {
	case c.NArg() != 1:
		return cmdline.Errorf("apply needs one FILE or directory, or - for standard input")
	case c.Int("max-txn-ops") < 1:
		return cmdline.Errorf("invalid --max-txn-ops %d: use a positive number", c.Int("max-txn-ops"))
	case c.Bool("force") && c.IsSet("since"):
		return cmdline.Errorf("--force and --since cannot be combined")
	}
	f, err := readKeyFile(c)
	if err != nil {
		return err
	}
	connect.LiftRequestLimit(c)
	return connect.WithMoment(c, "since", func(s *connect.Session, since connect.Moment) error {
		return applyFile(s, f, since.Revision)
	})
}

// readKeyFile reads the command's argument.
func readKeyFile(c *cli.Context) (*keyfile.File, error) {
	path, prefix := c.Args().First(), c.String("prefix")
	if c.IsSet("prefix") && prefix == "" {
		return nil, cmdline.EmptyFlagError("prefix")
	}
	f, err := parseKeyFile(c, path)
	switch {
	case errors.Is(err, os.ErrNotExist) && cmdline.CommandPath(c) == "diff":
		return nil, fmt.Errorf("%w: if it is a prefix, add --at TIME or --with CONTEXT", err)
	case err != nil:
		return nil, err
	case prefix == "" && !f.HasPrefix:
		return nil, cmdline.Errorf("%s does not name its prefix: use --prefix PREFIX", path)
	case f.HasPrefix && prefix != "" && prefix != f.Prefix:
		f.Revision = 0 // it says nothing about the other prefix
	}
	return f, nil
}

func parseKeyFile(c *cli.Context, path string) (*keyfile.File, error) {
	if path == "-" {
		return keyfile.Read("standard input", c.App.Reader, c.Bool("nested"))
	}
	if namesDirectory(path) {
		f, skipped, err := keyfile.ReadTree(path)
		if len(skipped) > 0 {
			terminal.Note(c, "ignored hidden and backup files: %s", plan.QuoteKeys(skipped))
		}
		return f, err
	}
	if strings.EqualFold(filepath.Base(path), keyfile.Index) {
		return nil, cmdline.Errorf("%s is only a part of a tree: use the directory %q", path, filepath.Dir(path))
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return keyfile.Read(path, file, c.Bool("nested"))
}

func planFile(s *connect.Session, f *keyfile.File, prune bool) (*plan.Content, *plan.Plan, error) {
	now, err := readPrefix(s, cmp.Or(s.CLI.String("prefix"), f.Prefix), 0, plan.Limit{})
	if err == nil && f.IsEnv {
		err = f.MatchVariables(now.File(true))
	}
	if err != nil {
		return nil, nil, err
	}
	if len(now.Records)+len(f.Entries) == 0 {
		terminal.Note(s.CLI, "the file has no keys, and no key begins with %q%s", now.Prefix, suggestPrefix(s, now.Prefix))
	}
	p, err := now.Plan(f, prune)
	if err == nil && prune && p.Leased > 0 {
		terminal.Note(s.CLI, "ignored %s on leases that the file does not have", terminal.FormatKeys(int64(p.Leased)))
	}
	return now, p, err
}

// applyFile merges the file against a revision, or overwrites the store if that is zero.
func applyFile(s *connect.Session, f *keyfile.File, since int64) error {
	exported := f.Revision
	if s.CLI.Bool("force") {
		f.Revision = 0
	}
	since = cmp.Or(since, f.Revision)
	now, p, err := planFile(s, f, s.CLI.Bool("prune"))
	if err != nil {
		return err
	}
	connect.AdviseFolder(s.CLI, now.Prefix)
	record := openRecord(s.CLI, now, exported)
	refusal := merge(s, f, since, now, p, &record.Applied)
	if err := showPlan(s, p); err != nil {
		return err
	}
	noteUnlisted(s.CLI, f, now.Prefix, p.Kept)
	if refusal != nil {
		return refusal
	}
	noteTheirs(s.CLI, p.Theirs, since)

	done, err := writePlan(s, now, p, record)
	if errors.As(err, new(*plan.ConflictError)) {
		return fmt.Errorf("%w: run the command with --dry-run to see the new difference", err)
	}
	if err != nil && done.Keys+done.Unknown > 0 {
		return fmt.Errorf("%w; it is safe to repeat the command, which writes only what still differs", err)
	}
	if err == nil && !s.CLI.Bool("dry-run") {
		record.Complete(now, f.Entries, exported)
		record.save(s.CLI)
	}
	needsSince := f.Revision != 0 && !record.persists()
	if err == nil && needsSince && done.Keys > 0 && len(p.Theirs) == 0 {
		noteNextApply(s, f, now, done.Revisions)
	}
	return err
}

// noteUnlisted names the keys that stay because --prune is not set.
func noteUnlisted(c *cli.Context, f *keyfile.File, prefix string, keys []string) {
	var elements, others []string
	for _, key := range keys {
		if f.IsBeyondList(key[len(prefix):]) {
			elements = append(elements, key)
		} else {
			others = append(others, key)
		}
	}
	if len(elements) > 0 {
		terminal.Note(c, "a list is shorter in the file than in the store, so applications still read %s: "+
			"to delete all keys that the file does not have, run %s", plan.QuoteKeys(elements), repeatApply(c, "prune"))
	}
	if len(others) > 0 {
		terminal.Note(c, "the store has %s that the file does not, which --prune would delete: %s",
			terminal.FormatKeys(int64(len(others))), plan.QuoteKeys(others))
	}
}

// noteTheirs names the keys in which the store differs from the file after a merge.
func noteTheirs(c *cli.Context, keys []string, since int64) {
	if len(keys) == 0 {
		return
	}
	terminal.Note(c, "the store still differs from the file: kept %s, which %s changed after revision %d",
		plan.QuoteKeys(keys), otherWriter, since)
	terminal.Note(c, "export again to get these changes, or overwrite them with %s", repeatApply(c, "force"))
}

// repeatApply returns the command line with one more switch. It omits --yes, and --since,
// which cannot be combined with --force.
func repeatApply(c *cli.Context, added string) string {
	path := c.Args().First()
	if path != "-" && strings.HasPrefix(path, "-") {
		path = "./" + path
	}
	line := "cleatctl " + repeatConnection(c) + "apply " + output.ShellWord(path)
	for _, name := range []string{"prefix", "max-txn-ops"} {
		if c.IsSet(name) {
			line += " --" + name + " " + output.ShellWord(c.String(name))
		}
	}
	for _, name := range []string{"raw-prefix", "nested", "keys-only", "prune", "dry-run", "force"} {
		if c.Bool(name) || name == added {
			line += " --" + name
		}
	}
	return line
}

// showPlan prints the differences. In JSON it prints nothing, because the result is the only
// object there.
func showPlan(s *connect.Session, p *plan.Plan) (err error) {
	if s.Out.Format != output.JSONFormat {
		err = printDifferences(s, p.Changes)
	}
	return err
}

// applyReport is the JSON form of what apply and edit do.
type applyReport struct {
	plan.Counts
	Changes   []keyDifference `json:"changes"`
	Kept      [][]byte        `json:"kept,omitempty"`      // keys that a merge left as others changed them
	From      int64           `json:"from"`                // the revision that was compared
	Revisions []int64         `json:"revisions,omitempty"` // of the transactions; empty if nothing was written
}

// writePlan makes the changes, unless --dry-run is set, and prints the result.
func writePlan(s *connect.Session, from *plan.Content, p *plan.Plan, record *applyRecord) (done plan.WriteResult, err error) {
	report := applyReport{Counts: countChanges(p.Changes), From: from.Revision}
	writer, writes := plan.Writer{Client: s.Client, Timeout: s.CLI.Duration("command-timeout"), MaxOps: s.CLI.Int("max-txn-ops")}, p.Writes()
	writer.NoSplit = writer.Atomic(writes)
	if !writer.NoSplit {
		terminal.Note(s.CLI, "this change is not atomic: %d keys do not fit into one transaction", len(writes))
	}
	if !s.CLI.Bool("dry-run") {
		if err := confirmPrune(s, from.Prefix, report.Deleted, len(from.Records)-p.Leased); err != nil {
			return done, err
		}
		record.Begin(writes)
		record.save(s.CLI)
		done, err = sendWrites(s, writer, writes)
		record.Finish(writes, done)
		record.save(s.CLI)
		if err != nil {
			return done, err
		}
	}
	switch n := len(done.Revisions); {
	case s.Out.Format == output.JSONFormat:
		report.Revisions = done.Revisions
		for _, key := range p.Theirs {
			report.Kept = append(report.Kept, []byte(key))
		}
		report.Changes = output.Map(p.Changes, func(change plan.Change) keyDifference { return differenceOf(s, change) })
		err = s.Out.Print(output.Result{JSON: report})
	case n > 0:
		err = s.Out.Printf("Wrote %s in %s, at revision %d", terminal.FormatKeys(int64(done.Keys)), english.Plural(n, "transaction", ""), done.Revisions[n-1])
	}
	return done, err
}

// confirmPrune asks if the deletes suggest a wrong prefix or an incomplete file.
func confirmPrune(s *connect.Session, prefix string, deleted, all int) error {
	if deleted == 0 || s.CLI.Bool("yes") || prefix != "" && 2*deleted <= all {
		return nil
	}
	what := fmt.Sprintf("%d of %s below %q", deleted, terminal.FormatKeys(int64(all)), prefix)
	if !terminal.IsTerminal(s.CLI.App.Reader) {
		return fmt.Errorf("nothing was written: this deletes %s: confirm it with --yes", what)
	}
	return terminal.Confirm(s.CLI, "Delete "+what)
}

// sendWrites makes the writes and shows their progress. Its error says what was written,
// also after an interrupt.
func sendWrites(s *connect.Session, writer plan.Writer, writes []plan.Write) (plan.WriteResult, error) {
	ctx, stop := connect.Interruptible(s.CLI)
	defer stop()
	shown := terminal.StartProgress(s.CLI, "Writing", terminal.FormatKeys)
	defer shown.Close()
	shown.Set(0, int64(len(writes)))
	writer.Progress = shown.Add
	done, err := writer.Apply(ctx, writes)
	if errors.Is(err, plan.ErrTxnTooLarge) {
		return done, fmt.Errorf("nothing was written: %w: raise the members' limits, or use apply --max-txn-ops %d, which is not atomic", err, len(writes)/2)
	}
	if conflict, ok := errors.AsType[*plan.ConflictError](err); ok {
		return done, fmt.Errorf("%s: %w", describeWritten(done, writes), conflict)
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", describeWritten(done, writes), connect.Interrupted(ctx, fmt.Errorf("write %w", err)))
	}
	return done, err
}

func describeWritten(done plan.WriteResult, writes []plan.Write) string {
	var parts []string
	if done.Keys > 0 {
		parts = append(parts, fmt.Sprintf("wrote %d of %d keys (puts before deletes, up to %q)", done.Keys, len(writes), writes[done.Keys-1].Key))
	}
	if done.Unknown > 0 {
		parts = append(parts, fmt.Sprintf("the outcome of a transaction with %s is unknown", terminal.FormatKeys(int64(done.Unknown))))
	}
	return cmp.Or(strings.Join(parts, ", and "), "nothing was written")
}
