// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"

	"github.com/urfave/cli/v2"
	"golang.org/x/text/unicode/norm"

	"github.com/cleatd/cleat/ctl/internal/linediff"
	"github.com/cleatd/cleat/ctl/internal/plan"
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

With -w json, it prints one object for each key, with key and values in base64.

Examples:
  cleatctl diff app.yaml
  cleatctl diff /app/ --at '10 minutes ago'
  cleatctl diff /app/ --context prod --with staging`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "with", Usage: "Compare with the cluster of `CONTEXT`"},
			&cli.StringFlag{Name: "at", Usage: "Compare with the state at `TIME` or a revision"},
			&cli.StringFlag{Name: "prefix", Usage: "Compare `PREFIX` instead of the file's own"},
			rawPrefixFlag(),
			nestedFlag(),
			&cli.BoolFlag{Name: "keys-only", Usage: "Print keys without their values"},
			&cli.BoolFlag{Name: "exit-code", Usage: "Exit with 1 if anything differs, and with 2 after an error"},
		},
		Action: runDiff,
	}
}

func runDiff(c *cli.Context) error {
	compare := diffFile
	if c.IsSet("with") || c.IsSet("at") {
		compare = diffStores
	}
	var counts changeCounts
	switch err := compare(c, &counts); {
	case !c.Bool("exit-code"):
		return err
	case err != nil:
		return comparisonError{err: err}
	case counts.total() > 0:
		return errors.New("the keys differ")
	}
	return nil
}

// comparisonError is a failure of diff --exit-code. It has another exit code than a
// difference, as in diff(1).
type comparisonError struct{ err error }

func (e comparisonError) Error() string { return e.err.Error() }

func (e comparisonError) Unwrap() error { return e.err }

func diffFile(c *cli.Context, counts *changeCounts) error {
	if c.NArg() != 1 {
		return usageErrorf("diff needs FILE, or PREFIX with --at TIME or --with CONTEXT")
	}
	f, err := readKeyFile(c)
	if err != nil {
		return err
	}
	return withConnection(c, adminFormats, chooseDialer, func(_ context.Context, s *session) error {
		_, p, err := s.planFile(f, true)
		if err != nil {
			return err
		}
		counts.add(p.Changes...)
		return s.printDifferences(p.Changes)
	})
}

func diffStores(c *cli.Context, counts *changeCounts) error {
	if c.NArg() > 1 || c.IsSet("prefix") == (c.NArg() == 1) {
		return usageErrorf("diff needs one PREFIX, and no file, with --at or --with")
	}
	if c.IsSet("with") && c.String("with") == "" {
		return errEmptyFlag("with")
	}
	return withMoment(c, "at", func(s *session, at moment) (err error) {
		other := s
		if c.IsSet("with") {
			if other, err = s.openContext(c.String("with")); err != nil {
				return err
			}
			defer other.Close()
		}
		prefix, read := cmp.Or(c.Args().First(), c.String("prefix")), 0
		from, to := s.prefixAt(prefix, at.Revision), other.prefixAt(prefix, 0)
		to.Context = c.String("with")
		to.Progress = func(keys int) { read += keys }
		err = plan.Diff(c.Context, from, to, func(change plan.Change) error {
			counts.add(change)
			return s.printDifference(change)
		})
		if err != nil {
			return err
		}
		if read+counts.total() == 0 {
			note(c, "no key begins with %q on either side", prefix)
		}
		return s.printCounts(*counts)
	})
}

type changeCounts struct {
	Added   int `json:"added"`
	Changed int `json:"changed"`
	Deleted int `json:"deleted"`
}

func (n *changeCounts) add(changes ...plan.Change) {
	for _, change := range changes {
		switch change.Kind {
		case plan.Added:
			n.Added++
		case plan.Changed:
			n.Changed++
		case plan.Deleted:
			n.Deleted++
		}
	}
}

func (n *changeCounts) total() int { return n.Added + n.Changed + n.Deleted }

func (s *session) printDifferences(changes []plan.Change) error {
	for _, change := range changes {
		if err := s.printDifference(change); err != nil {
			return err
		}
	}
	var counts changeCounts
	counts.add(changes...)
	return s.printCounts(counts)
}

func (s *session) printCounts(n changeCounts) error {
	switch {
	case s.out.format == jsonFormat:
		return nil
	case n.total() == 0:
		return s.out.printf("No changes")
	}
	return s.out.printf("%d added, %d changed, %d deleted", n.Added, n.Changed, n.Deleted)
}

// keyDifference is the JSON form of a change.
type keyDifference struct {
	Kind plan.Kind `json:"kind"`
	Key  []byte    `json:"key"`
	Old  []byte    `json:"old,omitempty"`
	New  []byte    `json:"new,omitempty"`
}

func (s *session) differenceOf(change plan.Change) keyDifference {
	if s.c.Bool("keys-only") {
		change.Old, change.New = nil, nil
	}
	return keyDifference{change.Kind, []byte(change.Key), change.Old, change.New}
}

func (s *session) printDifference(change plan.Change) error {
	d := s.differenceOf(change)
	return s.out.print(printable{json: d, simple: d.print})
}

func (d keyDifference) print(p *printer) {
	if norm.NFC.IsNormal(d.Key) {
		p.linef("%s %s", d.Kind, usertext.Printable(string(d.Key)))
	} else { // it looks like another key
		p.linef("%s %+q", d.Kind, d.Key)
	}
	if !linediff.IsText(d.Old) || !linediff.IsText(d.New) {
		p.linef("  binary, from %d to %d bytes", len(d.Old), len(d.New))
		if d.Kind == plan.Changed {
			printDifferentBytes(p, d.Old, d.New)
		}
		return
	}
	// Most values have no final newline, so only a difference is worth a mention.
	newlineDiffers := bytes.HasSuffix(d.Old, []byte("\n")) != bytes.HasSuffix(d.New, []byte("\n"))
	for _, hunk := range linediff.Compare(d.Old, d.New) {
		if hunk[0].Old > 1 {
			p.linef("  @ line %d", hunk[0].Old)
		}
		for i, text := range hunk.Format() {
			p.linef("  %s", text)
			if hunk[i].NoNewline && newlineDiffers {
				p.linef(`  \ no newline at the end`)
			}
		}
	}
	if newlineDiffers && min(len(d.Old), len(d.New)) == 0 {
		p.linef(`  \ newline at the end`)
	}
}

// printDifferentBytes prints what lies between the common beginning and the common end.
func printDifferentBytes(p *printer, before, after []byte) {
	const shown = 1 << 10
	start := 0
	for ; len(before) > 0 && len(after) > 0 && before[0] == after[0]; start++ {
		before, after = before[1:], after[1:]
	}
	for len(before) > 0 && len(after) > 0 && before[len(before)-1] == after[len(after)-1] {
		before, after = before[:len(before)-1], after[:len(after)-1]
	}
	p.linef("  @ byte %d\n  - %+q\n  + %+q", start, before[:min(len(before), shown)], after[:min(len(after), shown)])
	if max(len(before), len(after)) > shown {
		p.linef("  and more, which -w json shows")
	}
}
