// SPDX-License-Identifier: Apache-2.0

package access

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

func roleCommand() *cli.Command {
	return &cli.Command{
		Name:  "role",
		Usage: "Manage roles and their permissions",
		Description: `A role permits its users to read or write keys. The role "root" permits everything.
Roles apply only after "cleatctl auth enable".

Example:
  cleatctl role add reader
  cleatctl role grant-permission reader read --prefix /app/
  cleatctl user grant-role alice reader`,
		Subcommands: []*cli.Command{
			roleAddCommand(), roleDeleteCommand(), roleGetCommand(), roleListCommand(),
			roleGrantPermissionCommand(), roleRevokePermissionCommand(),
		},
	}
}

func roleAddCommand() *cli.Command {
	return &cli.Command{
		Name: "add", Usage: "Add a role", ArgsUsage: "NAME",
		Description: `Example:
  cleatctl role add reader`,
		Action: connect.ActionWith(output.KeyFormats, connect.Choose, newRoleName, roleAdd),
	}
}

func newRoleName(c *cli.Context) (string, error) {
	name, err := cmdline.NameArgument(c)
	return name, cmp.Or(err, cmdline.CheckNewName(name))
}

func roleAdd(ctx context.Context, s *connect.Session, name string) error {
	response, err := s.RoleAdd(ctx, name)
	if err != nil {
		return fmt.Errorf("add role %s: %w", name, err)
	}
	return s.Out.PrintHeaderOnly((*pb.AuthRoleAddResponse)(response), "Role %s created", name)
}

func roleDeleteCommand() *cli.Command {
	return &cli.Command{
		Name: "delete", Usage: "Delete a role and revoke it from all users", ArgsUsage: "NAME",
		Description: `Example:
  cleatctl role delete reader`,
		Action: connect.ActionWith(output.KeyFormats, connect.Choose, cmdline.NameArgument, roleDelete),
	}
}

func roleDelete(ctx context.Context, s *connect.Session, name string) error {
	response, err := s.RoleDelete(ctx, name)
	if err != nil {
		return fmt.Errorf("delete role %s: %w", name, err)
	}
	return s.Out.PrintHeaderOnly((*pb.AuthRoleDeleteResponse)(response), "Role %s deleted", name)
}

func roleGetCommand() *cli.Command {
	return &cli.Command{
		Name: "get", Usage: "Show the permissions of a role", ArgsUsage: "NAME",
		Description: `Example:
  cleatctl role get reader`,
		Action: connect.ActionWith(output.KeyFormats, connect.Choose, cmdline.NameArgument, roleGet),
	}
}

func roleGet(ctx context.Context, s *connect.Session, name string) error {
	response, err := s.RoleGet(ctx, name)
	if err != nil {
		return fmt.Errorf("get role %s: %w", name, err)
	}
	return showRole(s, name, (*pb.AuthRoleGetResponse)(response))
}

func showRole(s *connect.Session, name string, r *pb.AuthRoleGetResponse) error {
	return s.Out.Print(output.Result{
		Message: r,
		Simple: func(p *output.Printer) {
			p.Linef("Role %s", name)
			p.Linef("KV Read:")
			printPermissions(p, r.GetPerm(), authpb.Permission_READ)
			p.Linef("KV Write:")
			printPermissions(p, r.GetPerm(), authpb.Permission_WRITE)
		},
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			for _, perm := range r.GetPerm() {
				p.Linef(`"PermType" :  %s`, perm.GetPermType())
				p.Linef(`"Key" : %q`, perm.GetKey())
				p.Linef(`"RangeEnd" : %q`, perm.GetRangeEnd())
			}
		},
	})
}

func printPermissions(p *output.Printer, all []*authpb.Permission, kind authpb.Permission_Type) {
	for _, perm := range all {
		if perm.GetPermType() != kind && perm.GetPermType() != authpb.Permission_READWRITE {
			continue
		}
		key, end := string(perm.GetKey()), string(perm.GetRangeEnd())
		if end == "" {
			p.Linef("\t%s", key)
			continue
		}
		of := ""
		if key != "" && clientv3.GetPrefixRangeEnd(key) == end {
			of = " (prefix " + key + ")"
		}
		p.Linef("\t%s%s", formatRange(key, end), of)
	}
}

func formatRange(key, end string) string {
	if end == "\x00" {
		return "[" + key + ", <open ended>"
	}
	return "[" + key + ", " + end + ")"
}

func roleListCommand() *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "List roles",
		Description: `Example:
  cleatctl role list`,
		Action: connect.Action(output.KeyFormats, connect.Choose, roleList),
	}
}

func roleList(ctx context.Context, s *connect.Session) error {
	response, err := s.RoleList(ctx)
	if err != nil {
		return err
	}
	r := (*pb.AuthRoleListResponse)(response)
	if len(r.GetRoles()) == 0 && terminal.StderrIsTerminal(s.CLI) {
		terminal.Note(s.CLI, "no roles: cleatctl role add creates one")
	}
	return s.Out.Print(output.Result{
		Message: r,
		Simple:  func(p *output.Printer) { p.Lines(r.GetRoles()) },
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			text := `"Roles" :`
			for _, name := range r.GetRoles() {
				text += fmt.Sprintf(" %q", name)
			}
			p.Linef("%s", text)
		},
	})
}

func permissionFlags() []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{Name: "prefix", Usage: "Apply to all keys that begin with KEY"},
		&cli.BoolFlag{Name: "from-key", Usage: "Apply to all keys from KEY on"},
	}
}

func roleGrantPermissionCommand() *cli.Command {
	return &cli.Command{
		Name: "grant-permission", Usage: "Permit a role to read or write keys", ArgsUsage: "ROLE read|write|readwrite KEY [RANGE_END]",
		Description: `A permission for the same range is replaced. Without --prefix it covers only the one key.
Keys are compared as text: /app/ and app/ are different prefixes.

Example:
  cleatctl role grant-permission reader read --prefix /app/`,
		Flags:  permissionFlags(),
		Action: roleGrantPermission,
	}
}

func roleGrantPermission(c *cli.Context) error {
	args := c.Args().Slice()
	if len(args) != 3 && len(args) != 4 {
		return cmdline.Errorf("role grant-permission needs ROLE, one of read, write, readwrite, and KEY or KEY and RANGE_END")
	}
	kind, err := clientv3.StrToPermissionType(strings.ToLower(args[1]))
	if err != nil {
		return cmdline.Errorf("invalid permission %q: use read, write or readwrite", args[1])
	}
	key, end, err := permissionRange(c, args[2:])
	if err != nil {
		return err
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.RoleGrantPermission(ctx, args[0], key, end, kind)
		if err != nil {
			return fmt.Errorf("grant a permission to role %s: %w", args[0], err)
		}
		return s.Out.PrintHeaderOnly((*pb.AuthRoleGrantPermissionResponse)(response), "Role %s updated", args[0])
	})
}

func roleRevokePermissionCommand() *cli.Command {
	return &cli.Command{
		Name: "revoke-permission", Usage: "Revoke a permission from a role", ArgsUsage: "ROLE KEY [RANGE_END]",
		Description: `The range must be the same as the one that was granted.

Example:
  cleatctl role revoke-permission reader --prefix /app/`,
		Flags:  permissionFlags(),
		Action: roleRevokePermission,
	}
}

func roleRevokePermission(c *cli.Context) error {
	args := c.Args().Slice()
	if len(args) != 2 && len(args) != 3 {
		return cmdline.Errorf("role revoke-permission needs ROLE, and KEY or KEY and RANGE_END")
	}
	key, end, err := permissionRange(c, args[1:])
	if err != nil {
		return err
	}
	what := "key " + args[1]
	if end != "" {
		what = "range " + formatRange(args[1], end)
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.RoleRevokePermission(ctx, args[0], key, end)
		if err != nil {
			return fmt.Errorf("revoke a permission of role %s: %w", args[0], err)
		}
		return s.Out.PrintHeaderOnly((*pb.AuthRoleRevokePermissionResponse)(response), "Permission of %s is revoked from role %s", what, args[0])
	})
}

// permissionRange is cmdline.ParseRange, except that an empty key always stands for the first of all.
func permissionRange(c *cli.Context, args []string) (key, end string, err error) {
	key, end, err = cmdline.ParseRange(c, args)
	if err == nil && key == "" {
		return "\x00", "", nil
	}
	return key, end, err
}
