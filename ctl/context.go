// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
)

// loginAgain is what to run when a context is no longer usable.
const loginAgain = "cleatctl login HOST --token TOKEN, with a token from cleatctl token create --client NAME on a member"

// contextDialer uses the files and endpoints of a context, except where a flag of at least
// the context's precedence overrides them.
func contextDialer(c *cli.Context, name string, files client.Config) (dialer, error) {
	bundle, err := client.Load(name)
	if err != nil {
		return dialer{}, explainContext(name, err)
	}
	instead := func(flag string) bool {
		from := sourceOf(c, flag)
		return from != fromDefault && from >= sourceOf(c, "context")
	}
	own := bundle.Files()
	if !instead("cacert") {
		files.CACert = own.CACert
	}
	if !instead("cert") {
		files.Cert, files.Key = own.Cert, own.Key
		if err := checkExpiry(c, name, bundle); err != nil {
			return dialer{}, err
		}
	}
	endpoints := bundle.Endpoints()
	if instead("endpoints") || instead("discovery-srv") {
		if endpoints, err = endpointsFromFlags(c); err != nil {
			return dialer{}, err
		}
	}
	d := newDialer(endpoints, files, verificationFromFlags(c))
	d.context = name
	d.verify.bundle, d.verify.chosen = bundle, instead("endpoints") || instead("discovery-srv") || instead("cacert")
	return d, nil
}

// openContext connects to a second cluster as the user of a context. The global flags'
// endpoints, certificates and passwords are for the first cluster, and are not sent to it.
// The caller closes the session.
func (s *session) openContext(name string) (*session, error) {
	bundle, err := client.Load(name)
	if err != nil {
		return nil, explainContext(name, err)
	}
	if err := checkExpiry(s.c, name, bundle); err != nil {
		return nil, err
	}
	d := newDialer(bundle.Endpoints(), bundle.Files(), verification{bundle: bundle})
	d.context, d.identity = name, &identity{}
	d.rememberAs(s.c, "other cluster")
	connected, err := d.connect(s.c)
	if err != nil {
		return nil, fmt.Errorf("connect to context %s: %w", name, err)
	}
	return &session{Client: connected, out: s.out, c: s.c}, nil
}

// expiredError means that the certificate of a context has expired.
type expiredError struct{ error }

// checkExpiry fails for an expired certificate, and warns if the renewal is overdue.
func checkExpiry(c *cli.Context, name string, b *client.Bundle) error {
	leaf, due := b.Certificate(), b.RenewAt()
	switch now := time.Now(); {
	case now.After(leaf.NotAfter):
		return expiredError{fmt.Errorf("the certificate of context %s, user %s, expired at %s: log in again: %s",
			name, leaf.Subject.CommonName, leaf.NotAfter.UTC().Format(time.RFC3339), loginAgain)}
	case now.After(due.Add(leaf.NotAfter.Sub(due) / 2)):
		note(c, "the certificate of context %s expires at %s and is overdue for renewal: run cleatctl renew, and enable automatic renewal with systemctl --user enable --now cleatctl-renew.timer",
			name, leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return nil
}

func explainContext(name string, err error) error {
	switch {
	case errors.Is(err, client.ErrNoContext):
		return fmt.Errorf("%s: cleatctl context list shows the existing ones; to create one: %s", withoutPackageNames(err.Error()), loginAgain)
	case errors.Is(err, client.ErrContextName):
		return usageErrorf("--context: %s", withoutPackageNames(err.Error()))
	}
	return fmt.Errorf("open context %s: %s", name, withoutPackageNames(err.Error()))
}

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
		row.Fault = withoutPackageNames(err.Error())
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
  cleatctl context list -w table`,
		Action: withoutArguments(printingAction(listFormats, contextList)),
	}
}

func contextList(c *cli.Context, out *printer) error {
	names, err := client.Contexts()
	if err != nil {
		return fmt.Errorf("list the contexts: %w", err)
	}
	rows := mapped(names, readContext)
	return out.print(printable{json: rows, table: tableOf(rows, contextInfo.cells, "name", "", "user", "endpoints", "valid until")})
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
	name, err := nameArgument(c)
	if err != nil {
		return err
	}
	out, err := newPrinter(c, anyFormat)
	if err != nil {
		return err
	}
	if err := client.UseContext(name); err != nil {
		return explainContext(name, err)
	}
	return out.printOutcome(readContext(name), "Switched to context %s", name)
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
		return usageErrorf("context show takes one NAME, or none for the selected context")
	}
	out, err := newPrinter(c, adminFormats)
	if err != nil {
		return err
	}
	name := c.Args().First()
	if name == "" {
		if name, err = selectedContext(c); err != nil {
			return err
		}
	}
	if _, err := client.Load(name); err != nil {
		return explainContext(name, err)
	}
	row := readContext(name)
	return out.print(printable{json: row, simple: func(p *printer) {
		p.linef("context:    %s", row.Name)
		p.linef("current:    %t", row.Current)
		p.linef("user:       %s", row.User)
		p.linef("endpoints:  %s", strings.Join(row.Endpoints, " "))
		p.linef("valid until: %s", row.expiry())
		p.linef("renewed at: %s", row.RenewAt.Format(time.RFC3339))
		p.linef("serial:     %s", row.Serial)
		p.linef("directory:  %s", row.Dir)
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
