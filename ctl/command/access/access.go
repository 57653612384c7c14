// SPDX-License-Identifier: Apache-2.0

// Package access has cleatctl's access control commands: they manage users and roles,
// tokens, certificates and the cluster CA, and show the audit log.
//
// Users and roles use etcd's API, and the access file the service Access, over any connection.
// All others use the Unix socket, even if the environment names endpoints. The private key of a
// client certificate is created here and never sent to a member.
package access

import (
	"context"
	"errors"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
)

// Commands returns the commands in the order of the help.
func Commands() []*cli.Command {
	return []*cli.Command{
		accessCommand(), authCommand(), userCommand(), roleCommand(),
		tokenCommand(), certCommand(), caCommand(), auditCommand(),
	}
}

func authCommand() *cli.Command {
	return &cli.Command{
		Name:  "auth",
		Usage: "Enable or disable authentication",
		Description: `While authentication is enabled, a network client acts as the user in its
certificate, or as the user it logs in as, and may only do what the user's roles
permit. Requests through the Unix socket always have full access.

Example:
  cleatctl user add root --no-password
  cleatctl auth enable`,
		Subcommands: []*cli.Command{
			{
				Name: "enable", Usage: "Enable authentication", Description: authEnableHelp,
				Flags:  []cli.Flag{&cli.BoolFlag{Name: "yes", Usage: "Do not ask before connected clients are shut out"}},
				Action: connect.Action(output.AnyFormat, connect.Choose, authEnable),
			},
			{Name: "disable", Usage: "Disable authentication: every client may read and write all keys", Description: authDisableHelp, Action: connect.Action(output.AnyFormat, connect.Choose, authDisable)},
			{Name: "status", Usage: "Show whether authentication is enabled", Description: authStatusHelp, Action: connect.Action(output.HeaderFormats, connect.Choose, authStatus)},
		},
	}
}

const (
	authEnableHelp = `The user root must exist. It is granted the role root if it does not have it.

The command first names the connected clients of all members whose user has no
permission, and would be shut out. If there are any, it asks on a terminal.

Example:
  cleatctl auth enable`
	authDisableHelp = `Users and roles are kept. Authentication tokens become invalid.

Example:
  cleatctl auth disable`
	authStatusHelp = `Example:
  cleatctl auth status -w json`
)

func authEnable(ctx context.Context, s *connect.Session) error {
	if err := confirmShutOut(ctx, s); err != nil {
		return err
	}
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI) // the question may have outlasted the first one
	defer cancel()
	response, err := s.AuthEnable(ctx)
	if errors.Is(err, rpctypes.ErrRootRoleNotExist) {
		response, err = enableWithRole(ctx, s)
	}
	if err != nil {
		return err
	}
	return s.Out.PrintLine((*pb.AuthEnableResponse)(response), "Authentication Enabled")
}

// enableWithRole gives the user root the role root, as etcdctl does, and then
// enables authentication.
func enableWithRole(ctx context.Context, s *connect.Session) (*clientv3.AuthEnableResponse, error) {
	if _, err := s.RoleAdd(ctx, "root"); err != nil && !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
		return nil, err
	}
	if _, err := s.UserGrantRole(ctx, "root", "root"); err != nil {
		return nil, err
	}
	return s.AuthEnable(ctx)
}

func authDisable(ctx context.Context, s *connect.Session) error {
	response, err := s.AuthDisable(ctx)
	if err != nil {
		return err
	}
	return s.Out.PrintLine((*pb.AuthDisableResponse)(response), "Authentication Disabled")
}

func authStatus(ctx context.Context, s *connect.Session) error {
	response, err := s.AuthStatus(ctx)
	if err != nil {
		return err
	}
	r := (*pb.AuthStatusResponse)(response)
	return s.Out.Print(output.Result{Message: r, Simple: func(p *output.Printer) {
		p.Linef("Authentication Status: %t", r.GetEnabled())
		p.Linef("AuthRevision: %d", r.GetAuthRevision())
	}})
}
