// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/follow"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/usertext"
)

func followCommand() *cli.Command {
	return &cli.Command{
		Name:      "follow",
		Usage:     "Follow an etcd or cleat cluster, and take over from it",
		ArgsUsage: " ",
		Description: `Fills this machine's cluster, which must be empty, with everything that the other
cluster has, and repeats each change with the same revision: keys, leases, users, roles
and limits. It also copies the revocations of outside certificates. From the end of its
first load until it takes over, this cluster serves reads and watches, and refuses writes.

The command runs until it is stopped, and the next one goes on where it stopped. Once a
minute it compares the hashes of both clusters. --cacert, --cert, --key and --user are
for the other cluster, where the user needs the root role; this one is reached through
the Unix socket. --context instead of --from follows the cluster of that login, and
renews its certificate; cleatctl-follow.service does so. cleatctl status shows the lag.

With --take-over it fences the other cluster, waits until no change is missing, compares
the hash, lets this cluster accept writes, and exits. A failure lifts the fence. A cleat
cluster then serves no more clients; stop an etcd, which still serves reads. Leases get
a grace period of 2 minutes for their holders to move. If the other cluster is lost, use
--force instead of --from: it shows the lag, and on a terminal asks for confirmation.

At its start and before the fence, it reports what the move changes for clients: plaintext,
certificates and their rights, passwords, and the shortest TTL. --dry-run stops there.

Examples:
  cleatctl follow --from https://10.0.0.7:2379 --cacert ca.crt --cert root.crt --key root.key
  cleatctl follow --from https://10.0.0.7:2379 --cacert ca.crt --cert root.crt --key root.key --take-over`,
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "from", Usage: "Follow the cluster with the member at `URL`; separate several with commas"},
			&cli.BoolFlag{Name: "retry", Usage: "Keep trying if a cluster is unreachable at the start, or the certificate has expired"},
			&cli.BoolFlag{Name: "take-over", Usage: "Accept writes here once no change is missing"},
			&cli.BoolFlag{Name: "force", Usage: "With --take-over, accept that changes may be missing, because the other cluster is lost"},
			&cli.BoolFlag{Name: "yes", Usage: "With --force, do not ask for confirmation"},
			&cli.BoolFlag{Name: "fence", Value: true, Usage: "With --take-over, first make the other cluster refuse writes; with --fence=false, stop its clients yourself"},
			&cli.BoolFlag{Name: "dry-run", Usage: "With --take-over, only make the checks that precede the fence, and report what the move changes"},
		},
		Action: followCluster,
	}
}

const followInterval = 5 * time.Second

func followCluster(c *cli.Context) error {
	for renewing := false; ; {
		source, err := sourceDialer(c)                                // again: a login or a renewal may have changed the context
		if err != nil && !errors.As(err, new(connect.ExpiredError)) { // which a wrong clock at boot also causes
			return err
		}
		if bundle := source.Verify.Bundle; bundle != nil && !renewing && !c.Bool("take-over") {
			renewing = true
			defer connect.InBackground(c.Context, func(ctx context.Context) { keepRenewed(ctx, c, source.Context, bundle) })()
		}
		if err == nil {
			err = explainSourceUser(followSource(c, source))
		}
		if err == nil || !c.Bool("retry") || follow.IsRefusal(err) || errors.As(err, new(cmdline.Error)) {
			return err
		}
		terminal.Note(c, "trying again: %s", cmdline.WithoutGRPCCode(err.Error()))
		if backoff.Sleep(c.Context, followInterval) != nil {
			return err
		}
	}
}

func keepRenewed(ctx context.Context, c *cli.Context, name string, bundle *client.Bundle) {
	_ = bundle.Keep(ctx, func(_ *client.Bundle, err error) { // it returns nil
		if err != nil {
			terminal.Note(c, "%v", connect.ExplainRenewError(name, err))
		}
	})
}

// trackMembers updates the endpoints of a context and its client until ctx is done: a
// follower outlives the members that its login has seen.
func trackMembers(ctx context.Context, bundle *client.Bundle, source *clientv3.Client) {
	for range backoff.Ticks(ctx, followInterval) {
		_ = bundle.SetEndpoints(memberURLs(ctx, source)) // the renewal reports a context that cannot be written
		if now := bundle.Endpoints(); len(now) > 0 && !slices.Equal(now, source.Endpoints()) {
			source.SetEndpoints(now...)
		}
	}
}

// memberURLs returns nothing if the cluster does not respond.
func memberURLs(ctx context.Context, cluster clientv3.Cluster) (urls []string) {
	ctx, cancel := context.WithTimeout(ctx, followInterval)
	defer cancel()
	list, err := cluster.MemberList(ctx)
	if err != nil {
		return nil
	}
	for _, m := range list.Members {
		urls = append(urls, m.ClientURLs...)
	}
	return urls
}

func followSource(c *cli.Context, source connect.Dialer) error {
	here, err := connect.NewSocketDialer(c, client.Config{}, cmdline.CommandPath(c))
	if err != nil {
		return err
	}
	here.Identity, here.MaxAttempts = &connect.Identity{}, 1
	f := &follow.Follower{
		Timeout: c.Duration("command-timeout"),
		Report:  func(format string, args ...any) { fmt.Fprintf(c.App.Writer, format+"\n", args...) },
		Loading: func() (io.Writer, func()) {
			bar := terminal.StartProgress(c, "loading a snapshot", terminal.FormatBytes)
			return bar, bar.Close
		},
	}
	if terminal.IsTerminal(c.App.Reader) && !c.Bool("yes") {
		f.Confirm = func(question string) error { return terminal.Confirm(c, question) }
	}
	here.Remember(c)
	f.Here, err = here.Connect(c)
	if err != nil {
		return err
	}
	defer f.Here.Close()
	if c.Bool("force") {
		return f.TakeOverWithoutSource(c.Context)
	}
	source.RememberAs(c, "source")
	f.Source, err = source.Connect(c)
	if err != nil {
		return err
	}
	defer f.Source.Close()
	f.Access = sourceAccess(c, source)
	if c.Bool("dry-run") {
		return f.CheckTakeOver(c.Context)
	}
	if c.Bool("take-over") {
		ctx, stop := untilInterrupted(c.Context)
		defer stop()
		return f.TakeOver(ctx, c.Bool("fence"))
	}
	if bundle := source.Verify.Bundle; bundle != nil && !source.Verify.Chosen {
		defer connect.InBackground(c.Context, func(ctx context.Context) { trackMembers(ctx, bundle, f.Source) })()
	}
	return f.Run(c.Context)
}

// sourceAccess leaves out the certificate of a context: it is of the source's own CA, which a
// second site is not expected to trust.
func sourceAccess(c *cli.Context, source connect.Dialer) follow.Access {
	access := follow.Access{Plaintext: source.Plaintext()}
	if source.UsesTLS() && source.Context == "" {
		source.Identity = &connect.Identity{}
		access.Chain = source.PresentedChain
		access.WithoutPassword = func() (*clientv3.Client, error) { return source.Connect(c) }
	}
	return access
}

// explainSourceUser replaces the usual hints, which are about this cluster's users. The
// socket has all rights, so only the source returns these errors.
func explainSourceUser(err error) error {
	for _, refusal := range []error{rpctypes.ErrUserEmpty, rpctypes.ErrUserNotFound, rpctypes.ErrPermissionDenied} {
		if errors.Is(cmdline.EtcdError(err), refusal) {
			return cmdline.Explained(fmt.Errorf("%w: the source requires a user with the root role: add --user root, or use the certificate of such a user", err))
		}
	}
	return err
}

// untilInterrupted returns a context that is canceled by the signals that would otherwise
// kill the process before it lifts the fence. Ctrl-C also kills the reader of a pipe.
func untilInterrupted(ctx context.Context) (context.Context, context.CancelFunc) {
	signal.Ignore(syscall.SIGPIPE)
	signals := []os.Signal{syscall.SIGINT, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // as under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(ctx, signals...)
}

func sourceDialer(c *cli.Context) (connect.Dialer, error) {
	from := cmdline.SplitList(usertext.Word(cmdline.CommaList(c, "from")))
	asksForFence := c.IsSet("fence") && c.Bool("fence")
	switch {
	case c.Args().Present():
		return connect.Dialer{}, cmdline.Errorf("unexpected argument %q: use --from %s", c.Args().First(), c.Args().First())
	case c.Bool("force") && (!c.Bool("take-over") || asksForFence || len(from) > 0):
		return connect.Dialer{}, cmdline.Errorf("--force is for follow --take-over without --from, when the other cluster is lost")
	case c.Bool("retry") && c.Bool("take-over"):
		return connect.Dialer{}, cmdline.Errorf("--retry and --take-over cannot be combined")
	case c.Bool("dry-run") && (!c.Bool("take-over") || c.Bool("force")):
		return connect.Dialer{}, cmdline.Errorf("--dry-run needs --take-over, without --force")
	case c.Bool("force"):
		return connect.Dialer{}, nil
	case len(from) == 0 && cmdline.SourceOf(c, "context") != cmdline.FromCommandLine:
		return connect.Dialer{}, cmdline.Errorf("follow needs --from URL, a member of the cluster to follow, such as https://10.0.0.7:2379, or --context NAME")
	case asksForFence && !c.Bool("take-over"):
		return connect.Dialer{}, cmdline.Errorf("--fence needs --take-over")
	}
	files, err := connect.TLSFiles(c)
	if err != nil {
		return connect.Dialer{}, err
	}
	if len(from) == 0 {
		return connect.ContextDialer(c, c.String("context"), files)
	}
	return connect.NewDialer(from, files, connect.VerificationFromFlags(c)), nil
}
