// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"os/signal"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/cleatd/cleat/admin"
)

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

// Close closes the connection. An error no longer matters.
func (s *session) Close() { _ = s.Client.Close() }

func (s *session) admin() admin.AdminClient { return admin.NewAdminClient(s.ActiveConnection()) }

type sessionFunc func(context.Context, *session) error

// withSession runs one request within --command-timeout.
func withSession(c *cli.Context, forms []string, call sessionFunc) error {
	return runSession(c, forms, chooseDialer, c.Duration("command-timeout"), call)
}

// withSocketSession is withSession for requests that are only served through the
// Unix socket.
func withSocketSession(c *cli.Context, forms []string, call sessionFunc) error {
	return runSession(c, forms, chooseSocketDialer, c.Duration("command-timeout"), call)
}

// withMember is withSocketSession for requests that need another timeout, because the
// member asks others or restarts.
func withMember(c *cli.Context, timeout time.Duration, call sessionFunc) error {
	return runSession(c, adminFormats, chooseSocketDialer, timeout, call)
}

// sessionAction is the action of a command that has no arguments to parse.
func sessionAction(forms []string, choose func(*cli.Context) (dialer, error), call sessionFunc) cli.ActionFunc {
	return withoutArguments(func(c *cli.Context) error {
		return runSession(c, forms, choose, c.Duration("command-timeout"), call)
	})
}

func runSession(c *cli.Context, forms []string, choose func(*cli.Context) (dialer, error), timeout time.Duration, call sessionFunc) error {
	s, err := openSession(c, forms, choose)
	if err != nil {
		return err
	}
	defer s.Close()
	ctx, cancel := context.WithTimeout(c.Context, timeout)
	defer cancel()
	return call(ctx, s)
}

func timeoutAtLeast(c *cli.Context, least time.Duration) time.Duration {
	return max(c.Duration("command-timeout"), least)
}

func timeoutOr(c *cli.Context, otherwise time.Duration) time.Duration {
	if sourceOf(c, "command-timeout") == fromDefault {
		return otherwise
	}
	return c.Duration("command-timeout")
}

// withOptionalTimeout sets a deadline only if the user has set --command-timeout.
func withOptionalTimeout(ctx context.Context, c *cli.Context) (context.Context, context.CancelFunc) {
	if sourceOf(c, "command-timeout") == fromDefault {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, c.Duration("command-timeout"))
}

func interruptible(c *cli.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(c.Context, syscall.SIGINT, syscall.SIGTERM)
}

// interrupted replaces errors that were caused by the interruption.
func interrupted(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	return err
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
