// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/terminal"
)

// loginAgain is what to run when a context is no longer usable.
const loginAgain = "cleatctl login HOST --token TOKEN, with a token from cleatctl token create --client NAME on a member"

// ContextDialer uses the files and endpoints of a context, except where a flag of at least
// the context's precedence overrides them.
func ContextDialer(c *cli.Context, name string, files client.Config) (Dialer, error) {
	bundle, err := client.Load(name)
	if err != nil {
		return Dialer{}, ExplainContext(name, err)
	}
	instead := func(flag string) bool {
		from := cmdline.SourceOf(c, flag)
		return from != cmdline.FromDefault && from >= cmdline.SourceOf(c, "context")
	}
	own := bundle.Files()
	if !instead("cacert") {
		files.CACert = own.CACert
	}
	if !instead("cert") {
		files.Cert, files.Key = own.Cert, own.Key
		if err := checkExpiry(c, name, bundle); err != nil {
			return Dialer{}, err
		}
	}
	endpoints := bundle.Endpoints()
	if instead("endpoints") || instead("discovery-srv") {
		endpoints, err = URLsFromFlags(c)
		if err != nil {
			return Dialer{}, err
		}
	}
	d := NewDialer(endpoints, files, VerificationFromFlags(c))
	d.Context = name
	d.Verify.Bundle, d.Verify.Chosen = bundle, instead("endpoints") || instead("discovery-srv") || instead("cacert")
	return d, nil
}

// OpenContext connects to a second cluster as the user of a context. The global flags'
// endpoints, certificates and passwords are for the first cluster, and are not sent to it.
// The caller closes the session.
func (s *Session) OpenContext(name string) (*Session, error) {
	bundle, err := client.Load(name)
	if err != nil {
		return nil, ExplainContext(name, err)
	}
	if err := checkExpiry(s.CLI, name, bundle); err != nil {
		return nil, err
	}
	d := NewDialer(bundle.Endpoints(), bundle.Files(), Verification{Bundle: bundle})
	d.Context, d.Identity = name, &Identity{}
	d.RememberAs(s.CLI, "other cluster")
	connected, err := d.Connect(s.CLI)
	if err != nil {
		return nil, fmt.Errorf("connect to context %s: %w", name, err)
	}
	return &Session{Client: connected, Out: s.Out, CLI: s.CLI}, nil
}

// ExpiredError means that the certificate of a context has expired.
type ExpiredError struct{ error }

// checkExpiry fails for an expired certificate, and warns if the renewal is overdue.
func checkExpiry(c *cli.Context, name string, b *client.Bundle) error {
	leaf, due := b.Certificate(), b.RenewAt()
	switch now := time.Now(); {
	case now.After(leaf.NotAfter):
		return ExpiredError{fmt.Errorf("the certificate of context %s, user %s, expired at %s: log in again: %s",
			name, leaf.Subject.CommonName, leaf.NotAfter.UTC().Format(time.RFC3339), loginAgain)}
	case now.After(due.Add(leaf.NotAfter.Sub(due) / 2)):
		terminal.Note(c, "the certificate of context %s expires at %s and is overdue for renewal: run cleatctl renew, and enable automatic renewal with systemctl --user enable --now cleatctl-renew.timer",
			name, leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return nil
}

// ExplainContext adds what to do to an error of loading or changing a context.
func ExplainContext(name string, err error) error {
	switch {
	case errors.Is(err, client.ErrNoContext):
		return fmt.Errorf("%s: cleatctl context list shows the existing ones; to create one: %s", cmdline.WithoutPackageNames(err.Error()), loginAgain)
	case errors.Is(err, client.ErrContextName):
		return cmdline.Errorf("--context: %s", cmdline.WithoutPackageNames(err.Error()))
	}
	return fmt.Errorf("open context %s: %s", name, cmdline.WithoutPackageNames(err.Error()))
}

// ExplainRenewError adds what to do if only a new login helps.
func ExplainRenewError(name string, err error) error {
	text := strings.ReplaceAll(cmdline.WithoutPackageNames(err.Error()), "\n", "; ")
	var refused *client.Refused
	if errors.Is(err, client.ErrExpired) || errors.Is(err, client.ErrCluster) || errors.As(err, &refused) && refused.Code == 403 {
		return fmt.Errorf("renew context %s: %s: log in again: %s", name, text, loginAgain)
	}
	return fmt.Errorf("renew context %s: %s", name, text)
}
