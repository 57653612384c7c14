// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/cleatd/cleat/admin"
)

// session is a connection with a printer for the results.
type session struct {
	*clientv3.Client
	out *printer

	c *cli.Context
}

// openSession checks the output format first, so that no change is made whose result
// cannot be printed.
func openSession(c *cli.Context, forms []string, choose func(*cli.Context) (dialer, error)) (*session, error) {
	out, err := newPrinter(c, forms)
	if err != nil {
		return nil, err
	}
	d, err := choose(c)
	if err != nil {
		return nil, err
	}
	connected, err := d.connect(c)
	if err != nil {
		return nil, err
	}
	return &session{Client: connected, out: out, c: c}, nil
}

// Close ends the connection. An error no longer matters.
func (s *session) Close() { _ = s.Client.Close() }

// withSession runs one request within --command-timeout.
func withSession(c *cli.Context, forms []string, call func(context.Context, *session) error) error {
	return runSession(c, forms, chooseDialer, call)
}

// withSocketSession is withSession for requests that are only answered through the
// Unix socket.
func withSocketSession(c *cli.Context, forms []string, call func(context.Context, *session) error) error {
	return runSession(c, forms, chooseSocketDialer, call)
}

func runSession(c *cli.Context, forms []string, choose func(*cli.Context) (dialer, error), call func(context.Context, *session) error) error {
	s, err := openSession(c, forms, choose)
	if err != nil {
		return err
	}
	defer s.Close()
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("command-timeout"))
	defer cancel()
	err = call(ctx, s)
	if err != nil && ctx.Err() != nil && c.Context.Err() == nil {
		return cmp.Or(s.explainTimeout(), err)
	}
	return err
}

// explainTimeout returns the reason if the member serves no requests of the cluster at
// all. Only the Unix socket has the status.
func (s *session) explainTimeout() error {
	if endpoints := s.Endpoints(); len(endpoints) != 1 || !strings.HasPrefix(endpoints[0], "unix:") {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.c.Context, time.Second)
	defer cancel()
	status, _ := admin.NewAdminClient(s.ActiveConnection()).Status(ctx, new(admin.StatusRequest)) // nil explains nothing
	if why := status.GetSuperseded(); why != "" {
		return errors.New(why)
	}
	return nil
}

// clientLogger is silent unless --debug is set: errors contain what matters, and
// scripts read standard error.
func clientLogger(c *cli.Context) *zap.Logger {
	if !c.Bool("debug") {
		return zap.NewNop()
	}
	encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
	return zap.New(zapcore.NewCore(encoder, zapcore.AddSync(c.App.ErrWriter), zap.DebugLevel)).Named("client")
}
