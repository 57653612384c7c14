// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

func TestRestart_AfterAKill(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		m.run("systemctl", "kill", "--signal=KILL", "cleatd.service")
		m.awaitProperty("cleatd.service", "NRestarts", "1")
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("got %q", output)
		}
	})
}

// TestWatchdog_RestartsAHungMember runs a cleatd that hangs while it applies a
// put of this key. Otherwise it is the packaged program.
func TestWatchdog_RestartsAHungMember(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installDeb(newestPackages)
		m.copyIn(filepath.Join(buildDir, "broken_apply"))
		m.writeFile("/etc/systemd/system/cleatd.service.d/lab.conf",
			"[Service]\nExecStart=\nExecStart=/usr/local/bin/broken_apply --config /etc/cleat/cleatd.toml\nWatchdogSec=5s\n")
		m.sh("mv broken_apply /usr/local/bin && systemctl daemon-reload")
		m.run("cleatctl", "init")
		m.run("cleatctl", "put", "foo", "bar")
		m.mustFail("cleatctl", "put", "broken_apply", "committed before the hang")
		eventually(t, "systemd restarts the service", func() error {
			if n := m.property("cleatd.service", "NRestarts"); n == "0" {
				return fmt.Errorf("%s restarts", n)
			}
			return nil
		})
		if output := m.run("cleatctl", "get", "--prefix", "", "--print-value-only"); output != "committed before the hang\nbar" {
			t.Errorf("data after the restart: %q", output)
		}
		wantContains(t, m.journal("-u", "cleatd"), "watchdog notification withheld")
		wantContains(t, m.journal("-u", "cleatd"), "Watchdog timeout")
	})
}

// TestStart_FirstCallWaitsForASlowOne starts a member that takes longer than
// clients usually wait for a connection.
func TestStart_FirstCallWaitsForASlowOne(t *testing.T) {
	m := newMachine(t, trixie, "alone") // cleatctl does the waiting, on any release
	m.installDeb(newestPackages)
	m.writeFile("/etc/systemd/system/cleatd.service.d/lab.conf", "[Service]\nExecStartPre=sleep 4\n")
	m.run("systemctl", "daemon-reload")
	m.run("cleatctl", "init")
	m.run("systemctl", "stop", "cleatd.service")
	if output := m.run("cleatctl", "put", "foo", "bar"); output != "OK" {
		t.Errorf("the first put printed %q", output)
	}
}

// TestStart_FailsWithItsReason shows that systemd does not restart a member
// with a bad configuration, and that the reason is in the last line of its log.
func TestStart_FailsWithItsReason(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		m.sh("echo 'quota = 7' >> /etc/cleat/cleatd.toml")
		m.mustFail("systemctl", "restart", "cleatd.service")
		if state := m.property("cleatd.service", "ActiveState") + " " + m.property("cleatd.service", "ExecMainStatus"); state != "failed 2" {
			t.Errorf("cleatd is %s", state)
		}
		wantContains(t, m.mustFail("cleatctl", "get", "foo"), "journalctl -u cleatd") // each command starts the service again, a few times
		starts := strings.Count(m.journal("-u", "cleatd.service"), "Starting cleatd.service")
		if restarts := m.property("cleatd.service", "NRestarts"); restarts != "0" || starts > 7 {
			t.Errorf("%s restarts, %d starts", restarts, starts)
		}
		last := m.journal("-t", "cleatd", "-n", "1")
		wantContains(t, last, "quota")
		wantContains(t, last, "/etc/cleat/cleatd.toml")

		m.sh("sed -i '$d' /etc/cleat/cleatd.toml && systemctl reset-failed cleatd.service cleatd.socket && systemctl start cleatd.socket")
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("after the fix: %q", output)
		}
	})
}

// TestRestart_RefusesNoClient restarts the service while clients connect for
// every request. systemd holds the sockets: new connections wait for the next
// process, and the old process answers the accepted ones. This holds for
// thousands of concurrent connections, the length of the backlog.
func TestRestart_RefusesNoClient(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installDeb(newestPackages)
		m.sh("systemctl enable --now cleatd-net.socket; cleatctl init; cleatctl put foo bar; cleatctl cert issue app --out app")
		bundle := loadClientTLS(t, m, "app")
		bundle.ServerName = "localhost"
		kinds := map[string]func(context.Context, *prober) error{
			"HTTP at the socket": probeSocket,
			"HTTP over TLS":      func(ctx context.Context, c *prober) error { return probeTLS(ctx, c, bundle) },
			"gRPC at the socket": func(ctx context.Context, c *prober) error { return probeGRPC(ctx, c.unix, insecure.NewCredentials()) },
			"gRPC over TLS":      func(ctx context.Context, c *prober) error { return probeGRPC(ctx, c.tcp, credentials.NewTLS(bundle)) },
		}
		var probers sync.WaitGroup
		var responses, slow atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		for name, call := range kinds {
			for range 2 {
				probers.Go(func() {
					for ctx.Err() == nil {
						c := &prober{machine: m}
						switch err := call(withTimeout(t), c); {
						case err == nil:
							responses.Add(1)
						case c.late():
							slow.Add(1)
						default:
							t.Errorf("%s: %v", name, err)
							return
						}
					}
				})
			}
		}
		for range 3 {
			before := responses.Load()
			m.run("systemctl", "restart", "cleatd.service")
			eventually(t, "clients are answered", func() error {
				if n := responses.Load() - before; n < 100 && !t.Failed() {
					return fmt.Errorf("%d answers", n)
				}
				return nil
			})
		}
		stop()
		probers.Wait()
		t.Logf("%d answers; %d requests were sent too late to count", responses.Load(), slow.Load())
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("got %q", output)
		}

		// After the manual's command, no client can start the service again.
		m.run("systemctl", "stop", "cleatd.service", "cleatd*.socket")
		m.mustFail("systemctl", "is-active", "cleatd.service", "cleatd.socket", "cleatd-net.socket")
	})
}

// prober connects to a machine and measures how long it takes to send its next
// message. A stopping member closes idle connections, and a client that the
// loaded host does not schedule looks idle.
type prober struct {
	machine      *machine
	longestDelay atomic.Int64 // in nanoseconds
}

// idleLimit is how long a stopping member waits for a request at least.
const idleLimit = 200 * time.Millisecond

func (c *prober) late() bool { return time.Duration(c.longestDelay.Load()) > idleLimit }

func (c *prober) unix(ctx context.Context, _ string) (net.Conn, error) {
	return c.wrap(c.machine.dialUnix(ctx, "/run/cleat/cleat.sock"))
}

func (c *prober) tcp(ctx context.Context, _ string) (net.Conn, error) {
	return c.wrap(c.machine.dialTCP(ctx, "127.0.0.1:2379"))
}

func (c *prober) wrap(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	wrapped := &probeConn{Conn: conn, prober: c}
	wrapped.idleSince.Store(time.Now().UnixNano())
	return wrapped, nil
}

// probeConn is a connection of a prober.
type probeConn struct {
	net.Conn
	prober    *prober
	idleSince atomic.Int64 // Unix time in nanoseconds since which the client must send; zero: it need not
}

func (c *probeConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil {
		c.idleSince.Store(time.Now().UnixNano())
	}
	return n, err
}

func (c *probeConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	since := c.idleSince.Swap(0)
	if waited := time.Now().UnixNano() - since; since > 0 && waited > c.prober.longestDelay.Load() {
		c.prober.longestDelay.Store(waited) // a concurrent smaller value may win, which only makes the test stricter
	}
	return n, err
}

// probeSocket sends one HTTP request over a new connection to the socket.
func probeSocket(ctx context.Context, c *prober) error {
	conn, err := c.unix(ctx, "")
	if err != nil {
		return err
	}
	defer conn.Close()
	return probeHealth(ctx, conn)
}

// probeTLS sends one HTTP request over a new TLS connection.
func probeTLS(ctx context.Context, c *prober, bundle *tls.Config) error {
	raw, err := c.tcp(ctx, "")
	if err != nil {
		return err
	}
	defer raw.Close()
	conn := tls.Client(raw, bundle)
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	return probeHealth(ctx, conn)
}

func probeHealth(ctx context.Context, conn net.Conn) error {
	until, _ := ctx.Deadline()
	if err := conn.SetDeadline(until); err != nil {
		return err
	}
	if _, err := io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: cleat\r\nConnection: close\r\n\r\n"); err != nil {
		return err
	}
	response, err := io.ReadAll(conn)
	if len(response) < 13 || string(response[:13]) != "HTTP/1.1 200 " {
		return errors.Join(err, fmt.Errorf("answered %q", response))
	}
	return nil
}

// probeGRPC sends one request over a new gRPC connection, without retries.
func probeGRPC(ctx context.Context, dial func(context.Context, string) (net.Conn, error), how credentials.TransportCredentials) error {
	conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(how),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: timeout}))
	if err != nil {
		return err
	}
	defer conn.Close()
	r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("foo")})
	if err == nil && len(r.Kvs) != 1 {
		err = fmt.Errorf("found %v", r.Kvs)
	}
	return err
}

// TestReload_RefusesABadConfiguration shows that a reload applies a good
// configuration, and that a bad one leaves the service running as it was.
func TestReload_RefusesABadConfiguration(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		pid := m.property("cleatd.service", "MainPID")

		m.sh(`echo 'log-level = "debug"' >> /etc/cleat/cleatd.toml`)
		m.run("systemctl", "reload", "cleatd")
		wantContains(t, m.journal("-u", "cleatd"), `log_level="DEBUG"`)

		m.sh(`echo 'quota = 7' >> /etc/cleat/cleatd.toml`)
		m.mustFail("systemctl", "reload", "cleatd")
		wantContains(t, m.journal("-u", "cleatd", "-p", "err"), "quota")
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("after a refused reload: %q", output)
		}

		m.sh(`sed -i '$d' /etc/cleat/cleatd.toml`)
		m.run("systemctl", "reload", "cleatd")
		if state := m.property("cleatd.service", "ActiveState") + " " + m.property("cleatd.service", "MainPID"); state != "active "+pid {
			t.Errorf("cleatd was active with pid %s and is %s", pid, state)
		}
	})
}
