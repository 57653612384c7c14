// SPDX-License-Identifier: Apache-2.0

package files

import (
	"bytes"
	"context"
	"errors"
	"os"

	"github.com/urfave/cli/v2"
	"golang.org/x/text/unicode/norm"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

func diffCommand() *cli.Command {
	return &cli.Command{
		Name:      "diff",
		Usage:     "Compare a prefix with a file, another context or an earlier time",
		ArgsUsage: "FILE | PREFIX",
		Description: `Prints the keys that differ, with the changed lines of their values:

  diff FILE                    - the store, + the file, in any form that apply reads
  diff PREFIX --at TIME        - then, + now
  diff PREFIX --with CONTEXT   - this cluster (at --at, if set), + the other one

With FILE or --exit-code, as in a CI job, it prints values only to a terminal. With
-w json, it prints one object for each key, with key and values in base64.

Examples:
  cleatctl diff app.yaml
  cleatctl diff --prefix /app/ --at '10 minutes ago'
  cleatctl diff --prefix /app/ --context prod --with staging`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "with", Usage: "Compare with the cluster of `CONTEXT`"},
			&cli.StringFlag{Name: "at", Usage: "Compare with the state at `TIME` or a revision"},
			&cli.StringFlag{Name: "prefix", Usage: "Compare `PREFIX`, instead of the argument or the file's own"},
			cmdline.RawPrefixFlag(),
			nestedFlag(),
			keysOnlyFlag(),
			&cli.BoolFlag{Name: "exit-code", Usage: "Exit with 1 if anything differs, and with 2 after an error"},
		},
		Action: runDiff,
	}
}

func keysOnlyFlag() cli.Flag {
	return &cli.BoolFlag{Name: "keys-only", Usage: "Print no values; with =false, print them without a terminal too"}
}

// showsValues keeps values out of logs. A plan or a check for drift prints keys that its user has
// not named, such as a secret that only the store has. A plain comparison of two stored states is a
// request for their values, as get is.
func showsValues(c *cli.Context) bool {
	if c.IsSet("keys-only") {
		return !c.Bool("keys-only")
	}
	isRead := comparesStores(c) && !c.Bool("exit-code")
	isCI := os.Getenv("CI") != "" // some runners give their jobs a terminal
	return isRead || terminal.IsTerminal(c.App.Writer) && !isCI
}

func comparesStores(c *cli.Context) bool { return c.IsSet("with") || c.IsSet("at") }

func runDiff(c *cli.Context) error {
	compare := diffFile
	if comparesStores(c) {
		compare = diffStores
	}
	var counts plan.Counts
	switch err := compare(c, &counts); {
	case !c.Bool("exit-code"):
		return err
	case err != nil:
		return cmdline.Comparison{Err: err}
	case counts.Total() > 0:
		return errors.New("the keys differ")
	}
	return nil
}

func diffFile(c *cli.Context, counts *plan.Counts) error {
	if c.NArg() == 0 && c.IsSet("prefix") {
		return cmdline.Errorf("diff needs something to compare %q with: add FILE, --at TIME or --with CONTEXT",
			c.String("prefix"))
	}
	if c.NArg() != 1 {
		return cmdline.Errorf("diff needs FILE, or PREFIX with --at TIME or --with CONTEXT")
	}
	f, err := readKeyFile(c)
	if err != nil {
		return err
	}
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, func(_ context.Context, s *connect.Session) error {
		_, p, err := planFile(s, f, true)
		if err != nil {
			return err
		}
		*counts = countChanges(p.Changes)
		return printDifferences(s, p.Changes)
	})
}

func diffStores(c *cli.Context, counts *plan.Counts) error {
	prefix, given := prefixArgument(c)
	if !given {
		return cmdline.Errorf("diff needs one PREFIX, and no file, with --at or --with")
	}
	if c.IsSet("with") && c.String("with") == "" {
		return cmdline.EmptyFlagError("with")
	}
	return connect.WithMoment(c, "at", func(s *connect.Session, at connect.Moment) (err error) {
		other := s
		if c.IsSet("with") {
			other, err = s.OpenContext(c.String("with"))
			if err != nil {
				return err
			}
			defer other.Close()
		}
		read := 0
		from, to := prefixAt(s, prefix, at.Revision), prefixAt(other, prefix, 0)
		to.Context = c.String("with")
		to.Progress = func(keys int) { read += keys }
		err = plan.Diff(c.Context, from, to, func(change plan.Change) error {
			counts.Add(change.Kind)
			return printDifference(s, change)
		})
		if err != nil {
			return err
		}
		if read+counts.Total() == 0 {
			terminal.Note(c, "no key begins with %q on either side%s", prefix, suggestPrefix(s, prefix))
		} else if counts.Total() == 0 {
			noteEqualSides(s, other, prefix, at.Revision)
		}
		return printCounts(s, *counts)
	})
}

func countChanges(changes []plan.Change) (n plan.Counts) {
	for _, change := range changes {
		n.Add(change.Kind)
	}
	return n
}

func printDifferences(s *connect.Session, changes []plan.Change) error {
	for _, change := range changes {
		if err := printDifference(s, change); err != nil {
			return err
		}
	}
	return printCounts(s, countChanges(changes))
}

func printCounts(s *connect.Session, n plan.Counts) error {
	if s.Out.Format == output.JSONFormat {
		return nil
	}
	if n.Total() > 0 && !showsValues(s.CLI) && !s.CLI.IsSet("keys-only") && terminal.StderrIsTerminal(s.CLI) {
		terminal.Note(s.CLI, "the values are hidden: add --keys-only=false to print them")
	}
	return s.Out.Printf("%s", n)
}

// keyDifference is the JSON form of a change.
type keyDifference struct {
	Kind plan.Kind `json:"kind"`
	Key  []byte    `json:"key"`
	Old  []byte    `json:"old,omitempty"`
	New  []byte    `json:"new,omitempty"`
}

func differenceOf(s *connect.Session, change plan.Change) keyDifference {
	if !showsValues(s.CLI) {
		change.Old, change.New = nil, nil
	}
	return keyDifference{change.Kind, []byte(change.Key), change.Old, change.New}
}

func printDifference(s *connect.Session, change plan.Change) error {
	d := differenceOf(s, change)
	return s.Out.Print(output.Result{JSON: d, Simple: d.print})
}

func (d keyDifference) print(p *output.Printer) {
	if norm.NFC.IsNormal(d.Key) {
		p.Linef("%s %s", d.Kind, usertext.Printable(string(d.Key)))
	} else { // it looks like another key
		p.Linef("%s %+q", d.Kind, d.Key)
	}
	if !plan.IsText(d.Old) || !plan.IsText(d.New) {
		p.Linef("  binary, from %d to %d bytes", len(d.Old), len(d.New))
		if d.Kind == plan.Changed {
			printDifferentBytes(p, d.Old, d.New)
		}
		return
	}
	// Most values have no final newline, so only a difference is worth a mention.
	newlineDiffers := bytes.HasSuffix(d.Old, []byte("\n")) != bytes.HasSuffix(d.New, []byte("\n"))
	for _, hunk := range plan.CompareLines(d.Old, d.New) {
		if hunk[0].Old > 1 {
			p.Linef("  @ line %d", hunk[0].Old)
		}
		for i, text := range hunk.Format() {
			p.Linef("  %s", text)
			if hunk[i].NoNewline && newlineDiffers {
				p.Linef(`  \ no newline at the end`)
			}
		}
	}
	if newlineDiffers && min(len(d.Old), len(d.New)) == 0 {
		p.Linef(`  \ newline at the end`)
	}
}

// printDifferentBytes prints what lies between the common beginning and the common end.
func printDifferentBytes(p *output.Printer, before, after []byte) {
	const shown = 1 << 10
	start := 0
	for ; len(before) > 0 && len(after) > 0 && before[0] == after[0]; start++ {
		before, after = before[1:], after[1:]
	}
	for len(before) > 0 && len(after) > 0 && before[len(before)-1] == after[len(after)-1] {
		before, after = before[:len(before)-1], after[:len(after)-1]
	}
	p.Linef("  @ byte %d\n  - %+q\n  + %+q", start, before[:min(len(before), shown)], after[:min(len(after), shown)])
	if max(len(before), len(after)) > shown {
		p.Linef("  and more, which -w json shows")
	}
}
