// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bufio"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

func userCommand() *cli.Command {
	return &cli.Command{
		Name:  "user",
		Usage: "Manage users",
		Description: `A user authenticates with a certificate ("cleatctl cert issue NAME") or a password,
and has the permissions of its roles. They limit it only after "cleatctl auth enable",
which needs the user root. Keys are compared as text: /app/ and app/ are different prefixes.

Example, a user that can use only /app/:
  cleatctl role add app
  cleatctl role grant-permission app readwrite --prefix /app/
  cleatctl user add alice --no-password
  cleatctl user grant-role alice app
  cleatctl user add root --no-password
  cleatctl auth enable
  cleatctl cert issue alice    # prints how to connect as alice`,
		Subcommands: []*cli.Command{
			userAddCommand(), userDeleteCommand(), userGetCommand(), userListCommand(), userPasswdCommand(),
			userRoleCommand("grant-role", "Grant a role to a user", userGrantRole),
			userRoleCommand("revoke-role", "Revoke a role from a user", userRevokeRole),
		},
	}
}

func interactiveFlag() cli.Flag {
	return &cli.BoolFlag{Name: "interactive", Value: true, Usage: "Prompt for the password; set to false to read it from standard input"}
}

func userAddCommand() *cli.Command {
	return &cli.Command{
		Name:      "add",
		Usage:     "Add a user",
		ArgsUsage: "NAME[:PASSWORD]",
		Description: `Prompts for the password unless it is given. Other users of this machine can see a
password on the command line; standard input is safer.

A new user has no permissions. "cleatctl user --help" shows all steps to a limited user.

Example:
  cleatctl user add alice --no-password
  cleatctl user add bob --interactive=false <password`,
		Flags: []cli.Flag{
			interactiveFlag(),
			&cli.StringFlag{Name: "new-user-password", Usage: "`PASSWORD` of the new user"},
			&cli.BoolFlag{Name: "no-password", Usage: "Create a user that can only authenticate with a certificate"},
		},
		Action: userAdd,
	}
}

func userAdd(c *cli.Context) error {
	name := c.Args().First()
	if c.NArg() != 1 || name == "" {
		return cmdline.Errorf("user add needs NAME")
	}
	plain, _, _ := strings.Cut(name, ":")
	if c.Bool("no-password") || c.String("new-user-password") != "" {
		plain = name
	}
	if err := cmdline.CheckNewName(plain); err != nil {
		return err
	}
	var password string
	switch {
	case c.Bool("no-password"):
	case c.IsSet("new-user-password") && c.String("new-user-password") == "":
		return cmdline.EmptyFlagError("new-user-password")
	case c.String("new-user-password") != "":
		password = c.String("new-user-password")
	case strings.Contains(name, ":"):
		name, password, _ = strings.Cut(name, ":")
		if name == "" || password == "" {
			return cmdline.Errorf("user add needs NAME before the colon and a password after it: is a variable empty?")
		}
	default:
		var err error
		password, err = readNewPassword(c, name)
		if err != nil {
			return err
		}
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.UserAddWithOptions(ctx, name, password, &clientv3.UserAddOptions{NoPassword: c.Bool("no-password")})
		if err != nil {
			return fmt.Errorf("add user %s: %w", name, err)
		}
		return s.Out.PrintHeaderOnly((*pb.AuthUserAddResponse)(response), "User %s created", name)
	})
}

func userDeleteCommand() *cli.Command {
	return &cli.Command{
		Name:      "delete",
		Usage:     "Delete a user",
		ArgsUsage: "NAME",
		Description: `The user's tokens become invalid immediately. Its certificate stays valid, but has
no permissions while authentication is enabled.

Example:
  cleatctl user delete alice`,
		Action: connect.ActionWith(output.KeyFormats, connect.Choose, cmdline.NameArgument, userDelete),
	}
}

func userDelete(ctx context.Context, s *connect.Session, name string) error {
	response, err := s.UserDelete(ctx, name)
	if err != nil {
		return fmt.Errorf("delete user %s: %w", name, err)
	}
	return s.Out.PrintHeaderOnly((*pb.AuthUserDeleteResponse)(response), "User %s deleted", name)
}

func userGetCommand() *cli.Command {
	return &cli.Command{
		Name:      "get",
		Usage:     "Show the roles of a user",
		ArgsUsage: "NAME",
		Description: `Example:
  cleatctl user get alice --detail`,
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "detail", Usage: "Print the permissions of each role"}},
		Action: userGet,
	}
}

func userGet(c *cli.Context) error {
	name, err := cmdline.NameArgument(c)
	if err != nil {
		return err
	}
	forms := output.HeaderFormats
	if c.Bool("detail") {
		forms = output.KeyFormats
	}
	return connect.WithSession(c, forms, func(ctx context.Context, s *connect.Session) error {
		response, err := s.UserGet(ctx, name)
		if err != nil {
			return fmt.Errorf("get user %s: %w", name, err)
		}
		r := (*pb.AuthUserGetResponse)(response)
		if c.Bool("detail") {
			return userDetail(ctx, s, name, r.GetRoles())
		}
		return s.Out.Print(output.Result{Message: r, Simple: func(p *output.Printer) {
			p.Linef("User: %s", name)
			p.Linef("%s", strings.Join(append([]string{"Roles:"}, r.GetRoles()...), " "))
		}})
	})
}

// userDetail prints as etcdctl does: the first line always in the simple
// format, the roles in the selected one.
func userDetail(ctx context.Context, s *connect.Session, name string, roles []string) error {
	if err := s.Out.Printf("User: %s", name); err != nil {
		return err
	}
	for _, role := range roles {
		response, err := s.RoleGet(ctx, role)
		if err != nil {
			return fmt.Errorf("get role %s: %w", role, err)
		}
		if err := s.Out.Printf(""); err != nil {
			return err
		}
		if err := showRole(s, role, (*pb.AuthRoleGetResponse)(response)); err != nil {
			return err
		}
	}
	return nil
}

func userListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List users",
		Description: `Example:
  cleatctl user list`,
		Action: connect.Action(output.HeaderFormats, connect.Choose, userList),
	}
}

func userList(ctx context.Context, s *connect.Session) error {
	response, err := s.UserList(ctx)
	if err != nil {
		return err
	}
	r := (*pb.AuthUserListResponse)(response)
	if len(r.GetUsers()) == 0 && terminal.StderrIsTerminal(s.CLI) {
		terminal.Note(s.CLI, "no users: cleatctl user add creates one")
	}
	return s.Out.Print(output.Result{Message: r, Simple: func(p *output.Printer) {
		p.Lines(r.GetUsers())
	}})
}

func userPasswdCommand() *cli.Command {
	return &cli.Command{
		Name:      "passwd",
		Usage:     "Change a user's password",
		ArgsUsage: "NAME",
		Description: `The user's tokens become invalid immediately.

Example:
  cleatctl user passwd alice`,
		Flags:  []cli.Flag{interactiveFlag()},
		Action: userPasswd,
	}
}

func userPasswd(c *cli.Context) error {
	name, err := cmdline.NameArgument(c)
	if err != nil {
		return err
	}
	password, err := readNewPassword(c, name)
	if err != nil {
		return err
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.UserChangePassword(ctx, name, password)
		if err != nil {
			return fmt.Errorf("change the password of %s: %w", name, err)
		}
		return s.Out.PrintHeaderOnly((*pb.AuthUserChangePasswordResponse)(response), "Password updated")
	})
}

func userRoleCommand(name, usage string, act func(context.Context, *connect.Session, string, string) error) *cli.Command {
	return &cli.Command{
		Name:      name,
		Usage:     usage,
		ArgsUsage: "USER ROLE",
		Description: `Example:
  cleatctl user ` + name + ` alice reader`,
		Action: func(c *cli.Context) error {
			if c.NArg() != 2 {
				return cmdline.Errorf("%s needs USER and ROLE", cmdline.CommandPath(c))
			}
			return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
				return act(ctx, s, c.Args().Get(0), c.Args().Get(1))
			})
		},
	}
}

func userGrantRole(ctx context.Context, s *connect.Session, user, role string) error {
	response, err := s.UserGrantRole(ctx, user, role)
	if err != nil {
		return fmt.Errorf("grant role %s to %s: %w", role, user, err)
	}
	return s.Out.PrintHeaderOnly((*pb.AuthUserGrantRoleResponse)(response), "Role %s is granted to user %s", role, user)
}

func userRevokeRole(ctx context.Context, s *connect.Session, user, role string) error {
	response, err := s.UserRevokeRole(ctx, user, role)
	if err != nil {
		return fmt.Errorf("revoke role %s from %s: %w", role, user, err)
	}
	return s.Out.PrintHeaderOnly((*pb.AuthUserRevokeRoleResponse)(response), "Role %s is revoked from user %s", role, user)
}

const maxPasswordInput = 32 << 10

// readNewPassword prompts twice for a password, or reads the first line of
// standard input that is not empty; etcdctl would take only its first word. It refuses
// an empty one, with which anybody who knows the name could log in.
func readNewPassword(c *cli.Context, name string) (string, error) {
	if !c.Bool("interactive") {
		lines := bufio.NewScanner(&terminal.TextInput{Input: usertext.LimitReader(c.App.Reader, maxPasswordInput)})
		for lines.Scan() {
			if password := strings.TrimSpace(lines.Text()); password != "" && lines.Err() == nil {
				return password, nil
			}
		}
		if err := lines.Err(); err != nil {
			return "", fmt.Errorf("read the password: %w", err)
		}
		return "", cmdline.Errorf("%s: no password on standard input", cmdline.CommandPath(c))
	}
	if !terminal.IsTerminal(c.App.Reader) {
		return "", cmdline.Errorf("%s prompts for the password, which needs a terminal: use --interactive=false and standard input", cmdline.CommandPath(c))
	}

	first, err := terminal.PromptPassword(c, "Password for "+name+": ")
	if err != nil {
		return "", err
	}
	if first == "" {
		return "", cmdline.Errorf("the password is empty; to add a user without one, use --no-password")
	}
	again, err := terminal.PromptPassword(c, "Repeat the password for "+name+": ")
	if err == nil && first != again {
		return "", cmdline.Errorf("the passwords do not match")
	}
	return first, err
}
