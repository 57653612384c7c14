// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"io"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

type session struct {
	*clientv3.Client
	out *printer

	c *cli.Context
}

// chooser selects the member that a command talks to, such as chooseDialer.
type chooser func(*cli.Context) (dialer, error)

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
func sessionAction(forms []string, choose chooser, call sessionFunc) cli.ActionFunc {
	return withoutArguments(func(c *cli.Context) error {
		return runSession(c, forms, choose, c.Duration("command-timeout"), call)
	})
}

// requestAction is the action of a command with arguments. parse checks them before
// anything is sent, and call gets its result.
func requestAction[T any](forms []string, choose chooser, parse func(*cli.Context) (T, error), call func(context.Context, *session, T) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		parsed, err := parse(c)
		if err != nil {
			return err
		}
		return runSession(c, forms, choose, c.Duration("command-timeout"), func(ctx context.Context, s *session) error {
			return call(ctx, s, parsed)
		})
	}
}

// runSession is withConnection with a timeout, which starts when the connection is ready.
func runSession(c *cli.Context, forms []string, choose chooser, timeout time.Duration, call sessionFunc) error {
	return withConnection(c, forms, choose, func(ctx context.Context, s *session) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return call(ctx, s)
	})
}

// withConnection connects, runs call without a deadline, and closes the connection. It
// checks the output format first, so that no change is made whose result cannot be printed.
func withConnection(c *cli.Context, forms []string, choose chooser, call sessionFunc) error {
	out, err := newPrinter(c, forms)
	if err != nil {
		return err
	}
	d, err := choose(c)
	if err != nil {
		return err
	}
	d.remember(c)
	connected, err := d.connect(c)
	if err != nil {
		attemptOf(c).unconnected.Store(true)
		return err
	}
	if slices.Contains(knowOutages, commandPath(c)) {
		forgetCluster(c)
	}
	s := &session{Client: connected, out: out, c: c}
	defer s.Close()
	return call(c.Context, s)
}

// receiveAll opens a stream and passes each response to handle, until the member closes it.
func receiveAll[Q, R any](ctx context.Context, open func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error), request Q, handle func(*R) error) error {
	stream, err := open(ctx, request)
	for err == nil {
		var reply *R
		if reply, err = stream.Recv(); errors.Is(err, io.EOF) {
			return nil
		} else if err == nil {
			err = handle(reply)
		}
	}
	return err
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

// withTimeout sets the deadline of one request, --command-timeout.
func withTimeout(ctx context.Context, c *cli.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, c.Duration("command-timeout"))
}

// withOptionalTimeout sets a deadline only if the user has set --command-timeout.
func withOptionalTimeout(ctx context.Context, c *cli.Context) (context.Context, context.CancelFunc) {
	if sourceOf(c, "command-timeout") == fromDefault {
		return context.WithCancel(ctx)
	}
	return withTimeout(ctx, c)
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
