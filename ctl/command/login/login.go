// SPDX-License-Identifier: Apache-2.0

// Package login has cleatctl's login commands: they get and renew the certificate of a
// user, or of this machine's agent, and manage the contexts.
//
// Package client stores the contexts and talks to the CA. Package connect uses them for
// all other commands.
package login

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/reason"
)

// Commands returns the commands in the order of the help.
func Commands() []*cli.Command {
	return []*cli.Command{
		loginCommand(), logoutCommand(), contextCommand(), renewCommand(), agentCommand(),
	}
}

// loginTimeout applies unless --command-timeout is set. The members may have to
// elect a leader first.
const loginTimeout = 30 * time.Second

func loginCommand() *cli.Command {
	return &cli.Command{
		Name:      "login",
		Usage:     "Log in with a token and save the cluster as a context",
		ArgsUsage: "HOST[:2381]",
		Description: `Run the command that "cleatctl token create" printed on a member; HOST is a member with
a CA listener (setting "listen-ca"). The private key is created locally and does not
leave this machine. The token also identifies the cluster's root certificate, so it is
sent to no other server.

The certificate, its key and the endpoints are saved in contexts/NAME/ in cleat's
configuration directory ($XDG_CONFIG_HOME/cleat or ~/.config/cleat) and become the
current context, which other commands then use by default. NAME is --context, or HOST.
--endpoints replaces the endpoints that the member reports.

With --agent, the whole machine logs in instead of you: its member, which must have no
data, becomes an agent. Applications then reach the cluster through the Unix socket without a
certificate. Run it as root, and again with --for to give other users of the machine
access. A machine that stays a member needs no login: see "cleatctl agent add".

To renew the certificate automatically, enable the timer with
"systemctl --user enable --now cleatctl-renew.timer", or run "cleatctl renew --daemon".

Examples:
  cleatctl login 10.0.0.1 --token cleat1.SaZ….4Kc…
  cleatctl login db.example.org:2381 --context prod --token-file - < token
  cleatctl login --agent --token cleat1.SaZ….4Kc… 10.0.0.1
  cleatctl login --agent --for www-data --token cleat1.SaZ….9bE… 10.0.0.1`,
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:  "token",
				Usage: "Log in with this `TOKEN`; other users of this machine can see it while the command runs",
			},
			&cli.StringFlag{Name: "token-file", Usage: "Read the token from `FILE`, or - for standard input"},
			&cli.BoolFlag{Name: "force", Usage: "Replace a context whose certificate is still valid"},
			&cli.BoolFlag{Name: "agent", Usage: "Make this machine an agent of the cluster, or add a user to it"},
			&cli.StringFlag{
				Name:        "for",
				DefaultText: "root and the group cleat",
				Usage:       "With --agent: let this `USER` or @GROUP of the machine act as the token's user",
			},
			&cli.StringFlag{
				Name:  "namespace",
				Usage: "With --agent --for: show only the keys that begin with `PREFIX`, without the prefix",
			},
			&cli.BoolFlag{
				Name: "discard",
				Usage: "With --agent: give up the data of this machine's member; " +
					"it is moved aside, see \"cleatctl kept\"",
			},
		},
		Action: logIn,
	}
}

func logIn(c *cli.Context) error {
	if c.NArg() != 1 {
		return cmdline.Errorf("login needs HOST, a member with a CA listener: " +
			"run the command that cleatctl token create printed there")
	}
	address, err := cmdline.MemberAddress(c.Args().First(), cmdline.CAPort)
	if err != nil {
		return err
	}
	token, err := terminal.TokenFromFlags(c, "cleatctl token create --client NAME")
	if err != nil {
		return err
	}
	if c.Bool("agent") {
		return logInAgent(c, address, token)
	}
	for _, flag := range []string{"for", "namespace", "discard"} {
		if c.IsSet(flag) {
			return cmdline.Errorf("--%s needs --agent", flag)
		}
	}
	out, err := output.NewPrinter(c, output.AnyFormat)
	if err != nil {
		return err
	}
	name := cmp.Or(c.String("context"), contextName(address))
	dir, err := client.ContextDir(name)
	if err != nil {
		return connect.ExplainContext(name, err)
	}
	if !c.Bool("force") {
		if err := checkReplaceable(name, token); err != nil {
			return err
		}
	}
	var endpoints []string
	if cmdline.SourceOf(c, "endpoints") == cmdline.FromCommandLine {
		endpoints, err = connect.URLsFromFlags(c)
		if err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(c.Context, connect.TimeoutOr(c, loginTimeout))
	defer cancel()
	bundle, err := client.Login(ctx, address, token, dir, endpoints...)
	if err != nil {
		return explainLoginError(address, err)
	}
	if err := client.UseContext(name); err != nil {
		return fmt.Errorf("make %s the current context: %w", name, err)
	}
	leaf := bundle.Certificate()
	return out.PrintOutcome(readContext(name), "Saved context %s: user %s at %s, valid until %s",
		name, leaf.Subject.CommonName, strings.Join(bundle.Endpoints(), " "),
		leaf.NotAfter.UTC().Format(time.RFC3339))
}

func contextName(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return strings.NewReplacer(":", "-", "%", "-").Replace(strings.TrimPrefix(host, "::"))
}

// checkReplaceable refuses to overwrite a context that may still be needed.
func checkReplaceable(name, token string) error {
	existing, err := client.Load(name)
	if errors.Is(err, client.ErrNoContext) || errors.Is(err, client.ErrBundle) {
		return nil
	}
	if err != nil {
		return connect.ExplainContext(name, err)
	}
	same, err := existing.Of(token)
	if err != nil {
		return explainLoginError("", err)
	}
	const otherwise = "choose another name with --context, or replace it with --force"
	leaf := existing.Certificate()
	if !same {
		return fmt.Errorf("context %s belongs to user %s of another cluster, or the cluster's root was replaced: %s",
			name, leaf.Subject.CommonName, otherwise)
	}
	if time.Now().Before(leaf.NotAfter) {
		return fmt.Errorf("context %s exists, for user %s and valid until %s: %s",
			name, leaf.Subject.CommonName, leaf.NotAfter.UTC().Format(time.RFC3339), otherwise)
	}
	return nil
}

// loginHints are what to try next, by the reason of the error.
var loginHints = []struct {
	cause reason.Reason
	next  string
}{
	{reason.TokenOfOtherKind, "join tokens are for cleatctl join; login needs a token from cleatctl token create"},
	{reason.TokenOfOtherCluster,
		"check HOST in the command that cleatctl token create printed, or " + newLoginTokenHint},
	{reason.TokenUnknown, newLoginTokenHint},
	{reason.TokenExpired, newLoginTokenHint},
	{reason.TokenUsedUp, newLoginTokenHint + "; with --uses N it allows several logins"},
	{reason.TokenRevoked, newLoginTokenHint},
	{reason.ClocksDiffer, clockHint},
	{reason.TokenFromFuture, clockHint},
	{reason.LoginTokenMalformed, "run the whole command that cleatctl token create printed"},
	{reason.ServerOfOtherCluster, "check HOST in the command that cleatctl token create printed"},
	{reason.NoCAListener, caListenerHint},
	{reason.ConnectionRefused, caListenerHint},
}

const (
	newLoginTokenHint = "create a new one with cleatctl token create --client NAME on a member"
	clockHint         = "correct this machine's clock (timedatectl shows it), then log in again"
	caListenerHint    = "HOST must be a member with the setting listen-ca, " +
		"and the port that of its CA listener (cleatctl status shows it)"
)

func explainLoginError(address string, err error) error {
	action := "log in"
	if address != "" {
		action += " at " + address
	}
	text := cmdline.WithoutPackageNames(err.Error())
	for _, known := range loginHints {
		if reason.Is(err, known.cause) {
			return fmt.Errorf("%s: %s: %s", action, text, known.next)
		}
	}
	return fmt.Errorf("%s: %s", action, text)
}

func logoutCommand() *cli.Command {
	return &cli.Command{
		Name:  "logout",
		Usage: "Delete a context with its key and certificate",
		Description: `Deletes the current context, or the one that --context names. The certificate stays
valid until it expires; "cleatctl cert revoke" on a member revokes it.

With --agent, this machine's certificates and keys are deleted. Its socket then refuses
applications until "cleatctl login --agent", "cleatctl join" or "cleatctl init".

Examples:
  cleatctl logout --context prod
  cleatctl logout --agent`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "agent", Usage: "Log this machine's agent out"},
		},
		Action: cmdline.WithoutArguments(logOut),
	}
}

func logOut(c *cli.Context) error {
	if c.Bool("agent") {
		return logOutAgent(c)
	}
	out, err := output.NewPrinter(c, output.AnyFormat)
	if err != nil {
		return err
	}
	name, err := selectedContext(c)
	if err != nil {
		return err
	}
	removed := readContext(name)
	if err := client.ForgetContext(name); err != nil {
		return connect.ExplainContext(name, err)
	}
	if removed.Fault == "" && time.Now().Before(removed.NotAfter) {
		terminal.Note(c, "its certificate, serial %s of user %s, stays valid until %s "+
			"for anyone who has a copy of the key, unless it is revoked", removed.Serial, removed.User, removed.expiry())
	}
	return out.PrintOutcome(removed, "Deleted context %s", name)
}
