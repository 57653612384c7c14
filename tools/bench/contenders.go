// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

// The contenders' names in flags, tables and raw results.
const (
	cleatTLS  = "cleat-mtls"
	etcdTLS   = "etcd-mtls"
	etcdPlain = "etcd-plain"

	cleatTrial = "cleat-trial" // only in the wide run
)

// A contender is a way to start a server.
type contender struct {
	name string
	// command returns the command line of a member.
	command func(*member) (*exec.Cmd, error)
	// bootstrap starts the members and forms a cluster.
	bootstrap func(context.Context, cluster) error
	// clientTLS returns the client's TLS configuration, or nil for plaintext.
	// The member's process runs by then.
	clientTLS func(context.Context, *member) (*tls.Config, error)
	// user returns the certificate of another user.
	user func(ctx context.Context, m *member, name string) (credentials, error)
	// add starts a new member of a session's cluster and waits until it serves.
	add func(context.Context, *session, *member) (caughtUp time.Time, err error)
	// joinable makes a sole member listen for others.
	joinable bool
	// reloadable gives cleat an empty file of settings.
	reloadable bool
	// plaintextToo makes etcd also listen in plaintext, on a port and on a Unix socket.
	plaintextToo bool
	// patience overrides readyTimeout in retries.
	patience time.Duration
}

func contenders(s settings, root string) ([]contender, error) {
	files, err := makeCredentials(filepath.Join(root, credentialsDir))
	if err != nil {
		return nil, fmt.Errorf("make certificates: %w", err)
	}
	config, err := files.load()
	if err != nil {
		return nil, err
	}
	mutual := func(context.Context, *member) (*tls.Config, error) { return config, nil }
	plaintext := func(context.Context, *member) (*tls.Config, error) { return nil, nil }
	user := func(_ context.Context, _ *member, name string) (credentials, error) {
		return files.of(name), nil
	}
	issued := func(ctx context.Context, m *member) (*tls.Config, error) {
		files, err := m.issueCertificate(ctx, s, benchName)
		if err != nil {
			return nil, err
		}
		return files.load()
	}
	issuedUser := func(ctx context.Context, m *member, name string) (credentials, error) {
		return m.issueCertificate(ctx, s, name)
	}
	all := []contender{
		{name: cleatTLS, command: cleatCommand(s), bootstrap: bootstrapCleat(s), clientTLS: issued, user: issuedUser, add: addCleat},
		{name: etcdTLS, command: etcdCommand(s, &files), bootstrap: startAll, clientTLS: mutual, user: user, add: addEtcd},
		{name: etcdPlain, command: etcdCommand(s, nil), bootstrap: startAll, clientTLS: plaintext},
	}
	if !s.wideOnly {
		return all, nil
	}
	trial, err := trialContender(s, root, all[2])
	return append(all, trial), err
}

func cleatCommand(s settings) func(*member) (*exec.Cmd, error) {
	return func(m *member) (*exec.Cmd, error) {
		args := []string{"--name", m.memberName(), "--data-dir", m.dataDir(), "--socket", m.socket(),
			"--listen-client", m.address, "--log-level", "warn"}
		if len(m.cluster) > 1 || m.joinable {
			args = append(args, "--listen-peer", m.peerAddress, "--listen-ca", "127.0.0.1:0", "--advertise", "127.0.0.1")
		}
		if s.recordOnly {
			args = append(args, "--memory-bytes", fmt.Sprint(int64(recordMemory)))
		}
		if m.reloadable {
			return exec.Command(s.cleatd, append(args, "--config", m.configFile())...), os.WriteFile(m.configFile(), nil, 0o600)
		}
		return exec.Command(s.cleatd, args...), nil
	}
}

// issueCertificate gets a client certificate from a running cleatd through its socket,
// as an administrator does.
func (m *member) issueCertificate(ctx context.Context, s settings, user string) (credentials, error) {
	dir := filepath.Join(m.dir, user)
	return credentials{ca: filepath.Join(dir, "ca.crt")}.of(user), m.retry(ctx, func() error {
		_, err := m.ctl(ctx, s, "cert", "issue", user, "--out", dir)
		return err
	})
}

// etcdCommand serves plaintext without credentials. It raises the quota, since
// cleat has no other than the disk; everything else is etcd's default.
func etcdCommand(s settings, c *credentials) func(*member) (*exec.Cmd, error) {
	return func(m *member) (*exec.Cmd, error) {
		scheme, args := "http://", []string(nil)
		if c != nil {
			scheme = "https://"
			args = []string{
				"--client-cert-auth", "--trusted-ca-file", c.ca, "--cert-file", c.cert, "--key-file", c.key,
				"--peer-client-cert-auth", "--peer-trusted-ca-file", c.ca, "--peer-cert-file", c.cert, "--peer-key-file", c.key,
			}
		}
		var members []string
		for _, each := range m.cluster {
			members = append(members, each.memberName()+"="+scheme+each.peerAddress)
		}
		if m.joining {
			args = append(args, "--initial-cluster-state", "existing", "--listen-metrics-urls", "http://"+m.metricsAddress)
		}
		listen := scheme + m.address
		if m.plaintextToo {
			listen += ",http://" + m.plainAddress + ",unix://" + m.socket()
		}
		return exec.Command(s.etcd, append(args,
			"--name", m.memberName(), "--data-dir", m.dataDir(), "--log-level", "error", "--quota-backend-bytes", "8589934592",
			"--listen-client-urls", listen, "--advertise-client-urls", scheme+m.address,
			"--listen-peer-urls", scheme+m.peerAddress, "--initial-advertise-peer-urls", scheme+m.peerAddress,
			"--initial-cluster", strings.Join(members, ","))...), nil
	}
}

// Members listen on ports below 32768. From there on the kernel hands out ports, to
// clients too, and could take one before its member has started or while it restarts.
const firstPort, portCount = 31_000, 1_768

// portsTried counts on from a random start, so that concurrent runs hardly meet.
var (
	portsTried atomic.Int64
	portOffset = rand.Int64N(portCount)
)

// unusedAddress returns a loopback address with a free port, another one with each call.
// The port must be known before the start, because a restarted member keeps it.
func unusedAddress() (string, error) {
	for range portCount {
		address := fmt.Sprint("127.0.0.1:", firstPort+(portOffset+portsTried.Add(1))%portCount)
		if l, err := net.Listen("tcp", address); err == nil {
			return address, l.Close()
		}
	}
	return "", fmt.Errorf("none of %d ports from %d on is free", portCount, firstPort)
}

// readyTimeout limits each wait for a server.
const readyTimeout = 5 * time.Minute

var errExited = errors.New("the server process has exited")
