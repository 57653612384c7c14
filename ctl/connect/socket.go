// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
)

// FindSocket returns the first existing path. A path without permission counts as
// existing, because connecting to it reports the reason.
func FindSocket(paths []string) (path string, ok bool) {
	for _, path := range paths {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return path, true
		}
	}
	return "", false
}

// errNoSocket suggests to start a member only on systems on which cleatd runs.
func errNoSocket(system string, paths []string, only string) error {
	switch {
	case system == "linux":
		return fmt.Errorf("no member on this machine (no socket at %s): start one with systemctl start cleatd, set its socket with --socket, or connect over the network with --endpoints",
			strings.Join(paths, " or "))
	case only != "":
		return fmt.Errorf("%s only works through the Unix socket of a member, and members run on Linux: run it there, or set --socket to a forwarded socket", only)
	}
	return errors.New("no member on this machine, as members run on Linux: connect to one with --endpoints HOST:PORT, and use the files that cleatctl cert issue NAME writes there as --cacert, --cert and --key")
}

// socketURL returns the endpoint of a Unix socket. The URL needs three slashes, or etcd's
// client takes the first directory for a host.
func socketURL(path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	return "unix://" + path
}

// socketTimeout is the default for the Unix socket. It is long because systemd holds
// the socket while the member starts or restarts.
const socketTimeout = 30 * time.Second

// dialSocket connects immediately, to report errors early. The returned function
// hands out this connection first.
func dialSocket(path string, c *cli.Context) (func(context.Context, string) (net.Conn, error), error) {
	first, err := net.DialTimeout("unix", path, c.Duration("dial-timeout"))
	if err != nil {
		return nil, ExplainSocket(path, err)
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

// TryConnect returns nil if something listens on the socket.
func TryConnect(ctx context.Context, path string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err == nil {
		_ = conn.Close() // it was let in, that is all
	}
	return err
}

// failedStart says why systemd could not start the packaged member, with what to
// do. It returns "" unless the service has failed, or if path is another member's socket.
func failedStart(path string) string {
	if path != cmdline.SocketPaths()[0] {
		return ""
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	text, err := exec.CommandContext(ctx, "systemctl", "show",
		"--property=ActiveState,Result,ExecMainStatus,StatusText", "cleatd.service").Output()
	_, reason, _ := strings.Cut(string(text), "StatusText=")
	reason, _, _ = strings.Cut(reason, "\n")
	if err != nil || !strings.Contains(string(text), "ActiveState=failed") {
		return ""
	}
	// Each connection to the socket has started the member again, so systemd may refuse another start.
	const start = "then run: systemctl reset-failed cleatd.service cleatd.socket && systemctl start cleatd"
	// Newer versions of systemd report that limit after a failed run too.
	if strings.Contains(string(text), "Result=start-limit-hit") && strings.Contains(string(text), "ExecMainStatus=0\n") {
		return "cleatd was started too often, and systemd refuses another start: " +
			"check journalctl -u cleatd for what has restarted it; " + start
	}
	if reason == "" { // cleatd reports none if it cannot read its settings, or is killed
		return "cleatd.service has failed: correct the cause, which journalctl -u cleatd shows; " + start
	}
	return fmt.Sprintf("the member cannot start: %s; %s (journalctl -u cleatd shows its log)", reason, start)
}

// maxSocketPath is what the kernel allows, in bytes.
const maxSocketPath = 107

// ExplainSocket says why the Unix socket is not usable, and what to do about it.
func ExplainSocket(path string, err error) error {
	if reason := failedStart(path); reason != "" && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)) {
		return errors.New(reason)
	}
	switch {
	case len(path) > maxSocketPath:
		return fmt.Errorf("the socket path %q has %d bytes; the kernel allows at most %d: use a shorter path, or a symbolic link", path, len(path), maxSocketPath)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("permission denied on %s: run as root; "+
			"to admit an application, see cleatctl agent add --help; "+
			"to admit an administrator, run usermod -aG cleat USER, and log in again", path)
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("the socket %s does not exist: start the member with systemctl start cleatd (journalctl -u cleatd shows why it stopped), or set its socket with --socket", path)
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("the member is not running, as nothing listens on %s: start it with systemctl start cleatd; journalctl -u cleatd shows why it stopped", path)
	}
	return fmt.Errorf("connect to %s: %w", path, err)
}

// FindCleatd finds the program cleatd beside this one, or in PATH.
func FindCleatd() (string, error) {
	if self, err := os.Executable(); err == nil {
		beside := filepath.Join(filepath.Dir(self), "cleatd")
		if info, err := os.Stat(beside); err == nil && info.Mode().IsRegular() {
			return beside, nil
		}
	}
	found, err := exec.LookPath("cleatd")
	if err != nil {
		return "", fmt.Errorf("find the program cleatd: %w", err)
	}
	return found, nil
}
