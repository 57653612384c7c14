// SPDX-License-Identifier: Apache-2.0

// Package connect gives a command of cleatctl its connection to a member.
//
// A Chooser selects the member from the flags, the current context or the Unix socket, and
// returns a Dialer. Action and the functions named With… check the output format, connect,
// and call the command with a Session. Requests use etcd's client, or package admin for
// what etcd's API does not have.
//
// etcd's client reports most failures as a timeout, so this package finds the reason: it
// probes an endpoint that is unreachable, and asks a member why it serves no requests.
// Package cmdline prints the result.
//
// grant.go words the advice after "permission denied". timeline.go finds the revision that a time or
// the name of a backup means.
package connect

import (
	"context"
	"errors"
	"io"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

// Session is a command's connection, with its printer and its command line.
type Session struct {
	*clientv3.Client
	Out *output.Printer
	CLI *cli.Context
}

// Close closes the connection. An error no longer matters.
func (s *Session) Close() { _ = s.Client.Close() }

// Admin returns a client of the member's admin API.
func (s *Session) Admin() admin.AdminClient { return admin.NewAdminClient(s.ActiveConnection()) }

// Chooser selects the member that a command talks to, such as Choose.
type Chooser func(*cli.Context) (Dialer, error)

// Func is the part of a command that needs a connection.
type Func func(context.Context, *Session) error

// WithSession runs one request within --command-timeout.
func WithSession(c *cli.Context, forms []string, call Func) error {
	return Run(c, forms, Choose, c.Duration("command-timeout"), call)
}

// WithSocket is WithSession for requests that are only served through the
// Unix socket.
func WithSocket(c *cli.Context, forms []string, call Func) error {
	return Run(c, forms, ChooseSocket, c.Duration("command-timeout"), call)
}

// WithMember is WithSocket for requests that need another timeout, because the
// member asks others or restarts.
func WithMember(c *cli.Context, timeout time.Duration, call Func) error {
	return Run(c, output.AdminFormats, ChooseSocket, timeout, call)
}

// Action is the action of a command that has no arguments to parse.
func Action(forms []string, choose Chooser, call Func) cli.ActionFunc {
	return cmdline.WithoutArguments(func(c *cli.Context) error {
		return Run(c, forms, choose, c.Duration("command-timeout"), call)
	})
}

// ActionWith is the action of a command with arguments. parse checks them before
// anything is sent, and call gets its result.
func ActionWith[T any](forms []string, choose Chooser, parse func(*cli.Context) (T, error), call func(context.Context, *Session, T) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		parsed, err := parse(c)
		if err != nil {
			return err
		}
		return Run(c, forms, choose, c.Duration("command-timeout"), func(ctx context.Context, s *Session) error {
			return call(ctx, s, parsed)
		})
	}
}

// Run is WithConnection with a timeout, which starts when the connection is ready.
func Run(c *cli.Context, forms []string, choose Chooser, timeout time.Duration, call Func) error {
	return WithConnection(c, forms, choose, func(ctx context.Context, s *Session) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return call(ctx, s)
	})
}

// WithConnection connects, runs call without a deadline, and closes the connection.
func WithConnection(c *cli.Context, forms []string, choose Chooser, call Func) error {
	out, d, err := Prepare(c, forms, choose)
	if err != nil {
		return err
	}
	connected, err := d.Connect(c)
	if err != nil {
		attemptOf(c).unconnected.Store(true)
		return err
	}
	if slices.Contains(knowOutages, cmdline.CommandPath(c)) {
		ForgetCluster(c)
	}
	s := &Session{Client: connected, Out: out, CLI: c}
	defer s.Close()
	return call(c.Context, s)
}

// Prepare does what precedes connecting. It checks the output format first, so that no
// change is made whose result cannot be printed. Then it calls Select.
func Prepare(c *cli.Context, forms []string, choose Chooser) (*output.Printer, Dialer, error) {
	out, err := output.NewPrinter(c, forms)
	if err != nil {
		return nil, Dialer{}, err
	}
	d, err := Select(c, choose)
	return out, d, err
}

// Select chooses and remembers the member. On a terminal it also prompts for a missing
// password, so that the user types it once for all connections, and before a timeout starts.
func Select(c *cli.Context, choose Chooser) (Dialer, error) {
	d, err := choose(c)
	if err != nil {
		return Dialer{}, err
	}
	if terminal.IsTerminal(c.App.Reader) {
		user, err := d.identify(c)
		if err != nil {
			return Dialer{}, err
		}
		d.Identity = &user
	}
	d.Remember(c)
	return d, nil
}

// ReceiveAll opens a stream and passes each response to handle, until the member closes it.
func ReceiveAll[Q, R any](ctx context.Context, open func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error), request Q, handle func(*R) error) error {
	stream, err := open(ctx, request)
	for err == nil {
		var response *R
		response, err = stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err == nil {
			err = handle(response)
		}
	}
	return err
}

// TimeoutAtLeast returns --command-timeout, but no less than a slow request needs.
func TimeoutAtLeast(c *cli.Context, least time.Duration) time.Duration {
	return max(c.Duration("command-timeout"), least)
}

// TimeoutOr returns --command-timeout if the user has set it, and otherwise the command's
// own default.
func TimeoutOr(c *cli.Context, otherwise time.Duration) time.Duration {
	if cmdline.SourceOf(c, "command-timeout") == cmdline.FromDefault {
		return otherwise
	}
	return c.Duration("command-timeout")
}

// WithTimeout sets the deadline of one request, --command-timeout.
func WithTimeout(ctx context.Context, c *cli.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, c.Duration("command-timeout"))
}

// WithOptionalTimeout sets a deadline only if the user has set --command-timeout.
func WithOptionalTimeout(ctx context.Context, c *cli.Context) (context.Context, context.CancelFunc) {
	if cmdline.SourceOf(c, "command-timeout") == cmdline.FromDefault {
		return context.WithCancel(ctx)
	}
	return WithTimeout(ctx, c)
}

// Interruptible returns a context that SIGINT and SIGTERM cancel, so that the command can
// clean up.
func Interruptible(c *cli.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(c.Context, syscall.SIGINT, syscall.SIGTERM)
}

// Interrupted returns err, or the error "interrupted" if ctx is done.
func Interrupted(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	return err
}

// InBackground runs do beside a command. stop cancels its context and waits for it.
func InBackground(ctx context.Context, do func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { do(ctx) })
	return func() { cancel(); running.Wait() }
}

// PollInterval is the delay between the requests of a command that waits for a change.
const PollInterval = 100 * time.Millisecond

// PollStatus asks for the status of all members. It has its own timeout, because a
// restarting member may not respond.
func PollStatus(ctx context.Context, calls admin.AdminClient) (*admin.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return calls.Status(ctx, &admin.StatusRequest{Members: true})
}
