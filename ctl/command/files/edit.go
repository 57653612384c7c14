// SPDX-License-Identifier: Apache-2.0

package files

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/shell"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

func editCommand() *cli.Command {
	return &cli.Command{
		Name:      "edit",
		Usage:     "Edit a key or a prefix in your editor",
		ArgsUsage: "KEY",
		Description: `Opens the value in $VISUAL or $EDITOR, and writes it back unless the key has changed
meanwhile. If anything fails, the error names the file that keeps your edit.

A key keeps its lease. A final newline, CRLF or byte order mark that the value did not
have is removed. An empty file cancels the edit.

Examples:
  cleatctl edit /app/config.json
  EDITOR='code --wait' cleatctl edit --prefix /app/`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prefix", Usage: "Edit all keys that begin with KEY as YAML; removing one deletes it"},
			&cli.BoolFlag{Name: "yes", Usage: "Do not ask before deleting most keys, or making JSON or YAML invalid"},
			cmdline.RawPrefixFlag(),
			keysOnlyFlag(),
		},
		Action: runEdit,
	}
}

// draft is what a user edits.
type draft struct {
	from  *plan.Content
	name  string // of the file, whose extension selects the editor's syntax
	text  []byte
	parse func(path string, edited []byte) (*keyfile.File, error)
	retry string // the arguments that write the kept file, without the path
	raw   bool   // the file is one value, so what the editor adds must be removed
}

func runEdit(c *cli.Context) error {
	if c.NArg() != 1 || c.Args().First() == "" && !c.Bool("prefix") {
		return cmdline.Errorf("edit needs one KEY")
	}
	editor, err := chooseEditor(c)
	if err != nil {
		return err
	}
	connect.LiftRequestLimit(c)
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, func(_ context.Context, s *connect.Session) error {
		read := draftOfKey
		if c.Bool("prefix") {
			read = draftOfPrefix
		}
		d, err := read(s, c.Args().First())
		if err != nil {
			return err
		}
		return editDraft(s, editor, d)
	})
}

func chooseEditor(c *cli.Context) (string, error) {
	switch editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR")); {
	case editor != "":
		return editor, nil
	case runtime.GOOS == "windows":
		return "notepad", nil
	case !terminal.IsTerminal(c.App.Reader):
		return "", cmdline.Errorf("edit needs a terminal or $EDITOR: in a script, use put or apply")
	}
	return "vi", nil
}

var keyExtension = regexp.MustCompile(`\.\w{1,10}$`)

func draftOfKey(s *connect.Session, key string) (*draft, error) {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	response, err := s.Get(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("read %q: %w", key, err)
	}
	var value []byte
	put := "put"
	if len(response.Kvs) > 0 {
		value = response.Kvs[0].GetValue()
		if response.Kvs[0].GetLease() != 0 {
			put += " --ignore-lease"
		}
	} else {
		terminal.Note(s.CLI, "%q does not exist yet", key)
	}
	if !plan.IsText(value) {
		return nil, fmt.Errorf("the value of %q is binary: use --prefix to edit it in base64", key)
	}
	return &draft{
		from:  &plan.Content{Prefix: key, Revision: response.Header.GetRevision(), Records: response.Kvs},
		name:  "value" + cmp.Or(keyExtension.FindString(key), "."+cmp.Or(plan.EditSyntax(key, value), "txt")),
		text:  value,
		retry: put + " -- " + output.ShellWord(key) + " <", raw: true,
		parse: func(path string, saved []byte) (*keyfile.File, error) {
			saved = plan.TrimEdit(value, saved)
			if !plan.IsText(saved) {
				return nil, fmt.Errorf("%s is not UTF-8 text: save it in UTF-8", path)
			}
			return &keyfile.File{Entries: []keyfile.Entry{{Value: saved}}}, nil
		},
	}, nil
}

func draftOfPrefix(s *connect.Session, prefix string) (*draft, error) {
	from, err := readPrefix(s, prefix, 0, plan.Limit{})
	if err != nil {
		return nil, err
	}
	if err := from.Check(); err != nil {
		return nil, err
	}
	if len(from.Records) == 0 {
		noteEmptyPrefix(s, prefix, 0)
	}
	retry, exported := "apply --prune", from.File(false)
	if from.Raw {
		retry += " --raw-prefix"
	}
	text := exported.YAML()
	if omitted := len(from.Records) - len(exported.Entries); omitted > 0 {
		text = fmt.Appendf(nil, "# Not shown: %s on leases.\n%s", terminal.FormatKeys(int64(omitted)), text)
	}
	if len(text) > keyfile.MaxBytes {
		return nil, keyfile.ErrTooLarge
	}
	return &draft{
		from: from, name: "keys.yaml", text: text, retry: retry,
		parse: func(path string, edited []byte) (*keyfile.File, error) {
			f, err := keyfile.Parse(path, edited)
			if err == nil && f.HasPrefix && f.Prefix != prefix {
				return nil, fmt.Errorf("edit cannot change the prefix from %q to %q", prefix, f.Prefix)
			}
			return f, err
		},
	}, nil
}

// editDraft lets the user edit the draft in a temporary file, and writes the result. It
// removes the file only if that has no edit, or the edit is in the store.
func editDraft(s *connect.Session, editor string, d *draft) error {
	dir, err := os.MkdirTemp("", "cleatctl-edit-") // private, also for the editor's swap files
	if err != nil {
		return err
	}
	path := filepath.Join(dir, d.name)
	if err := os.WriteFile(path, d.text, 0o600); err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	err = runEditor(s.CLI, editor, path)
	limit := int64(keyfile.MaxBytes)
	if d.raw {
		limit = usertext.MaxRequest
	}
	edited, unreadable := usertext.ReadFileUpTo(path, limit) // after an error the file stays
	switch unchanged := bytes.Equal(edited, d.text); {
	case unreadable != nil:
		return errors.Join(err, unreadable)
	case unchanged && err == nil:
		terminal.Note(s.CLI, "the file was not changed; a graphical editor must wait, as in EDITOR='code --wait'")
		_, err = writePlan(s, d.from, new(plan.Plan), new(applyRecord))
	case unchanged || len(bytes.Trim(usertext.Decode(edited), "\r\n")) == 0:
		err = cmp.Or(err, errors.New("canceled, because the file is empty: use put or del to clear a key"))
	default:
		if err == nil {
			err = saveDraft(s, d, path, edited)
		}
		if err != nil {
			return errors.Join(err, d.keep(s.CLI, path, edited))
		}
		return os.RemoveAll(dir)
	}
	if os.Remove(path) != nil || os.Remove(dir) != nil { // such as the swap file of an editor that crashed
		terminal.Note(s.CLI, "the editor left files in %s", dir)
	}
	return err
}

// keep prepares the file for the command that its error recommends.
func (d *draft) keep(c *cli.Context, path string, edited []byte) (err error) {
	if !d.raw && !d.keepsPrefix(path, edited) {
		return fmt.Errorf("your edit is in %s", path) // apply would prune keys that the user has not seen
	}
	if d.raw {
		err = output.WritePrivateFile(nil, path, plan.TrimEdit(d.text, edited))
	}
	return errors.Join(err, fmt.Errorf("your edit is in %s: check it, and write it with cleatctl %s%s %s", path, repeatConnection(c), d.retry, output.ShellWord(path)))
}

// keepsPrefix reports whether the edited YAML, even if it is invalid, names the draft's prefix.
func (d *draft) keepsPrefix(path string, edited []byte) bool {
	if f, err := keyfile.Parse(path, edited); err == nil {
		_, refused := d.from.Plan(f, true)
		return f.HasPrefix && f.Prefix == d.from.Prefix && refused == nil
	}
	return slices.EqualFunc(prefixField.FindAll(d.text, -1), prefixField.FindAll(plan.TrimEdit(d.text, edited), -1), bytes.Equal)
}

var prefixField = regexp.MustCompile(`(?m)^prefix:.*(\n+ .*)*`)

// repeatConnection returns the command line's flags that select the cluster and the user,
// without passwords and tokens.
func repeatConnection(c *cli.Context) (flags string) {
	for _, name := range []string{"context", "socket", "endpoints", "discovery-srv", "discovery-srv-name", "cacert", "cert", "key", "user"} {
		if cmdline.SourceOf(c, name) != cmdline.FromCommandLine {
			continue
		}
		value := c.String(name)
		switch name {
		case "endpoints":
			value = strings.Join(c.StringSlice(name), ",")
		case "user":
			value, _, _ = strings.Cut(value, ":")
		}
		flags += "--" + name + " " + output.ShellWord(value) + " "
	}
	return flags
}

func runEditor(c *cli.Context, editor, path string) error {
	_, stop := signal.NotifyContext(c.Context, os.Interrupt) // Ctrl-C is meant for the editor
	defer stop()
	run := shell.Foreground(editor, path)
	run.Stdin, run.Stdout, run.Stderr = c.App.Reader, c.App.Writer, c.App.ErrWriter
	if !terminal.IsTerminal(run.Stdout) {
		run.Stdout = run.Stderr // keeps the screen out of a piped result
	}
	if err := run.Run(); err != nil {
		return fmt.Errorf("nothing was written: editor %q: %w", editor, err)
	}
	return nil
}

func saveDraft(s *connect.Session, d *draft, path string, edited []byte) error {
	f, err := d.parse(path, edited)
	if err != nil {
		return err
	}
	p, err := d.from.Plan(f, true)
	if err != nil {
		return err
	}
	// A signal, such as Ctrl-C at the prompt, leaves no chance to name the file later.
	terminal.Note(s.CLI, "keeping %s until your edit is written", path)
	if err := showPlan(s, p); err != nil {
		return err
	}
	if err := confirmSyntax(s, p); err != nil {
		return err
	}
	_, err = writePlan(s, d.from, p, new(applyRecord))
	return err
}

// confirmSyntax warns before valid JSON or YAML is replaced by invalid text, and asks on a terminal.
func confirmSyntax(s *connect.Session, p *plan.Plan) error {
	broken := false
	for _, c := range p.Changes {
		if warning := plan.EditWarning(c.Key, c.Old, c.New); warning != "" && c.Kind == plan.Changed {
			terminal.Note(s.CLI, "%q: %s", c.Key, warning)
			broken = true
		}
	}
	if !broken || s.CLI.Bool("yes") || !terminal.IsTerminal(s.CLI.App.Reader) {
		return nil
	}
	return terminal.Confirm(s.CLI, "Write invalid text")
}
