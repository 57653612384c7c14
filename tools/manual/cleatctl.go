// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
)

// described is implemented by all flags of the library.
type described interface {
	cli.DocGenerationFlag
	cli.VisibleFlag
}

// toolPages are cleatctl(1) and a page for each of its commands.
func toolPages(app *cli.App) []page {
	first := page{name: app.Name, section: 1, what: app.Usage}
	first.heading("synopsis")
	fmt.Fprintf(&first.body, "%s %s [%s]... [%s]...\n", bold(app.Name), italic("COMMAND"), italic("FLAG"), italic("ARGUMENT"))
	first.heading("description")
	first.words(toolWords)
	pages := []page{}
	category := ""
	for _, c := range app.VisibleCommands() {
		if c.Category != category {
			category = c.Category
			first.heading(category)
		}
		first.item(commandReference(app.Name, c), c.Usage)
		pages = append(pages, commandPages(app.Name, c)...)
	}
	first.heading("global flags")
	first.flags(app.VisibleFlags())
	first.heading("environment")
	first.words(toolEnvironment)
	first.heading("exit status")
	first.words(toolExit)
	first.heading("files")
	first.item(italic("/run/cleat/cleat.sock"), "The Unix socket of this machine's member, accessible to root, the user cleat and the group cleat.")
	first.heading("examples")
	first.words(toolExamples)
	first.seeAlso("cleatd(8)", "cleatd.toml(5)")
	return append([]page{first}, pages...)
}

func commandReference(above string, c *cli.Command) string {
	return fmt.Sprintf(`.BR %s (1)`, literal(pageName(above, c)))
}

func pageName(above string, c *cli.Command) string { return above + "-" + c.Name }

func commandPages(above string, c *cli.Command) []page {
	p := page{name: pageName(above, c), section: 1, what: c.Usage}
	typed := strings.ReplaceAll(above, "-", " ") + " " + c.Name
	below := []page{}
	p.heading("synopsis")
	if subs := c.VisibleCommands(); len(c.Subcommands) > 0 {
		fmt.Fprintf(&p.body, "%s %s [%s]... [%s]...\n", bold(typed), italic("COMMAND"), italic("FLAG"), italic("ARGUMENT"))
		p.descriptionOf(c)
		p.heading("commands")
		for _, sub := range subs {
			p.item(commandReference(p.name, sub), sub.Usage)
			below = append(below, commandPages(p.name, sub)...)
		}
	} else {
		p.synopsis(typed, c)
		p.descriptionOf(c)
	}
	p.ownFlags(c)
	p.words("cleatctl(1) describes the flags that every command accepts.")
	p.examplesOf(c)
	first, _, _ := strings.Cut(above, "-")
	see := []string{first + "(1)"}
	if above != first {
		see = append(see, above+"(1)")
	}
	p.seeAlso(see...)
	return append([]page{p}, below...)
}

func (p *page) synopsis(typed string, c *cli.Command) {
	p.body.WriteString(bold(typed))
	if len(c.VisibleFlags()) > 0 {
		p.body.WriteString(" [" + italic("FLAG") + "]...")
	}
	if words := strings.TrimSpace(c.ArgsUsage); words != "" {
		p.body.WriteString(" " + italic(words))
	}
	p.body.WriteString("\n")
}

// partsOf separates the examples at the end of a command's description.
func partsOf(description string) (words, examples string) {
	for _, mark := range []string{"Example:\n", "Examples:\n"} {
		if before, after, ok := strings.Cut("\n"+description, "\n"+mark); ok {
			return before, after
		}
	}
	return description, ""
}

func (p *page) descriptionOf(c *cli.Command) {
	p.heading("description")
	words, _ := partsOf(c.Description)
	if strings.TrimSpace(words) == "" {
		words = sentence(c.Usage)
	}
	p.words(words)
}

func (p *page) examplesOf(c *cli.Command) {
	if _, examples := partsOf(c.Description); examples != "" {
		p.heading("examples")
		p.words(examples)
	}
}

func (p *page) ownFlags(c *cli.Command) {
	if flags := c.VisibleFlags(); len(flags) > 0 {
		p.heading("flags")
		p.flags(flags)
	}
}

func (p *page) flags(flags []cli.Flag) {
	for _, f := range flags {
		d, ok := f.(described)
		if !ok || !d.IsVisible() {
			continue
		}
		p.item(flagTerm(d, bold, italic), flagMeaning(d))
	}
}

// flagTerm is the flag with its value, whose name is quoted in the flag's usage. The
// two functions format them.
func flagTerm(f described, formatName, formatValue func(string) string) string {
	var names []string
	for _, name := range f.Names() {
		dashes := "--"
		if len(name) == 1 {
			dashes = "-"
		}
		names = append(names, formatName(dashes+name))
	}
	term := strings.Join(names, ", ")
	if !f.TakesValue() {
		return term
	}
	value := "VALUE"
	if _, rest, ok := strings.Cut(f.GetUsage(), "`"); ok {
		value, _, _ = strings.Cut(rest, "`")
	}
	return term + " " + formatValue(value)
}

func flagMeaning(f described) string {
	text := strings.ReplaceAll(f.GetUsage(), "`", "")
	if preset := f.GetDefaultText(); preset != "" && f.TakesValue() && !strings.Contains(text, "(default: ") {
		text += " (default: " + strings.Trim(preset, `"`) + ")"
	}
	return sentence(text)
}

// The text of cleatctl(1) beside its commands and flags.
const (
	toolWords = `cleatctl manages a cleat cluster and its data. Its commands for keys, leases, members,
users and snapshots have the same flags and output as those of etcdctl. Commands that
etcd does not have, such as invite and join, work through the Unix socket of a member.

By default, cleatctl connects to the cluster of the current context, which "cleatctl
login" saves, or to the member on this machine through its Unix socket. --endpoints
connects to other members over the network and needs a client certificate.

Flags can appear anywhere on the command line; everything after -- is an argument.
A repeated list accumulates. For global flags, switches and etcdctl's commands the last
value counts; other flags refuse a second value. Each command has a page of its own, cleatctl-COMMAND(1), and describes itself with --help.`

	toolEnvironment = `Each flag that every command accepts can be set as CLEATCTL_NAME, with underscores
instead of hyphens, or as ETCDCTL_NAME for scripts written for etcd. A flag on the command
line overrides both, and CLEATCTL_NAME overrides ETCDCTL_NAME.

If no socket, endpoints or context are set, cleatctl uses the current context (cleatctl
context use), and without one the socket /run/cleat/cleat.sock or
$XDG_RUNTIME_DIR/cleat/cleat.sock.

--endpoints, --cacert, and --cert with --key override the values of a context if they are
set with at least the same precedence: a context on the command line overrides CLEATCTL_CERT, but any
setting overrides the current context. Contexts are saved in
$XDG_CONFIG_HOME/cleat/contexts or ~/.config/cleat/contexts.`

	toolExit = `0: success. 1: failure; standard error explains it and suggests what to try next. 2: invalid
command line; no request was sent. 3: render has stopped because an unrelated cluster responds.`

	toolExamples = `  cleatctl put foo bar
  cleatctl get foo
  cleatctl watch app/ --prefix
  cleatctl invite
  cleatctl get foo --endpoints=10.0.0.1:2379 --cacert=ca.crt --cert=alice.crt --key=alice.key`
)
