// SPDX-License-Identifier: Apache-2.0

package login

import (
	"cmp"
	"context"
	"errors"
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
		Usage: "Manage who may use this machine's agent",
		Description: `"cleatctl login --agent" makes a machine an agent and gives access, "cleatctl logout
--agent" ends it, and "cleatctl status" shows its connections.

Example:
  cleatctl agent list`,
		Subcommands: []*cli.Command{agentListCommand(), agentRemoveCommand()},
	}
}

func agentListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List who of this machine acts as which user of the cluster",
		Description: `The simple format lists the user or @GROUP of this machine, the user of the cluster and
the prefix of the keys that it reaches. An application's user counts first, then its groups in the order of the list.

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
	if now.GetAgent() == nil {
		return errors.New("this machine has a member and is no agent: cleatctl login --agent makes it one")
	}
	rows := output.Table{{"who", "user", "keys"}}
	for _, a := range now.GetAgent().GetAccess() {
		rows = append(rows, []string{a.GetWho(), a.GetUser(), cmp.Or(a.GetNamespace(), "all keys")})
	}
	return s.Out.PrintList(output.Result{JSON: output.ProtoJSON(now.GetAgent()), Table: rows})
}

func agentRemoveCommand() *cli.Command {
	return &cli.Command{
		Name: "remove", Usage: "Revoke the access of a user or group of this machine", ArgsUsage: "USER|@GROUP",
		Description: `Deletes the certificate and key too, if nobody else of this machine uses them. The
access of root ends with "cleatctl logout --agent".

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
