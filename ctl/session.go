// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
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
	d.remember(c)
	connected, err := d.connect(c)
	if err != nil {
		attemptOf(c).unconnected.Store(true)
		return nil, err
	}
	attemptOf(c).connected(c)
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
	return call(ctx, s)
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
