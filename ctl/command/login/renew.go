// SPDX-License-Identifier: Apache-2.0

package login

import (
	"errors"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
)

func renewCommand() *cli.Command {
	return &cli.Command{
		Name:  "renew",
		Usage: "Renew the certificates of contexts",
		Description: `Renews the certificate of the current context, or of --context, if it is due: at a
random point between 50 and 80 % of its lifetime. The new certificate has a new private
key and the same name and lifetime, but expires with the CA at the latest. An expired
certificate cannot be renewed; log in again. A context that is not due gets the current
root certificates and the members' addresses. After a restore or a recovery, only a
renewal updates the addresses.

Applications on cleat's Go client load the new files without a restart. Most other
clients read them only once: restart those before the old certificate expires.

The systemd user timer cleatctl-renew.timer runs "cleatctl renew --all" every hour.

Examples:
  cleatctl renew --force
  cleatctl renew --all
  cleatctl renew --all --daemon`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "all", Usage: "Renew the certificates of all contexts"},
			&cli.BoolFlag{Name: "daemon", Usage: "Keep running and renew certificates when they are due"},
			&cli.BoolFlag{Name: "force", Usage: "Renew now, even if the certificate is not due"},
		},
		Action: cmdline.WithoutArguments(renew),
	}
}

func renew(c *cli.Context) error {
	switch {
	case c.Bool("all") && cmdline.SourceOf(c, "context") == cmdline.FromCommandLine:
		return cmdline.Errorf("--all and --context cannot be combined")
	case c.Bool("daemon") && c.Bool("force"):
		return cmdline.Errorf("--daemon and --force cannot be combined")
	}
	out, err := output.NewPrinter(c, output.AdminFormats)
	if err != nil {
		return err
	}
	r := renewRun{c: c, out: out}
	if c.Bool("daemon") {
		return r.runDaemon()
	}
	names, err := r.names()
	if err != nil {
		return err
	}
	return r.once(names)
}

type renewRun struct {
	c   *cli.Context
	out *output.Printer
}

func (r renewRun) names() ([]string, error) {
	if r.c.Bool("all") {
		return client.Contexts()
	}
	name, err := selectedContext(r.c)
	return []string{name}, err
}

type renewResult struct {
	Context  string    `json:"context"`
	Renewed  bool      `json:"renewed"`
	RenewAt  time.Time `json:"renew_at"`
	NotAfter time.Time `json:"not_after"`
}

// once renews the due certificates and continues after errors.
func (r renewRun) once(names []string) error {
	var failed []error
	for _, name := range names {
		b, err := client.Load(name)
		if err != nil {
			failed = append(failed, connect.ExplainContext(name, err))
			continue
		}
		due := r.c.Bool("force") || !time.Now().Before(b.RenewAt()) || time.Now().After(b.Certificate().NotAfter)
		if due {
			connect.Dialer{Endpoints: b.Endpoints(), Files: b.Files(), Context: name}.Remember(r.c)
			err = b.Renew(r.c.Context)
		} else if refreshed := b.Refresh(r.c.Context); errors.Is(refreshed, client.ErrCluster) {
			err = refreshed // other errors can wait until the certificate is due
		}
		if err == nil {
			err = r.printResult(name, b, due)
		} else {
			err = connect.ExplainRenewError(name, err)
		}
		failed = append(failed, err)
	}
	return errors.Join(failed...)
}

func (r renewRun) printResult(name string, b *client.Bundle, done bool) error {
	now := renewResult{name, done, b.RenewAt().UTC().Truncate(time.Second), b.Certificate().NotAfter.UTC()}
	what := "not due before " + now.RenewAt.Format(time.RFC3339) + ", valid"
	if done {
		what = "renewed, valid"
	}
	return r.out.PrintOutcome(now, "Context %s: %s until %s", name, what, now.NotAfter.Format(time.RFC3339))
}

// runDaemon renews certificates until it is interrupted. It notices new and deleted
// contexts.
func (r renewRun) runDaemon() error {
	ctx, end := connect.Interruptible(r.c)
	defer end()
	var rounds client.Renewer
	broken := map[string]string{} // the reported error of each unusable context
	for ctx.Err() == nil {
		names, err := r.names()
		if err != nil {
			return err
		}
		bundles, nameOf := r.load(names, broken)
		next := rounds.Round(ctx, bundles, func(b *client.Bundle, err error) {
			if err == nil {
				err = r.printResult(nameOf[b], b, true)
			}
			if err != nil {
				terminal.Note(r.c, "%v", connect.ExplainRenewError(nameOf[b], err))
			}
		})
		_ = backoff.Sleep(ctx, time.Until(next))
	}
	return nil
}

// load opens the contexts and reports each unusable one once.
func (r renewRun) load(names []string, broken map[string]string) ([]*client.Bundle, map[*client.Bundle]string) {
	var bundles []*client.Bundle
	nameOf := map[*client.Bundle]string{}
	for _, name := range names {
		b, err := client.Load(name)
		if err != nil {
			if text := cmdline.WithoutPackageNames(connect.ExplainContext(name, err).Error()); broken[name] != text {
				broken[name] = text
				terminal.Note(r.c, "%s", text)
			}
			continue
		}
		delete(broken, name)
		bundles, nameOf[b] = append(bundles, b), name
	}
	return bundles, nameOf
}
