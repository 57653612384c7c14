// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/backoff"
)

func renewCommand() *cli.Command {
	return &cli.Command{
		Name:  "renew",
		Usage: "Renew the certificates of contexts",
		Description: `Renews the certificate of the current context, or of --context, if it is due: at a
random point between 50 and 80 % of its lifetime. The new certificate has a new private
key and the same name and lifetime. Applications that use the context load it without a
restart. An expired certificate cannot be renewed; log in again.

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
		Action: withoutArguments(renew),
	}
}

func renew(c *cli.Context) error {
	switch {
	case c.Bool("all") && sourceOf(c, "context") == fromCommandLine:
		return usageErrorf("--all and --context cannot be combined")
	case c.Bool("daemon") && c.Bool("force"):
		return usageErrorf("--daemon and --force cannot be combined")
	}
	out, err := newPrinter(c, adminFormats)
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
	out *printer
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
			failed = append(failed, explainContext(name, err))
			continue
		}
		due := r.c.Bool("force") || !time.Now().Before(b.RenewAt()) || time.Now().After(b.Certificate().NotAfter)
		if due {
			dialer{endpoints: b.Endpoints(), files: b.Files(), context: name}.remember(r.c)
			err = b.Renew(r.c.Context)
		} else if refreshed := b.Refresh(r.c.Context); errors.Is(refreshed, client.ErrCluster) {
			err = refreshed // other errors can wait until the certificate is due
		}
		if err == nil {
			err = r.printResult(name, b, due)
		} else {
			err = explainRenewError(name, err)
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
	return r.out.printOutcome(now, "Context %s: %s until %s", name, what, now.NotAfter.Format(time.RFC3339))
}

// runDaemon renews certificates until it is interrupted. It notices new and deleted
// contexts.
func (r renewRun) runDaemon() error {
	ctx, end := interruptible(r.c)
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
				note(r.c, "%v", explainRenewError(nameOf[b], err))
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
			if text := withoutPackageNames(explainContext(name, err).Error()); broken[name] != text {
				broken[name] = text
				note(r.c, "%s", text)
			}
			continue
		}
		delete(broken, name)
		bundles, nameOf[b] = append(bundles, b), name
	}
	return bundles, nameOf
}

// explainRenewError adds what to do if only a new login helps.
func explainRenewError(name string, err error) error {
	text := strings.ReplaceAll(withoutPackageNames(err.Error()), "\n", "; ")
	var refused *client.Refused
	if errors.Is(err, client.ErrExpired) || errors.Is(err, client.ErrCluster) || errors.As(err, &refused) && refused.Code == 403 {
		return fmt.Errorf("renew context %s: %s: log in again: %s", name, text, loginAgain)
	}
	return fmt.Errorf("renew context %s: %s", name, text)
}
