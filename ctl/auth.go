// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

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
			{Name: "enable", Usage: "Enable authentication", Description: authEnableHelp, Action: sessionAction(anyFormat, chooseDialer, authEnable)},
			{Name: "disable", Usage: "Disable authentication: every client has full access", Description: authDisableHelp, Action: sessionAction(anyFormat, chooseDialer, authDisable)},
			{Name: "status", Usage: "Show whether authentication is enabled", Description: authStatusHelp, Action: sessionAction(headerFormats, chooseDialer, authStatus)},
		},
	}
}

const (
	authEnableHelp = `The user root must exist. It is granted the role root if it does not have it.

Example:
  cleatctl auth enable`
	authDisableHelp = `Users and roles are kept. Authentication tokens become invalid.

Example:
  cleatctl auth disable`
	authStatusHelp = `Example:
  cleatctl auth status -w json`
)

func authEnable(ctx context.Context, s *session) error {
	reply, err := s.AuthEnable(ctx)
	if errors.Is(err, rpctypes.ErrRootRoleNotExist) {
		reply, err = s.enableWithRole(ctx)
	}
	if err != nil {
		return err
	}
	return s.out.printLine((*pb.AuthEnableResponse)(reply), "Authentication Enabled")
}

// enableWithRole gives the user root the role root, as etcdctl does, and then
// enables authentication.
func (s *session) enableWithRole(ctx context.Context) (*clientv3.AuthEnableResponse, error) {
	if _, err := s.RoleAdd(ctx, "root"); err != nil && !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
		return nil, err
	}
	if _, err := s.UserGrantRole(ctx, "root", "root"); err != nil {
		return nil, err
	}
	return s.AuthEnable(ctx)
}

func authDisable(ctx context.Context, s *session) error {
	reply, err := s.AuthDisable(ctx)
	if err != nil {
		return err
	}
	return s.out.printLine((*pb.AuthDisableResponse)(reply), "Authentication Disabled")
}

func authStatus(ctx context.Context, s *session) error {
	reply, err := s.AuthStatus(ctx)
	if err != nil {
		return err
	}
	r := (*pb.AuthStatusResponse)(reply)
	return s.out.print(printable{message: r, simple: func(p *printer) {
		p.linef("Authentication Status: %t", r.GetEnabled())
		p.linef("AuthRevision: %d", r.GetAuthRevision())
	}})
}
