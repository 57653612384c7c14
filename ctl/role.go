// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func roleCommand() *cli.Command {
	return &cli.Command{
		Name:  "role",
		Usage: "Manage roles and their permissions",
		Description: `A role permits its users to read or write keys. The role "root" permits everything.

Example:
  cleatctl role add reader
  cleatctl role grant-permission reader read app/ --prefix`,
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
		Action: requestAction(keyFormats, chooseDialer, newRoleName, roleAdd),
	}
}

func newRoleName(c *cli.Context) (string, error) {
	name, err := nameArgument(c)
	return name, cmp.Or(err, checkNewName(name))
}

func roleAdd(ctx context.Context, s *session, name string) error {
	reply, err := s.RoleAdd(ctx, name)
	if err != nil {
		return fmt.Errorf("add role %s: %w", name, err)
	}
	return s.out.printHeaderOnly((*pb.AuthRoleAddResponse)(reply), "Role %s created", name)
}

func roleDeleteCommand() *cli.Command {
	return &cli.Command{
		Name: "delete", Usage: "Delete a role and revoke it from all users", ArgsUsage: "NAME",
		Description: `Example:
  cleatctl role delete reader`,
		Action: requestAction(keyFormats, chooseDialer, nameArgument, roleDelete),
	}
}

func roleDelete(ctx context.Context, s *session, name string) error {
	reply, err := s.RoleDelete(ctx, name)
	if err != nil {
		return fmt.Errorf("delete role %s: %w", name, err)
	}
	return s.out.printHeaderOnly((*pb.AuthRoleDeleteResponse)(reply), "Role %s deleted", name)
}

func roleGetCommand() *cli.Command {
	return &cli.Command{
		Name: "get", Usage: "Show the permissions of a role", ArgsUsage: "NAME",
		Description: `Example:
  cleatctl role get reader`,
		Action: requestAction(keyFormats, chooseDialer, nameArgument, roleGet),
	}
}

func roleGet(ctx context.Context, s *session, name string) error {
	reply, err := s.RoleGet(ctx, name)
	if err != nil {
		return fmt.Errorf("get role %s: %w", name, err)
	}
	return s.showRole(name, (*pb.AuthRoleGetResponse)(reply))
}

func (s *session) showRole(name string, r *pb.AuthRoleGetResponse) error {
	return s.out.print(printable{
		message: r,
		simple: func(p *printer) {
			p.linef("Role %s", name)
			p.linef("KV Read:")
			p.permissions(r.GetPerm(), authpb.Permission_READ)
			p.linef("KV Write:")
			p.permissions(r.GetPerm(), authpb.Permission_WRITE)
		},
		fields: func(p *printer) {
			p.header(r.GetHeader())
			for _, perm := range r.GetPerm() {
				p.linef(`"PermType" :  %s`, perm.GetPermType())
				p.linef(`"Key" : %q`, perm.GetKey())
				p.linef(`"RangeEnd" : %q`, perm.GetRangeEnd())
			}
		},
	})
}

func (p *printer) permissions(all []*authpb.Permission, kind authpb.Permission_Type) {
	for _, perm := range all {
		if perm.GetPermType() != kind && perm.GetPermType() != authpb.Permission_READWRITE {
			continue
		}
		key, end := string(perm.GetKey()), string(perm.GetRangeEnd())
		if end == "" {
			p.linef("\t%s", key)
			continue
		}
		of := ""
		if key != "" && clientv3.GetPrefixRangeEnd(key) == end {
			of = " (prefix " + key + ")"
		}
		p.linef("\t%s%s", formatRange(key, end), of)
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
		Action: sessionAction(keyFormats, chooseDialer, roleList),
	}
}

func roleList(ctx context.Context, s *session) error {
	reply, err := s.RoleList(ctx)
	if err != nil {
		return err
	}
	r := (*pb.AuthRoleListResponse)(reply)
	return s.out.print(printable{
		message: r,
		simple:  func(p *printer) { p.lines(r.GetRoles()) },
		fields: func(p *printer) {
			p.header(r.GetHeader())
			text := `"Roles" :`
			for _, name := range r.GetRoles() {
				text += fmt.Sprintf(" %q", name)
			}
			p.linef("%s", text)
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
		Description: `A permission for the same range is replaced.

Example:
  cleatctl role grant-permission reader read app/ --prefix`,
		Flags:  permissionFlags(),
		Action: roleGrantPermission,
	}
}

func roleGrantPermission(c *cli.Context) error {
	args := c.Args().Slice()
	if len(args) != 3 && len(args) != 4 {
		return usageErrorf("role grant-permission needs ROLE, one of read, write, readwrite, and KEY or KEY and RANGE_END")
	}
	kind, err := clientv3.StrToPermissionType(strings.ToLower(args[1]))
	if err != nil {
		return usageErrorf("invalid permission %q: use read, write or readwrite", args[1])
	}
	key, end, err := permissionRange(c, args[2:])
	if err != nil {
		return err
	}
	return withSession(c, keyFormats, func(ctx context.Context, s *session) error {
		reply, err := s.RoleGrantPermission(ctx, args[0], key, end, kind)
		if err != nil {
			return fmt.Errorf("grant a permission to role %s: %w", args[0], err)
		}
		return s.out.printHeaderOnly((*pb.AuthRoleGrantPermissionResponse)(reply), "Role %s updated", args[0])
	})
}

func roleRevokePermissionCommand() *cli.Command {
	return &cli.Command{
		Name: "revoke-permission", Usage: "Revoke a permission from a role", ArgsUsage: "ROLE KEY [RANGE_END]",
		Description: `The range must be the same as the one that was granted.

Example:
  cleatctl role revoke-permission reader app/ --prefix`,
		Flags:  permissionFlags(),
		Action: roleRevokePermission,
	}
}

func roleRevokePermission(c *cli.Context) error {
	args := c.Args().Slice()
	if len(args) != 2 && len(args) != 3 {
		return usageErrorf("role revoke-permission needs ROLE, and KEY or KEY and RANGE_END")
	}
	key, end, err := permissionRange(c, args[1:])
	if err != nil {
		return err
	}
	what := "key " + args[1]
	if end != "" {
		what = "range " + formatRange(args[1], end)
	}
	return withSession(c, keyFormats, func(ctx context.Context, s *session) error {
		reply, err := s.RoleRevokePermission(ctx, args[0], key, end)
		if err != nil {
			return fmt.Errorf("revoke a permission of role %s: %w", args[0], err)
		}
		return s.out.printHeaderOnly((*pb.AuthRoleRevokePermissionResponse)(reply), "Permission of %s is revoked from role %s", what, args[0])
	})
}

// permissionRange is parseRange, except that an empty key always stands for the first of all.
func permissionRange(c *cli.Context, args []string) (key, end string, err error) {
	if key, end, err = parseRange(c, args); err == nil && key == "" {
		return "\x00", "", nil
	}
	return key, end, err
}
