// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/hexid"
)

func tokenCommand() *cli.Command {
	return &cli.Command{
		Name:  "token",
		Usage: "Manage tokens for logins and joining machines",
		Description: `Example:
  cleatctl token create --client alice
  cleatctl token step --server web.example.internal
  cleatctl token list
  cleatctl token revoke 3f1c09a2b4d7`,
		Subcommands: []*cli.Command{tokenCreateCommand(), tokenStepCommand(), tokenListCommand(), tokenRevokeCommand()},
	}
}

func tokenListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List join and login tokens",
		Description: `The simple format lists ID, state, role, uses left, expiry, the member that created
the token, the reserved member (or the user of a login token), and the members that
joined. Expired and revoked tokens are listed for one day. The tokens themselves are
not stored and cannot be shown.

Example:
  cleatctl token list`,
		Action: connect.Action(output.ListFormats, connect.ChooseSocket, tokenList),
	}
}

func tokenList(ctx context.Context, s *connect.Session) error {
	response, err := s.Admin().ListTokens(ctx, &admin.ListTokensRequest{})
	if err != nil {
		return fmt.Errorf("list the tokens: %w", err)
	}
	if len(response.GetTokens()) == 0 {
		terminal.Note(s.CLI, "no tokens: cleatctl invite creates one for a machine, and cleatctl token create for a user")
	}
	return s.Out.PrintList(output.Result{
		JSON:  output.ProtoJSON(response),
		Table: output.TableOf(response.GetTokens(), tokenRow, "ID", "state", "role", "uses left", "expires", "created by", "for", "joined"),
	})
}

func tokenRow(t *admin.Token) []string {
	role := "voter"
	if t.GetLearner() {
		role = "learner"
	}
	reserved := ""
	if t.GetMember() != 0 {
		reserved = hexid.Short(t.GetMember())
	}
	if t.GetClient() != "" {
		role, reserved = "client", t.GetClient()
	}
	return []string{
		output.TokenID(t.GetId()), tokenState(t), role, fmt.Sprint(t.GetUsesLeft()),
		t.GetExpires().AsTime().Format(time.RFC3339), t.GetCreatedBy(), reserved, strings.Join(hexid.Each(hexid.Short, t.GetJoined()), " "),
	}
}

func tokenState(t *admin.Token) string {
	switch {
	case t.GetRevoked() != nil:
		return "revoked"
	case t.GetUsesLeft() <= 0:
		return "used up"
	case !time.Now().Before(t.GetExpires().AsTime()):
		return "expired"
	}
	return "good"
}

func tokenRevokeCommand() *cli.Command {
	return &cli.Command{
		Name:      "revoke",
		Usage:     "Revoke a token",
		ArgsUsage: "ID",
		Description: `ID is an ID from "cleatctl token list", or its beginning, or a whole token. Members
that joined with the token stay in the cluster, and users that logged in with it keep
their certificates.

Example:
  cleatctl token revoke 3f1c09a2b4d7`,
		Action: tokenRevoke,
	}
}

func tokenRevoke(c *cli.Context) error {
	id := strings.TrimSpace(c.Args().First())
	if c.NArg() != 1 || id == "" {
		return cmdline.Errorf("token revoke needs one ID from token list")
	}
	return connect.WithSocket(c, output.AdminFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().RevokeToken(ctx, &admin.RevokeTokenRequest{Token: id})
		if err != nil {
			return fmt.Errorf("revoke the token: %w", err)
		}
		return s.Out.Print(output.Result{JSON: output.ProtoJSON(response), Simple: output.OneLine("token %s revoked", output.TokenID(response.GetToken().GetId()))})
	})
}

func tokenCreateCommand() *cli.Command {
	return &cli.Command{
		Name:  "create",
		Usage: "Print the command with which a user logs in and gets a certificate",
		Description: `Run it on a member; it uses the Unix socket. Whoever runs the printed command gets a
client certificate for the user. The command contains a secret token; the cluster
stores only its hash.

With --role, the user is created first if it does not exist, without a password, and
is granted the role. A role other than root needs authentication to be enabled.

Examples:
  cleatctl token create --client alice
  cleatctl token create --client backup --role reader --ttl 10m --cert-ttl 720h`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "client", Usage: "Issue the certificate for user `NAME`"},
			&cli.StringFlag{Name: "role", Usage: "Create the user if necessary and grant it `ROLE`, which must exist"},
			&cli.DurationFlag{Name: "ttl", Value: time.Hour, Usage: "Let the token expire after `DURATION`, such as 10m"},
			&cli.IntFlag{Name: "uses", Value: 1, Usage: "Allow `N` logins with the token"},
			&cli.DurationFlag{Name: "cert-ttl", DefaultText: "the CA's default, usually 90 days", Usage: "Let the certificates expire after `DURATION`, such as 720h"},
		},
		Action: connect.ActionWith(output.AdminFormats, connect.ChooseSocket, loginTokenRequest, tokenCreate),
	}
}

func tokenCreate(ctx context.Context, s *connect.Session, request *admin.CreateTokenRequest) error {
	if role := s.CLI.String("role"); role != "" {
		if err := ensureUserWithRole(ctx, s, request.GetClient(), role); err != nil {
			return err
		}
	}
	made, err := s.Admin().CreateToken(ctx, request)
	if err != nil {
		return fmt.Errorf("create a token for %s: %w", request.GetClient(), err)
	}
	address := made.GetAddress()
	if address == "" {
		address = "HOST:" + cmdline.CAPort
		terminal.Note(s.CLI, "this member has no CA listener (setting listen-ca): replace HOST with a member that has one")
	}
	if err := s.Out.Print(output.Result{JSON: output.ProtoJSON(made), Simple: output.OneLine("cleatctl login --token %s %s", made.GetToken(), address)}); err != nil {
		return err
	}
	info := made.GetInfo()
	terminal.Note(s.CLI, "valid for %s of user %s until %s; the token is secret, and cleatctl token revoke %s revokes it",
		countLogins(info.GetUsesLeft()), info.GetClient(), info.GetExpires().AsTime().Format(time.RFC3339), output.TokenID(info.GetId()))
	if s.CLI.String("role") == "" {
		noteMissingUser(ctx, s, request.GetClient())
	}
	return nil
}

// noteMissingUser warns if the login would succeed, but all its requests would be denied. It
// ignores errors, because the token has already been created.
func noteMissingUser(ctx context.Context, s *connect.Session, name string) {
	if status, err := s.AuthStatus(ctx); err != nil || !status.Enabled {
		return
	}
	if _, err := s.UserGet(ctx, name); errors.Is(err, rpctypes.ErrUserNotFound) {
		terminal.Note(s.CLI, "user %s does not exist, and may use no key until you add it to the access file", name)
	}
}

// loginTokenRequest checks the flags before anything is sent.
func loginTokenRequest(c *cli.Context) (*admin.CreateTokenRequest, error) {
	if c.NArg() > 0 {
		return nil, cmdline.Errorf("token create takes no argument: use --client NAME")
	}
	name := c.String("client")
	if err := cmdline.CheckNewName(name); err != nil {
		return nil, err
	}
	switch {
	case name == "":
		return nil, cmdline.Errorf("token create needs --client NAME, the user of the certificate; to let a machine join, use cleatctl invite")
	case len(name) > 64 || strings.TrimSpace(name) != name || strings.HasPrefix(name, "member/"):
		return nil, cmdline.Errorf("invalid --client %q: use at most 64 bytes, without surrounding spaces or the prefix member/", name)
	}
	ttl, uses, err := cmdline.TokenLimits(c, "logins")
	if err != nil {
		return nil, err
	}
	certTTL := c.Duration("cert-ttl")
	if certTTL != 0 && certTTL < time.Second {
		return nil, cmdline.Errorf("invalid --cert-ttl %s: use 1s or more", certTTL)
	}
	return &admin.CreateTokenRequest{Client: name, TtlSeconds: ttl, Uses: uses, CertTtlSeconds: int64(certTTL / time.Second)}, nil
}

// ensureUserWithRole creates the user if necessary and grants the role. It
// checks first that the role has an effect.
func ensureUserWithRole(ctx context.Context, s *connect.Session, name, role string) error {
	if err := checkRoleApplies(ctx, s, name, role); err != nil {
		return fmt.Errorf("no token was created: %w", err)
	}
	_, err := s.UserAddWithOptions(ctx, name, "", &clientv3.UserAddOptions{NoPassword: true})
	if err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
		return fmt.Errorf("add user %s: %w", name, err)
	}
	if _, err := s.UserGrantRole(ctx, name, role); err != nil {
		return fmt.Errorf("give user %s the role %s: %w", name, role, err)
	}
	return nil
}

// checkRoleApplies refuses a role that does not exist, or would not limit its user. The role
// root is built in, and permits administration also while authentication is off.
func checkRoleApplies(ctx context.Context, s *connect.Session, name, role string) error {
	if role == "root" {
		return nil
	}
	if _, err := s.RoleGet(ctx, role); err != nil {
		return fmt.Errorf("role %s: %w", role, err)
	}
	status, err := s.AuthStatus(ctx)
	if err != nil {
		return fmt.Errorf("ask whether authentication is enabled: %w", err)
	}
	if !status.Enabled {
		return fmt.Errorf("authentication is off, so the role %s would not limit %s: "+
			"enable it first with cleatctl auth enable, or omit --role to permit all keys", role, name)
	}
	user, err := s.UserGet(ctx, name)
	switch {
	case errors.Is(err, rpctypes.ErrUserNotFound):
	case err != nil:
		return fmt.Errorf("user %s: %w", name, err)
	case slices.Contains(user.Roles, "root"):
		return fmt.Errorf("%s has the role root, so the role %s would not limit it: "+
			"choose another name, or omit --role to log in an administrator", name, role)
	}
	return nil
}

func countLogins(n int32) string {
	if n == 1 {
		return "one login"
	}
	return fmt.Sprintf("%d logins", n)
}

func tokenStepCommand() *cli.Command {
	return &cli.Command{
		Name:  "step",
		Usage: "Print the command with which smallstep's step gets a certificate",
		Description: `Run it on a member with a CA listener (setting "listen-ca"); it uses the Unix socket.
The token in the printed command is valid for one certificate with exactly this name,
and tells step which root certificate to trust.

A client certificate authenticates that user to the cluster. A server certificate is
for another service and gives no access to the cluster. "step ca renew --daemon"
renews both.

Examples:
  cleatctl token step --client alice
  cleatctl token step --server web.example.internal,10.0.0.7 --ttl 1h`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "client", Usage: "Issue a client certificate for user `NAME`"},
			&cli.StringSliceFlag{Name: "server", Usage: "Issue a server certificate for `HOSTS`: names and IP addresses, separated by commas"},
			&cli.DurationFlag{Name: "ttl", Value: 15 * time.Minute, Usage: "Let the token expire after `DURATION`, such as 1h"},
		},
		Action: connect.ActionWith(output.AdminFormats, connect.ChooseSocket, stepTokenRequest, tokenStep),
	}
}

func tokenStep(ctx context.Context, s *connect.Session, request *admin.CreateStepTokenRequest) error {
	made, err := s.Admin().CreateStepToken(ctx, request)
	if err != nil {
		return fmt.Errorf("create a token for %s: %w", request.GetName(), err)
	}
	file := fileName(request.GetName())
	if err := s.Out.Print(output.Result{JSON: output.ProtoJSON(made), Simple: output.OneLine("step ca certificate --token %s %s %s.crt %s.key", made.GetToken(), request.GetName(), file, file)}); err != nil {
		return err
	}
	terminal.Note(s.CLI, "valid for one %s certificate for %s at https://%s until %s; the token is secret",
		request.GetProfile(), request.GetName(), made.GetAddress(), made.GetExpires().AsTime().Format(time.RFC3339))
	return nil
}

// stepTokenRequest checks the flags before anything is sent.
func stepTokenRequest(c *cli.Context) (*admin.CreateStepTokenRequest, error) {
	client := c.String("client")
	servers := cmdline.SplitList(cmdline.CommaList(c, "server"))
	if err := cmdline.CheckNewName(client); err != nil {
		return nil, err
	}
	switch {
	case c.NArg() > 0:
		return nil, cmdline.Errorf("token step takes no argument: use --client NAME or --server HOSTS")
	case (client == "") == (len(servers) == 0):
		return nil, cmdline.Errorf("token step needs either --client NAME or --server HOSTS")
	case client != "" && (len(client) > 64 || strings.ContainsAny(client, " \t\n'\"\\") || strings.HasPrefix(client, "member/")):
		return nil, cmdline.Errorf("invalid --client %q: use at most 64 bytes, without spaces, quotes or the prefix member/", client)
	case c.Duration("ttl") < time.Second:
		return nil, cmdline.Errorf("invalid --ttl %s: use 1s or more", c.Duration("ttl"))
	}
	r := &admin.CreateStepTokenRequest{Profile: "client", Name: client, TtlSeconds: int64(c.Duration("ttl") / time.Second)}
	if client == "" {
		r.Profile, r.Name, r.Hosts = "server", servers[0], servers[1:]
	}
	return r, nil
}

func fileName(name string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("/:[]", r) {
			return '_'
		}
		return r
	}, name)
}
