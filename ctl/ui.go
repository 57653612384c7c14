// SPDX-License-Identifier: Apache-2.0

package ctl

import (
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

	"github.com/cleatd/cleat/ctl/internal/ui"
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
		Action: withoutArguments(runUI),
	}
}

func runUI(c *cli.Context) error {
	if port := c.Int("port"); port < 0 || port > 65535 {
		return usageErrorf("--port %d is not a port: use 1 to 65535", port)
	}
	if c.IsSet("compare") && c.String("compare") == "" {
		return errEmptyFlag("compare")
	}
	d, err := chooseDialer(c)
	if err != nil {
		return err
	}
	chosen := func(*cli.Context) (dialer, error) { return d, nil }
	return withConnection(c, adminFormats, chosen, func(_ context.Context, s *session) error {
		config := ui.Config{
			Cluster: s.uiCluster(d.context), Address: strings.Join(d.endpoints, ", "), User: s.userName(d),
			Write: c.Bool("write"), Timeout: c.Duration("command-timeout"),
			Explain: func(ctx context.Context, err error) string { return explainToPage(ctx, c, err) },
		}
		if host, err := os.Hostname(); err == nil && d.socket != "" {
			config.Address = host + ":" + d.socket
		}
		if local, err := chooseSocketDialer(c); err == nil && local.socket == d.socket && c.String("user") == "" { // doctor would ask for the password again
			config.Examine = examiner(c)
		}
		if name := c.String("compare"); name != "" {
			other, err := s.openContext(name)
			if err != nil {
				return err
			}
			defer other.Close()
			config.Other = other.uiCluster(name)
		}
		return s.serveUI(ui.New(config))
	})
}

// userName follows the member's precedence: a token or password overrides the connection.
func (s *session) userName(d dialer) string {
	if s.c.String("auth-jwt-token") != "" {
		return "the user of --auth-jwt-token"
	}
	if s.Username != "" {
		return s.Username
	}
	if d.socket != "" {
		if account, err := user.Current(); err == nil {
			return account.Username + " (Unix socket)"
		}
		return fmt.Sprintf("UID %d (Unix socket)", os.Getuid())
	}
	if pair, err := tls.LoadX509KeyPair(d.files.Cert, d.files.Key); err == nil {
		return pair.Leaf.Subject.CommonName
	}
	return "anonymous"
}

// explainToPage replaces a timeout by the reason of the outage, if there is one.
func explainToPage(ctx context.Context, c *cli.Context, err error) string {
	outage := ""
	if isUnserved(err) {
		outage, _ = findOutage(ctx, c)
	}
	if outage == "" {
		return unservedError{}.message(err)
	}
	cause := err
	for errors.Unwrap(cause) != nil {
		cause = errors.Unwrap(cause)
	}
	operation, _, _ := strings.Cut(err.Error(), cause.Error()) // it tells the outcome of a write
	return operation + outage
}

func (s *session) uiCluster(name string) ui.Cluster {
	return ui.Cluster{Client: s.Client, Name: name, Locate: func(ctx context.Context, text string) (int64, error) {
		point, err := parsePoint("time", strings.TrimSpace(text))
		if err != nil {
			return 0, err
		}
		at, err := s.locate(ctx, point)
		return at.Revision, err
	}}
}

func (s *session) serveUI(page *ui.Server) error {
	ctx, stop := interruptible(s.c)
	defer stop()
	listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(s.c.Int("port"))))
	if err != nil {
		return fmt.Errorf("%w: choose another --port, or omit it", err)
	}
	defer listener.Close()
	address := page.URL(listener.Addr().String())
	if err := s.out.printLine(map[string]string{"url": address}, "%s", address); err != nil {
		return err
	}
	note(s.c, "serving this address until Ctrl-C")
	if !s.c.Bool("no-browser") {
		remove, err := ui.Launch(address)
		defer remove()
		if err != nil {
			note(s.c, "cannot open a browser: %v", err)
		}
	}
	server := &http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	context.AfterFunc(ctx, func() { _ = server.Close() }) // Serve reports what matters
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
