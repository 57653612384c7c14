// SPDX-License-Identifier: Apache-2.0

package login

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/reason"
)

// logInAgent is login --agent: the machine logs in, and not the user.
func logInAgent(c *cli.Context, address, token string) error {
	who, namespace := c.String("for"), c.String("namespace")
	switch {
	case c.IsSet("for") && strings.TrimPrefix(who, "@") == "":
		return cmdline.Errorf("--for is empty: name a USER or @GROUP of this machine")
	case namespace != "" && who == "":
		return cmdline.Errorf("--namespace needs --for USER, because root and the group cleat reach all keys")
	}
	timeout := connect.TimeoutOr(c, loginTimeout)
	return connect.WithMember(c, timeout, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().LogInAgent(ctx, &admin.LogInAgentRequest{
			Token: token, Address: address, Who: who, Namespace: namespace, Discard: c.Bool("discard"),
		})
		if err != nil {
			return explainLoginError(address, reason.New(reason.Attached(err), status.Convert(err).Message()))
		}
		if err := awaitRestart(ctx, s.Admin(), "login", func(a *admin.Agent) bool { return a != nil }); err != nil {
			return err
		}
		acts := who + " acts"
		if who == "" {
			acts = "This machine is an agent: root and the group cleat act"
		}
		return s.Out.PrintOutcome(output.ProtoJSON(response), "%s as user %s of the cluster", acts, response.GetUser())
	})
}

// awaitRestart waits for a status that shows the change.
func awaitRestart(ctx context.Context, calls admin.AdminClient, change string, done func(*admin.Agent) bool) error {
	for {
		now, err := connect.PollStatus(ctx, calls)
		if err == nil && done(now.GetAgent()) {
			return nil
		}
		if backoff.Sleep(ctx, connect.PollInterval) != nil {
			return fmt.Errorf("the %s is accepted, but cleatd has not restarted yet: "+
				"check with cleatctl status (%v)", change, err)
		}
	}
}

func logOutAgent(c *cli.Context) error {
	timeout := connect.TimeoutOr(c, loginTimeout)
	return connect.WithMember(c, timeout, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().LogOutAgent(ctx, new(admin.LogOutAgentRequest))
		if err != nil {
			return fmt.Errorf("log out: %w", err)
		}
		if users := response.GetUsers(); len(users) > 0 {
			terminal.Note(c, "the certificates of %s stay valid until they expire "+
				"for anyone who has a copy of the keys, unless they are revoked", strings.Join(users, ", "))
		}
		if err := awaitRestart(ctx, s.Admin(), "logout", func(a *admin.Agent) bool { return a == nil }); err != nil {
			return err
		}
		return s.Out.PrintOutcome(output.ProtoJSON(response),
			"The agent is logged out; the machine refuses applications until cleatctl login --agent, join or init")
	})
}

func agentCommand() *cli.Command {
	return &cli.Command{
		Name:  "agent",
		Usage: "Manage who may use this machine's agent or member",
		Description: `A rule lets a user or group of this machine act as a user of the cluster at the Unix
socket, without a certificate or a password. Each agent and each member has its own rules.
"cleatctl login --agent" makes a machine an agent, and "cleatctl logout --agent" reverses it.

Example:
  cleatctl agent list`,
		Subcommands: []*cli.Command{agentAddCommand(), agentListCommand(), agentRemoveCommand()},
	}
}

func agentAddCommand() *cli.Command {
	return &cli.Command{
		Name: "add", Usage: "Let a user or group of this machine act as a user of the cluster", ArgsUsage: "NAME",
		Description: `NAME is the user of the cluster. On a member it must exist, and authentication must be
on. An agent must have logged in as NAME. The rule replaces an earlier one for the same user
or group, and "cleatctl agent list" shows it.

For a unit with DynamicUser=yes, set SupplementaryGroups=GROUP there, and use --for @GROUP.

Examples:
  cleatctl agent add --for www-data app
  cleatctl agent add --for @shop shop`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "for", Usage: "Let this `USER` or @GROUP of the machine act as NAME"},
			&cli.StringFlag{
				Name:  "namespace",
				Usage: "On an agent: show only the keys that begin with `PREFIX`, without the prefix",
			},
		},
		Action: connect.ActionWith(output.AdminFormats, connect.ChooseSocket, parseRule, agentAdd),
	}
}

func parseRule(c *cli.Context) (*admin.AgentAccess, error) {
	user, err := cmdline.NameArgument(c)
	if err != nil {
		return nil, err
	}
	if strings.TrimPrefix(c.String("for"), "@") == "" {
		return nil, cmdline.Errorf("%s needs --for with a USER or @GROUP of this machine", cmdline.CommandPath(c))
	}
	return &admin.AgentAccess{Who: c.String("for"), User: user, Namespace: c.String("namespace")}, nil
}

func agentAdd(ctx context.Context, s *connect.Session, rule *admin.AgentAccess) error {
	response, err := s.Admin().AddAgentAccess(ctx, &admin.AddAgentAccessRequest{Rule: rule})
	if err != nil {
		return fmt.Errorf("add a rule for %s: %w", rule.Who, err)
	}
	others := ""
	if address := response.GetListenAgent(); address != "" {
		others = fmt.Sprintf(", and so does everybody on this machine at %s (setting listen-agent)", address)
	}
	return s.Out.PrintOutcome(output.ProtoJSON(response),
		"%s acts as user %s of the cluster%s", rule.Who, rule.User, others)
}

func agentListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List who of this machine acts as which user of the cluster",
		Description: `The simple format lists the user or @GROUP of this machine, the user of the cluster and
the keys that it reaches: those that its roles permit, within its namespace if it has one. An
application's user counts first, then its groups in the order of the list. On a member, root
and the group cleat have all rights without a rule.

Example:
  cleatctl agent list`,
		Action: connect.Action(output.ListFormats, connect.ChooseSocket, agentList),
	}
}

func agentList(ctx context.Context, s *connect.Session) error {
	now, err := s.Admin().Status(ctx, &admin.StatusRequest{})
	if err != nil {
		return fmt.Errorf("get the status: %w", err)
	}
	if w := now.GetWaiting(); w != nil {
		return fmt.Errorf("%s: %s", w.GetWhat(), w.GetAdvice())
	}
	listed := cmp.Or(now.GetAgent(), &admin.Agent{Access: now.GetLocalAccess()})
	if len(listed.GetAccess()) == 0 {
		terminal.Note(s.CLI, "this member has no rules, so only root and the group cleat use its socket; "+
			"cleatctl agent add makes one")
	}
	rows := output.Table{{"who", "user", "keys"}}
	for _, a := range listed.GetAccess() {
		rows = append(rows, []string{a.GetWho(), a.GetUser(), cmp.Or(a.GetNamespace(), "as its roles permit")})
	}
	return s.Out.PrintList(output.Result{JSON: output.ProtoJSON(listed), Table: rows})
}

func agentRemoveCommand() *cli.Command {
	return &cli.Command{
		Name: "remove", Usage: "Revoke the access of a user or group of this machine", ArgsUsage: "USER|@GROUP",
		Description: `Closes its connections. An agent deletes the certificate and key too, if nobody else of
this machine uses them. The access of root at an agent ends with "cleatctl logout --agent".

Example:
  cleatctl agent remove www-data`,
		Action: connect.ActionWith(output.AdminFormats, connect.ChooseSocket, cmdline.NameArgument, agentRemove),
	}
}

func agentRemove(ctx context.Context, s *connect.Session, who string) error {
	if _, err := s.Admin().RemoveAgentAccess(ctx, &admin.RemoveAgentAccessRequest{Who: who}); err != nil {
		return fmt.Errorf("remove the access of %s: %w", who, err)
	}
	return s.Out.PrintOutcome(struct {
		Removed string `json:"removed"`
	}{who}, "%s has no access any more", who)
}
