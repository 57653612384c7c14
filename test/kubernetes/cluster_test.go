// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// cluster is three members that keep their addresses across restarts.
type cluster struct {
	dir     string
	members [3]*member
}

// store is where an apiserver keeps its objects.
type store struct {
	urls string // separated by commas
	credentials
}

// credentials are the files with which the apiserver connects to its store.
type credentials struct{ ca, cert, key string }

type member struct {
	cluster *cluster
	name    string
	address string // for clients
	args    []string
	process *process
	client  *clientv3.Client // at the member's socket
}

func startCluster(t testing.TB) *cluster {
	t.Helper()
	c := newCluster(t)
	c.start(t)
	return c
}

// newCluster prepares the members without starting them.
func newCluster(t testing.TB) *cluster {
	t.Helper()
	c := &cluster{dir: tempDir(t)}
	for i := range c.members {
		m := &member{cluster: c, name: fmt.Sprint("m", i+1), address: freeAddress(t)}
		m.args = []string{"--name", m.name, "--data-dir", filepath.Join(c.dir, m.name), "--socket", m.socket(), "--log-level", "warn",
			"--advertise", "127.0.0.1", "--listen-client", m.address, "--listen-peer", freeAddress(t), "--listen-ca", freeAddress(t)}
		c.members[i] = m
	}
	return c
}

// start forms a cluster: the first member founds it, unless it was restored, and the others join.
func (c *cluster) start(t testing.TB) {
	t.Helper()
	for i, m := range c.members {
		m.start(t)
		m.client = connect(t, clientv3.Config{Endpoints: []string{"unix://" + m.socket()}})
		m.awaitSocket(t)
		if i == 0 {
			m.ctl(t, "init")
		} else { // cleatctl invite prints a command for the other machine
			m.ctl(t, strings.Fields(c.members[0].ctl(t, "invite"))[1:]...)
		}
	}
	c.awaitHealthy(t)
}

func connect(t testing.TB, config clientv3.Config) *clientv3.Client {
	t.Helper()
	config.Logger = zap.NewNop()
	client, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func (m *member) socket() string { return filepath.Join(m.cluster.dir, m.name+".sock") }

func (m *member) start(t testing.TB) {
	t.Helper()
	m.process = start(t, filepath.Join(m.cluster.dir, m.name+".log"), program(t, "bin/cleatd", "build"), m.args...)
}

func (m *member) ctl(t testing.TB, args ...string) string {
	t.Helper()
	return run(t, program(t, "bin/cleatctl", "build"), append([]string{"--socket", m.socket()}, args...)...)
}

// awaitSocket waits until cleatd accepts commands, which it does without a cluster too.
func (m *member) awaitSocket(t testing.TB) {
	t.Helper()
	eventually(t, m.name+" listens", func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", m.socket())
		if err == nil {
			err = conn.Close()
		}
		return errors.Join(err, m.process.running())
	})
}

// awaitReady waits until the member answers a linearizable get.
func (m *member) awaitReady(t testing.TB) {
	t.Helper()
	eventually(t, m.name+" is ready", func(ctx context.Context) error {
		_, err := m.client.Get(ctx, "ready")
		return errors.Join(err, m.process.running())
	})
}

// awaitHealthy waits until all members vote and answer.
func (c *cluster) awaitHealthy(t testing.TB) {
	t.Helper()
	for _, m := range c.members {
		m.awaitReady(t)
		eventually(t, m.name+" votes", func(ctx context.Context) error {
			status, err := m.client.Status(ctx, m.client.Endpoints()[0])
			if err == nil && status.IsLearner {
				err = errors.New("it is a learner")
			}
			return err
		})
	}
}

// issueCertificate issues a certificate for the apiserver.
func (c *cluster) issueCertificate(t testing.TB) credentials {
	t.Helper()
	dir := filepath.Join(c.dir, "client")
	c.members[0].ctl(t, "cert", "issue", "apiserver", "--out", dir)
	return credentials{filepath.Join(dir, "ca.crt"), filepath.Join(dir, "apiserver.crt"), filepath.Join(dir, "apiserver.key")}
}

// store returns what the apiserver needs to know of the cluster.
func (c *cluster) store(files credentials) store {
	var all []string
	for _, m := range c.members {
		all = append(all, "https://"+m.address)
	}
	return store{strings.Join(all, ","), files}
}

// load returns the configuration of a client with the certificate as it is now.
func (f credentials) load(t testing.TB) *tls.Config {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(f.cert, f.key)
	if err != nil {
		t.Fatal(err)
	}
	bundle, err := os.ReadFile(f.ca)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(bundle)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}

// kill ends the member as a power cut does, and starts it again.
func (m *member) kill(t testing.TB) {
	t.Helper()
	m.process.end(syscall.SIGKILL)
	m.start(t)
}

// restart is what an upgrade of the package does.
func (m *member) restart(t testing.TB) {
	t.Helper()
	m.process.end(syscall.SIGTERM)
	if code := m.process.ProcessState.ExitCode(); code != 0 {
		t.Errorf("%s exited with code %d, want 0", m.name, code)
	}
	m.start(t)
}

// restore fills the member's data directory from a snapshot of etcd.
func (m *member) restore(t testing.TB, snapshot string) {
	t.Helper()
	run(t, program(t, "bin/cleatd", "build"), append([]string{"restore", snapshot, "--bump-revision=0"}, m.args...)...)
}
