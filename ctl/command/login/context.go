// SPDX-License-Identifier: Apache-2.0

package login

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

func contextCommand() *cli.Command {
	return &cli.Command{
		Name:  "context",
		Usage: "Manage saved clusters (contexts)",
		Description: `"cleatctl login" creates contexts. The current context is used when neither --context,
--endpoints, --discovery-srv nor --socket is set, on the command line or in the
environment.

Example:
  cleatctl context use prod`,
		Subcommands: []*cli.Command{contextListCommand(), contextUseCommand(), contextShowCommand()},
	}
}

// contextInfo is a context in the output of context list and show.
type contextInfo struct {
	Name      string    `json:"name"`
	Current   bool      `json:"current"`
	User      string    `json:"user"`
	Endpoints []string  `json:"endpoints"`
	NotAfter  time.Time `json:"not_after"`
	RenewAt   time.Time `json:"renew_at"`
	Serial    string    `json:"serial"`
	Dir       string    `json:"dir"`
	Fault     string    `json:"fault,omitempty"` // why the rest is missing
}

func readContext(name string) contextInfo {
	row := contextInfo{Name: name}
	if current, err := client.CurrentContext(); err == nil {
		row.Current = current == name
	}
	b, err := client.Load(name)
	if err != nil {
		row.Fault = cmdline.WithoutPackageNames(err.Error())
		return row
	}
	leaf := b.Certificate()
	row.User, row.Serial, row.NotAfter = leaf.Subject.CommonName, leaf.SerialNumber.String(), leaf.NotAfter.UTC()
	row.Endpoints, row.RenewAt, row.Dir = b.Endpoints(), b.RenewAt().UTC().Truncate(time.Second), b.Dir()
	return row
}

// expiry is the end of the certificate, or what is wrong with the context.
func (r contextInfo) expiry() string {
	switch {
	case r.Fault != "":
		return r.Fault
	case time.Now().After(r.NotAfter):
		return "expired at " + r.NotAfter.Format(time.RFC3339)
	}
	return r.NotAfter.Format(time.RFC3339)
}

func contextListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List contexts",
		Description: `The simple format lists name, "current" for the current context, user, endpoints and
the expiry of the certificate.

Example:
  cleatctl context list`,
		Action: cmdline.WithoutArguments(output.Action(output.ListFormats, contextList)),
	}
}

func contextList(c *cli.Context, out *output.Printer) error {
	names, err := client.Contexts()
	if err != nil {
		return fmt.Errorf("list the contexts: %w", err)
	}
	rows := output.Map(names, readContext)
	if len(rows) == 0 {
		terminal.Note(c, "no contexts: cleatctl login creates one")
	}
	table := output.TableOf(rows, contextInfo.cells, "name", "", "user", "endpoints", "valid until")
	if out.ForPerson() {
		table[0][1] = "current"
	}
	return out.PrintList(output.Result{JSON: rows, Table: table})
}

func (r contextInfo) cells() []string {
	current := ""
	if r.Current {
		current = "current"
	}
	return []string{r.Name, current, r.User, strings.Join(r.Endpoints, " "), r.expiry()}
}

func contextUseCommand() *cli.Command {
	return &cli.Command{
		Name: "use", Usage: "Set the current context", ArgsUsage: "NAME",
		Description: `Example:
  cleatctl context use prod`,
		Action: contextUse,
	}
}

func contextUse(c *cli.Context) error {
	name, err := cmdline.NameArgument(c)
	if err != nil {
		return err
	}
	out, err := output.NewPrinter(c, output.AnyFormat)
	if err != nil {
		return err
	}
	if err := client.UseContext(name); err != nil {
		return connect.ExplainContext(name, err)
	}
	return out.PrintOutcome(readContext(name), "Switched to context %s", name)
}

func contextShowCommand() *cli.Command {
	return &cli.Command{
		Name: "show", Usage: "Show a context", ArgsUsage: "[NAME]",
		Description: `Without NAME, shows the context that other commands use.

Examples:
  cleatctl context show
  etcdctl --endpoints "$(cleatctl context show -w json | jq -r '.endpoints | join(",")')" ...`,
		Action: contextShow,
	}
}

func contextShow(c *cli.Context) error {
	if c.NArg() > 1 {
		return cmdline.Errorf("context show takes one NAME, or none for the selected context")
	}
	out, err := output.NewPrinter(c, output.AdminFormats)
	if err != nil {
		return err
	}
	name := c.Args().First()
	if name == "" {
		name, err = selectedContext(c)
		if err != nil {
			return err
		}
	}
	if _, err := client.Load(name); err != nil {
		return connect.ExplainContext(name, err)
	}
	row := readContext(name)
	return out.Print(output.Result{JSON: row, Simple: func(p *output.Printer) {
		p.Linef("context:    %s", row.Name)
		p.Linef("current:    %t", row.Current)
		p.Linef("user:       %s", row.User)
		p.Linef("endpoints:  %s", strings.Join(row.Endpoints, " "))
		p.Linef("valid until: %s", row.expiry())
		p.Linef("renews at:  %s", row.RenewAt.Format(time.RFC3339))
		p.Linef("serial:     %s", row.Serial)
		p.Linef("directory:  %s", row.Dir)
	}})
}

func selectedContext(c *cli.Context) (string, error) {
	if name := c.String("context"); name != "" {
		return name, nil
	}
	name, err := client.CurrentContext()
	if err == nil && name == "" {
		err = errors.New("no context is selected: use --context NAME, or cleatctl context use NAME")
	}
	return name, err
}
