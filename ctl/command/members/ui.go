// SPDX-License-Identifier: Apache-2.0

package members

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/user"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/connectivity"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/ctl/ui"
)

func uiCommand() *cli.Command {
	return &cli.Command{
		Name:  "ui",
		Usage: "Show the cluster, its keys and its clients in a web browser",
		Description: `Serves a page on 127.0.0.1 until Ctrl-C, prints its address and opens the browser. The
page uses this command's socket or context. The address contains a token: whoever has it
and can connect to the port has your rights, so do not share it.

Examples:
  cleatctl ui
  cleatctl ui --context production --compare staging --write
  ssh -t -L 8379:127.0.0.1:8379 db1 sudo cleatctl ui --port 8379`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "write", Usage: "Allow the page to change keys"},
			&cli.StringFlag{Name: "compare", Usage: "Allow the page to compare keys with those of `CONTEXT`"},
			&cli.IntFlag{Name: "port", DefaultText: "a free one", Usage: "Listen on `PORT`"},
			&cli.BoolFlag{Name: "no-browser", Usage: "Only print the address"},
		},
		Action: cmdline.WithoutArguments(runUI),
	}
}

func runUI(c *cli.Context) error {
	if port := c.Int("port"); port < 0 || port > 65535 {
		return cmdline.Errorf("--port %d is not a port: use 1 to 65535", port)
	}
	if c.IsSet("compare") && c.String("compare") == "" {
		return cmdline.EmptyFlagError("compare")
	}
	connect.LiftRequestLimit(c)
	d, err := connect.Choose(c)
	if err != nil {
		return err
	}
	chosen := func(*cli.Context) (connect.Dialer, error) { return d, nil }
	return connect.WithConnection(c, output.AdminFormats, chosen, func(_ context.Context, s *connect.Session) error {
		config := ui.Config{
			Cluster: uiCluster(s, d.Context), Address: strings.Join(d.Endpoints, ", "), User: userName(s, d),
			Write: c.Bool("write"), Timeout: c.Duration("command-timeout"),
		}
		if host, err := os.Hostname(); err == nil && d.Socket != "" {
			config.Address = host + ":" + d.Socket
		}
		if local, err := connect.ChooseSocket(c); err == nil && local.Socket == d.Socket && c.String("user") == "" { // doctor would ask for the password again
			config.Examine = examiner(c)
		}
		if name := c.String("compare"); name != "" {
			other, err := s.OpenContext(name)
			if err != nil {
				return err
			}
			defer other.Close()
			config.Other = uiCluster(other, name)
		}
		config.Explain = func(ctx context.Context, err error) string {
			return explainToPage(ctx, c, err, explainDisconnection(ctx, config, d.Socket))
		}
		return serveUI(s, ui.New(config))
	})
}

// userName returns the user that the page acts as. As in the member, a token or password
// overrides the identity of the connection.
func userName(s *connect.Session, d connect.Dialer) string {
	if s.CLI.String("auth-jwt-token") != "" {
		return "the user of --auth-jwt-token"
	}
	if s.Username != "" {
		return s.Username
	}
	if d.Socket != "" {
		if account, err := user.Current(); err == nil {
			return account.Username + " (Unix socket)"
		}
		return fmt.Sprintf("UID %d (Unix socket)", os.Getuid())
	}
	if pair, err := tls.LoadX509KeyPair(d.Files.Cert, d.Files.Key); err == nil {
		return pair.Leaf.Subject.CommonName
	}
	return "anonymous"
}

// explainDisconnection says which connection of the page is lost, or returns "".
func explainDisconnection(ctx context.Context, config ui.Config, socket string) string {
	isLost := func(c ui.Cluster) bool {
		if c.Client == nil {
			return false
		}
		state := c.ActiveConnection().GetState()
		return state == connectivity.Connecting || state == connectivity.TransientFailure
	}
	if isLost(config.Cluster) {
		if socket != "" {
			if err := connect.TryConnect(ctx, socket); err != nil {
				return connect.ExplainSocket(socket, err).Error()
			}
		}
		return fmt.Sprintf("no member responds at %s: cleatctl status with the same connection shows why",
			config.Address)
	}
	if isLost(config.Other) {
		return fmt.Sprintf("no member of context %s responds: cleatctl status --context %[1]s shows why",
			config.Other.Name)
	}
	return ""
}

// explainToPage replaces a timeout or a transport error by its reason, if that is known.
func explainToPage(ctx context.Context, c *cli.Context, err error, disconnection string) string {
	outage := ""
	if cmdline.IsUnserved(err) {
		outage, _ = connect.FindOutage(ctx, c)
		outage = cmp.Or(outage, disconnection)
	}
	if outage == "" {
		return cmdline.Unserved{}.Message(connect.ExplainNoSpace(ctx, c, err))
	}
	cause := err
	for errors.Unwrap(cause) != nil {
		cause = errors.Unwrap(cause)
	}
	operation, _, _ := strings.Cut(err.Error(), cause.Error()) // it tells the outcome of a write
	return operation + outage
}

func uiCluster(s *connect.Session, name string) ui.Cluster {
	locate := func(ctx context.Context, text string, zone *time.Location) (ui.Moment, error) {
		point, err := connect.ParsePoint("time", text, zone)
		if err != nil {
			return ui.Moment{}, err
		}
		at, err := connect.Locate(ctx, s, point)
		return ui.Moment(at), err
	}
	return ui.Cluster{Client: s.Client, Name: name, Locate: locate}
}

func serveUI(s *connect.Session, page *ui.Server) error {
	ctx, stop := connect.Interruptible(s.CLI)
	defer stop()
	listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(s.CLI.Int("port"))))
	if err != nil {
		return fmt.Errorf("%w: choose another --port, or omit it", err)
	}
	defer listener.Close()
	address := page.URL(listener.Addr().String())
	if err := s.Out.PrintLine(map[string]string{"url": address}, "%s", address); err != nil {
		return err
	}
	terminal.Note(s.CLI, "serving this address until Ctrl-C")
	if !s.CLI.Bool("no-browser") {
		remove, err := ui.Launch(address)
		defer remove()
		if err != nil {
			terminal.Note(s.CLI, "cannot open a browser: %v", err)
		}
	}
	server := &http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	context.AfterFunc(ctx, func() { _ = server.Close() }) // Serve reports what matters
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
