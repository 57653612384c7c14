// SPDX-License-Identifier: Apache-2.0

package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/accessfile"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
)

func accessCommand() *cli.Command {
	return &cli.Command{
		Name:  "access",
		Usage: "Keep users, roles and limits in a file",
		Description: `An access file is YAML or JSON, and has no passwords. Every field is optional:

  authentication: true
  users:
    root: {roles: [root]}
    shop: {roles: [shop]}
  roles:
    shop:
      permissions:
        - {allow: readwrite, prefix: /shop/}
      rate: {writes: 500, bytes: 5MB}
  quotas:
    /shop/: 1GB

allow is read, write or readwrite. The range is prefix, key, or from with an optional to.
A rate counts for each second at each member. A quota includes the history of the keys.

Example:
  cleatctl access export --out access.yaml
  cleatctl access apply access.yaml`,
		Subcommands: []*cli.Command{accessExportCommand(), accessDiffCommand(), accessApplyCommand()},
	}
}

func accessExportCommand() *cli.Command {
	return &cli.Command{
		Name:  "export",
		Usage: "Write users, roles and limits as YAML or JSON",
		Description: `Writes the file that cleatctl access diff and cleatctl access apply read. It has no
password or hash, and the same access always gives the same bytes, so it suits Git.
A name in --out that ends with .json selects JSON.

Example:
  cleatctl access export --out access.yaml`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "out", Usage: "Write to `PATH` instead of standard output"},
			&cli.StringFlag{Name: "format", Usage: "Write `FORMAT`: yaml or json"},
			&cli.BoolFlag{Name: "force", Usage: "Replace an existing file"},
		},
		Action: cmdline.WithoutArguments(accessExport),
	}
}

func accessExport(c *cli.Context) error {
	path, format := cmp.Or(c.String("out"), "-"), strings.ToLower(c.String("format"))
	switch {
	case c.IsSet("out") && c.String("out") == "":
		return cmdline.EmptyFlagError("out")
	case format != "" && format != "yaml" && format != output.JSONFormat:
		return cmdline.Errorf("invalid --format %q: use yaml or json", format)
	}
	if err := output.CheckExportPath(c, path); err != nil {
		return err
	}
	return withConnection(c, func(_ context.Context, s *connect.Session) error {
		stored, err := readAccess(s)
		if err != nil {
			return err
		}
		f := accessfile.Of(stored)
		encode := f.YAML
		impliesJSON := strings.EqualFold(filepath.Ext(path), ".json") ||
			output.IsStdout(path) && s.Out.Format == output.JSONFormat
		if format == output.JSONFormat || format == "" && impliesJSON {
			encode = f.JSON
		}
		if err := output.WritePrivateFile(c.App.Writer, path, encode()); err != nil || output.IsStdout(path) {
			return err
		}
		users, roles, quotas := len(f.Users), len(f.Roles), len(f.Quotas)
		return s.Out.PrintOutcome(map[string]any{"path": path, "users": users, "roles": roles, "quotas": quotas},
			"Exported %s, %s and %s to %s", english.Plural(users, "user", ""),
			english.Plural(roles, "role", ""), english.Plural(quotas, "quota", ""), path)
	})
}

func accessDiffCommand() *cli.Command {
	return &cli.Command{
		Name:      "diff",
		Usage:     "Compare users, roles and limits with a file",
		ArgsUsage: "FILE",
		Description: `Prints what differs: - the cluster, + the file. FILE may be - for standard input.
What the file lacks counts as deleted, as for cleatctl access apply --prune. With
-w json, it prints one object for each difference.

Examples:
  cleatctl access diff access.yaml --exit-code
  cleatctl access diff shop.yaml --prune=false`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "exit-code", Usage: "Exit with 1 if anything differs, and with 2 after an error"},
			&cli.BoolFlag{Name: "prune", Value: true, Usage: "With =false, compare only what the file lists"},
		},
		Action: accessDiff,
	}
}

func accessDiff(c *cli.Context) error {
	differs := false
	err := withPlan(c, func(s *connect.Session, p *accessfile.Plan, _ *admin.ReadAccessResponse) error {
		differs = len(p.Changes) > 0
		return printChanges(s, p.Changes)
	})
	switch {
	case !c.Bool("exit-code"):
		return err
	case err != nil:
		return cmdline.Comparison{Err: err}
	case differs:
		return errors.New("the access differs")
	}
	return nil
}

func accessApplyCommand() *cli.Command {
	return &cli.Command{
		Name:      "apply",
		Usage:     "Give the cluster the users, roles and limits of a file",
		ArgsUsage: "FILE",
		Description: `Shows the difference, and makes the whole change atomically. It is safe to repeat.
FILE may be - for standard input. cleatctl access --help shows its fields.

Each user, role and quota in the file becomes exactly what the file says. The others stay,
unless --prune is set. Authentication changes only if the file names it. Users keep their
passwords, and a new one has none until cleatctl user passwd sets it.

The command first names the connected clients that the change would shut out. If there
are any, it asks on a terminal. It needs an answer or --yes before it prunes most of the
access, turns authentication off, or takes the role root from your own user.

Examples:
  cleatctl access apply shop.yaml
  cleatctl access apply access.yaml --prune --dry-run`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prune", Usage: "Delete the users, roles and quotas that the file does not have"},
			&cli.BoolFlag{Name: "dry-run", Usage: "Only show the difference, errors and warnings"},
			&cli.BoolFlag{Name: "yes", Usage: "Do not ask before pruning most access, or shutting anybody out"},
		},
		Action: func(c *cli.Context) error { return withPlan(c, accessApply) },
	}
}

// accessReport is the JSON form of what apply does.
type accessReport struct {
	plan.Counts
	Changes      []accessfile.Change `json:"changes"`
	AuthRevision uint64              `json:"auth_revision,omitempty"` // absent if nothing was changed
}

func accessApply(s *connect.Session, p *accessfile.Plan, stored *admin.ReadAccessResponse) (err error) {
	if err := p.Check(); err != nil {
		return err
	}
	isJSON := s.Out.Format == output.JSONFormat // the report is the only object then
	if !isJSON {
		if err := printChanges(s, p.Changes); err != nil {
			return err
		}
	}
	noteRemaining(s.CLI, p)
	report := accessReport{Counts: countChanges(p.Changes), Changes: append([]accessfile.Change{}, p.Changes...)}
	if len(p.Changes) > 0 {
		err = confirmPlan(s, p, stored.GetCaller())
	}
	if len(p.Changes) > 0 && err == nil && !s.CLI.Bool("dry-run") {
		report.AuthRevision, err = sendPlan(s, p.Request(stored.GetVersion()))
	}
	if err != nil || !isJSON && report.AuthRevision == 0 {
		return err
	}
	return s.Out.PrintOutcome(report, "Applied at auth revision %d", report.AuthRevision)
}

// withPlan reads the command's file before it connects, and compares it with the cluster.
func withPlan(c *cli.Context, call func(*connect.Session, *accessfile.Plan, *admin.ReadAccessResponse) error) error {
	f, err := readAccessFile(c)
	if err != nil {
		return err
	}
	return withConnection(c, func(_ context.Context, s *connect.Session) error {
		stored, err := readAccess(s)
		if err != nil {
			return err
		}
		p, err := f.Plan(accessfile.Of(stored), c.Bool("prune"))
		if err != nil {
			return err
		}
		return call(s, p, stored)
	})
}

// withConnection sets no deadline, because a question may outlast it. Each request has its own.
func withConnection(c *cli.Context, call connect.Func) error {
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, call)
}

func readAccessFile(c *cli.Context) (*accessfile.File, error) {
	path := c.Args().First()
	if c.NArg() != 1 {
		return nil, cmdline.Errorf("%s needs one FILE, or - for standard input", cmdline.CommandPath(c))
	}
	if path == "-" {
		return accessfile.Read("standard input", c.App.Reader)
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return accessfile.Read(path, file)
}

func readAccess(s *connect.Session) (*admin.ReadAccessResponse, error) {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	return admin.NewAccessClient(s.ActiveConnection()).ReadAccess(ctx, new(admin.ReadAccessRequest))
}

// leastMessageLimit is a size that gRPC accepts at every member. It refuses a smaller request with
// ResourceExhausted only because the member is busy.
const leastMessageLimit = 512 << 10

func sendPlan(s *connect.Session, r *admin.ApplyAccessRequest) (revision uint64, _ error) {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	response, err := admin.NewAccessClient(s.ActiveConnection()).ApplyAccess(ctx, r)
	switch code := cmdline.ErrorCode(err); {
	case err == nil:
		return response.GetAuthRevision(), nil
	case errors.Is(cmdline.EtcdError(err), rpctypes.ErrRequestTooLarge),
		code == codes.ResourceExhausted && proto.Size(r) > leastMessageLimit:
		return 0, cmdline.Explained(fmt.Errorf("nothing was changed: the change is one request of %s: %w: "+
			"apply it in parts, or raise max-request-bytes on all members",
			terminal.FormatBytes(int64(proto.Size(r))), err))
	case code == codes.Unimplemented:
		return 0, cmdline.Explained(err)
	case code == codes.DeadlineExceeded, code == codes.Unavailable:
		return 0, fmt.Errorf("all or nothing of the change was made, and it is safe to repeat the command: %w", err)
	}
	return 0, err
}

// confirmPlan warns of what may be a mistake, and asks once. A script needs --yes only for what
// it could not undo, or what would leave keys without their protection.
func confirmPlan(s *connect.Session, p *accessfile.Plan, caller string) error {
	shutsOut := warnOfPlan(s, p)
	var risks []string
	if deleted := countChanges(p.Changes).Deleted; 2*deleted > p.Before.Len() {
		risks = append(risks, fmt.Sprintf("deletes %d of %d users, roles and quotas", deleted, p.Before.Len()))
	}
	if p.Before.Enabled() && !p.After.Enabled() {
		risks = append(risks, "turns authentication off, so that every client may read and write all keys")
	}
	if patterns := p.Patterns(); len(patterns) > 0 {
		risks = append(risks, "takes the * in "+plan.QuoteKeys(patterns)+" as a character of the keys, not as a pattern")
	}
	if caller != "" && (p.After.Enabled() || p.Before.IsAdmin(caller)) && !p.After.IsAdmin(caller) {
		risks = append(risks,
			fmt.Sprintf("leaves your user %q without the role root, so that you cannot undo it", caller))
	}
	what := "this " + strings.Join(risks, ", and ")
	switch dryRun := s.CLI.Bool("dry-run"); {
	case len(risks) == 0 && shutsOut && !dryRun:
		return terminal.ConfirmIfInteractive(s.CLI, "Apply the file")
	case len(risks) == 0:
		return nil
	case dryRun || s.CLI.Bool("yes"):
		terminal.Note(s.CLI, "warning: %s", what)
		return nil
	case !terminal.IsTerminal(s.CLI.App.Reader):
		return fmt.Errorf("nothing was changed: %s: confirm it with --yes", what)
	}
	terminal.Note(s.CLI, "warning: %s", what)
	return terminal.Confirm(s.CLI, "Apply the file")
}

// noteRemaining says why the cluster will still not do what the file suggests.
func noteRemaining(c *cli.Context, p *accessfile.Plan) {
	users, roles, quotas := p.Unlisted()
	var parts []string
	for i, names := range [][]string{users, roles, quotas} {
		if len(names) > 0 {
			kind := english.PluralWord(len(names), []string{"user", "role", "quota"}[i], "")
			parts = append(parts, kind+" "+plan.QuoteKeys(names))
		}
	}
	if len(parts) > 0 {
		terminal.Note(c, "kept what the file does not have, which --prune would delete: %s", strings.Join(parts, "; "))
	}
	if !p.Before.Enabled() && !p.After.Enabled() && len(p.Changes) > 0 {
		terminal.Note(c, `every client may read and write all keys until the file has "authentication: true"`)
	}
}

func countChanges(changes []accessfile.Change) (n plan.Counts) {
	for _, change := range changes {
		n.Add(change.Kind)
	}
	return n
}

func printChanges(s *connect.Session, changes []accessfile.Change) error {
	if s.Out.Format == output.JSONFormat {
		for _, change := range changes {
			if err := s.Out.Print(output.Result{JSON: change}); err != nil {
				return err
			}
		}
		return nil
	}
	return s.Out.Print(output.Result{Simple: func(p *output.Printer) {
		for _, change := range changes {
			p.Linef("%s", strings.TrimSpace(fmt.Sprint(change.Kind, " ", change.Type, " ", change.Name)))
			for _, line := range change.Removed {
				p.Linef("  - %s", line)
			}
			for _, line := range change.Added {
				p.Linef("  + %s", line)
			}
		}
		p.Linef("%s", countChanges(changes))
	}})
}
