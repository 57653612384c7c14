// SPDX-License-Identifier: Apache-2.0

package output

import (
	"strings"

	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

// PrintList prints one of cleat's own lists, which etcdctl does not have. A person gets r.Table
// in aligned columns with headings, and a script gets what Print writes.
func (p *Printer) PrintList(r Result) error {
	if p.forPerson {
		r.Simple = func(p *Printer) { p.Lines(alignedLines(r.Table)) }
	}
	return p.Print(r)
}

func alignedLines(t Table) []string {
	if len(t) == 1 {
		return nil // the command says why the list is empty
	}
	rows := Table{Map(t[0], strings.ToUpper)}
	body := Map(t[1:], func(row []string) []string { return Map(row, usertext.Line) })
	return terminal.Table(append(rows, WithDashes(body)...), 0, false)
}

// SetHeading gives a heading to a list that is printed as it arrives. A person gets it before
// the first lines of PrintEach.
func (p *Printer) SetHeading(heading string) {
	if p.forPerson {
		p.heading = heading
	}
}

// ForPerson reports whether a person reads the result: standard output is a terminal, and the
// user has selected no format.
func (p *Printer) ForPerson() bool { return p.forPerson }
