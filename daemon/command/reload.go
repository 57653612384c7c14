// SPDX-License-Identifier: Apache-2.0

package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
)

// reloadTimeout is generous: a reload does not wait for other members.
const reloadTimeout = time.Minute

func reloadCommand() *cli.Command {
	return &cli.Command{
		Name:      "reload",
		Usage:     "Reload the configuration and the certificate of the running member",
		ArgsUsage: " ",
		Description: `The member reads the configuration file, variables and flags with which it was
started, and its certificate. The command waits for the result and prints the
settings that have changed and those that need a restart. If there is any problem,
nothing changes, and the exit code is 1. SIGHUP does the same, but reports the
result only to the log. A listener moves if its host name resolves to a new address.

Example:
  cleatd reload --config /etc/cleat/cleatd.toml`,
		Flags: []cli.Flag{
			configFlag(),
			&cli.StringFlag{Name: "socket", Usage: "Unix socket of the member at `PATH`", Action: refuseEmpty("socket")},
		},
		OnUsageError: usageError,
		Action:       reload,
	}
}

func reload(c *cli.Context) error {
	if c.Args().Present() {
		return settings.Refusef("unexpected argument %q", c.Args().First())
	}
	ctx, cancel := context.WithTimeout(c.Context, reloadTimeout)
	defer cancel()
	return requestReload(ctx, settings.SocketPath(c.String("config"), os.Environ(), map[string]string{"socket": c.String("socket")}), c.App.Writer)
}

// requestReload makes the member at the socket reload, and writes the changes to
// w. It returns an error if the member refuses the configuration or does not
// respond.
func requestReload(ctx context.Context, socket string, w io.Writer) error {
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return fmt.Errorf("%w: socket: %v", daemon.ErrConfig, err)
	}
	defer conn.Close()
	r, err := admin.NewAdminClient(conn).Reload(ctx, new(admin.ReloadRequest))
	switch s := status.Convert(err); s.Code() {
	case codes.OK:
	case codes.FailedPrecondition:
		return fmt.Errorf("configuration reload failed; the previous configuration stays active: %s", s.Message())
	case codes.Unavailable:
		return fmt.Errorf("cannot connect to cleatd at %s: %s; check that it runs; a change of the setting socket needs a restart", socket, whyUnavailable(socket, s))
	default:
		return fmt.Errorf("reload: %s", s.Message())
	}
	for _, c := range r.Changed {
		fmt.Fprintf(w, "%s: %s (was %s)\n", c.Name, cmp.Or(c.New, "unset"), cmp.Or(c.Old, "unset"))
	}
	for _, c := range r.Waiting {
		fmt.Fprintf(w, "%s: stays %s until the next restart, then %s\n", c.Name, cmp.Or(c.Old, "unset"), cmp.Or(c.New, "unset"))
	}
	if len(r.Changed)+len(r.Waiting) == 0 {
		fmt.Fprintln(w, "No setting has changed.")
	}
	return nil
}

// whyUnavailable returns the system's error for the socket, which is shorter
// than gRPC's.
func whyUnavailable(socket string, s *status.Status) string {
	conn, err := net.Dial("unix", socket)
	if err == nil {
		_ = conn.Close() // nothing was sent
		return s.Message()
	}
	if cause := (*os.SyscallError)(nil); errors.As(err, &cause) {
		return cause.Err.Error()
	}
	return err.Error()
}
