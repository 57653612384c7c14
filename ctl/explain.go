// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/proxyenv"
)

// dialSocket connects immediately, to report errors early. The returned function
// hands out this connection first.
func dialSocket(path string, c *cli.Context) (func(context.Context, string) (net.Conn, error), error) {
	first, err := net.DialTimeout("unix", path, c.Duration("dial-timeout"))
	if err != nil {
		return nil, explainSocket(path, err)
	}
	ready := make(chan net.Conn, 1)
	ready <- first
	return func(ctx context.Context, _ string) (net.Conn, error) {
		select {
		case conn := <-ready:
			return conn, nil
		default:
			return new(net.Dialer).DialContext(ctx, "unix", path)
		}
	}, nil
}

// tryConnect returns nil if something listens on the socket.
func tryConnect(ctx context.Context, path string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err == nil {
		_ = conn.Close() // it was let in, that is all
	}
	return err
}

// failedStart says why systemd could not start the packaged member, with what to
// do. It returns "" if that is unknown, or if path is another member's socket.
func failedStart(path string) string {
	if path != socketPaths()[0] {
		return ""
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	text, err := exec.CommandContext(ctx, "systemctl", "show", "--property=ActiveState,StatusText", "cleatd.service").Output()
	_, reason, told := strings.Cut(string(text), "StatusText=")
	if reason, _, _ = strings.Cut(reason, "\n"); err != nil || !told || reason == "" || !strings.Contains(string(text), "ActiveState=failed") {
		return ""
	}
	return fmt.Sprintf("the member cannot start: %s; then run: systemctl reset-failed cleatd.service cleatd.socket && systemctl start cleatd (journalctl -u cleatd shows its log)", reason)
}

// maxSocketPath is what the kernel allows, in bytes.
const maxSocketPath = 107

// explainSocket says why the Unix socket is not usable, and what to do about it.
func explainSocket(path string, err error) error {
	if reason := failedStart(path); reason != "" && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)) {
		return errors.New(reason)
	}
	switch {
	case len(path) > maxSocketPath:
		return fmt.Errorf("the socket path %q has %d bytes; the kernel allows at most %d: use a shorter path, or a symbolic link", path, len(path), maxSocketPath)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("permission denied on %s: run as root or join group cleat: usermod -aG cleat $USER, then log in again", path)
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("the socket %s does not exist: start the member with systemctl start cleatd (journalctl -u cleatd shows why it stopped), or set its socket with --socket", path)
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("the member is not running, as nothing listens on %s: start it with systemctl start cleatd; journalctl -u cleatd shows why it stopped", path)
	}
	return fmt.Errorf("connect to %s: %w", path, err)
}

// explainUnreachable connects to each endpoint step by step to find the reason,
// which etcd's client does not report.
func (d dialer) explainUnreachable(c *cli.Context, err error) error {
	if d.socket != "" {
		if err := tryConnect(c.Context, d.socket); err != nil {
			return explainSocket(d.socket, err)
		}
		return fmt.Errorf("the member accepts connections on %s but does not respond: see journalctl -u cleatd", d.socket)
	}
	var all []error
	for _, endpoint := range d.endpoints {
		why := fmt.Errorf("connect to %s: %w", endpoint, d.probeEndpoint(c, endpoint, err))
		if network, address := dialAddress(endpoint); network == "tcp" {
			if proxied := proxyenv.Explain(address, why); proxied != why { // the probe has bypassed it
				why = explained(proxied)
			}
		}
		all = append(all, why)
	}
	return errors.Join(all...)
}

func (d dialer) probeEndpoint(c *cli.Context, endpoint string, otherwise error) error {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("dial-timeout"))
	defer cancel()
	network, address := dialAddress(endpoint)
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return fmt.Errorf("%w: check that the member runs and listens there (cleatctl status on its machine shows its listeners)", err)
	}
	defer conn.Close()
	if d.files == (client.Config{}) && !d.verify.skipVerify && strings.HasPrefix(endpoint, "https://") {
		return errors.New("a cleat member requires --cacert, --cert and --key; cleatctl cert issue NAME on a member writes these files")
	}
	if !d.usesTLS(endpoint) {
		return errors.New("no response without TLS: a cleat member requires --cacert, --cert and --key; cleatctl cert issue NAME on a member writes these files")
	}
	config, err := d.tlsConfig()
	if err != nil {
		return err
	}
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(address)
	}
	config.NextProtos = []string{"h2"}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return d.explainTLS(err)
	}
	// With TLS 1.3 the member's verdict on our certificate comes after the
	// handshake; grpc servers speak first.
	_ = secure.SetReadDeadline(time.Now().Add(c.Duration("dial-timeout")))
	if _, err := secure.Read(make([]byte, 1)); err != nil {
		return d.explainTLS(err)
	}
	return otherwise
}

func dialAddress(endpoint string) (network, address string) {
	if path, ok := strings.CutPrefix(endpoint, "unix://"); ok {
		return "unix", path
	}
	if parsed, err := url.Parse(endpoint); err == nil && parsed.Host != "" {
		return "tcp", parsed.Host
	}
	return "tcp", endpoint
}

func (d dialer) explainTLS(err error) error {
	var alert *net.OpError
	refused := errors.As(err, &alert) && alert.Op == "remote error"
	switch unknownCA := errors.As(err, new(x509.UnknownAuthorityError)); {
	case refused && d.context != "":
		return fmt.Errorf("the member rejects the certificate of context %s (%w): log in again: %s", d.context, err, loginAgain)
	case unknownCA && d.context != "":
		return fmt.Errorf("%w: context %s is for another cluster, or the cluster's root was replaced: log in again: %s", err, d.context, loginAgain)
	case unknownCA:
		return fmt.Errorf("%w: --cacert does not contain this cluster's CA; cleatctl cert issue writes the current CA certificates", err)
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Errorf("%w: use a name or address from the member's certificate", err)
	case refused && strings.Contains(alert.Error(), "certificate required"):
		return fmt.Errorf("%w: use --cert and --key", err)
	case refused:
		return fmt.Errorf("the member rejects the certificate (%w): issue a new one with cleatctl cert issue NAME", err)
	}
	return err
}
