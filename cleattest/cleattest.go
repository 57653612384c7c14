// SPDX-License-Identifier: Apache-2.0

// Package cleattest runs cleat inside a Go test.
//
//	func TestGreeting(t *testing.T) {
//		client := cleattest.Start(t)
//		if _, err := client.Put(t.Context(), "greeting", "hello"); err != nil {
//			t.Fatal(err)
//		}
//	}
//
// The members are those of cleatd, from package daemon. Each call creates an empty cluster
// with its own directory, sockets and loopback ports, so tests may run in parallel. The
// test's cleanup closes the client, stops the members and deletes their data. If the test
// has failed, it also prints their log.
//
// The members read no configuration, and leave the signals, umask, environment and memory
// limit of the process alone. They need Linux, but not root.
package cleattest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

const (
	startTimeout = 2 * time.Minute // generous, because test machines are loaded
	pollInterval = 5 * time.Millisecond
)

// Start starts one member and returns a client with root's permissions. Other clients can
// connect to its Endpoints without TLS. Start calls t.Fatal if the member does not start.
func Start(t testing.TB) *clientv3.Client {
	t.Helper()
	return start(t, 1).Client
}

// Cluster is three members in the test's process.
type Cluster struct {
	// Client has root's permissions. Client.Endpoints()[i] is the Unix socket of member i.
	Client *clientv3.Client

	members []*member
}

// StartCluster starts three members, and returns when all are voters. It calls t.Fatal if
// they do not start.
func StartCluster(t testing.TB) *Cluster {
	t.Helper()
	return start(t, 3)
}

// Stop shuts down member i, which is 0, 1 or 2, for the rest of the test. A leader first
// transfers its leadership. Stop is idempotent and may be called concurrently.
func (c *Cluster) Stop(i int) {
	_ = c.members[i].stop() // the cleanup reports the error
}

func start(t testing.TB, size int) *Cluster {
	t.Helper()
	c, dir, sockets, log := new(Cluster), tempDir(t, ""), tempDir(t, socketParent()), new(logTail)
	t.Cleanup(func() {
		if c.Client != nil {
			_ = c.Client.Close() // the test may have closed it
		}
		for i, m := range c.members {
			if err := m.discard(); err != nil {
				t.Errorf("cleattest: member %d: %v", i, err)
			}
		}
		if t.Failed() {
			t.Logf("cleattest: the members' log:\n%s", log)
		}
	})
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if err := c.form(ctx, size, dir, sockets, log); err != nil {
		t.Fatalf("cleattest: %v", err)
	}
	return c
}

// form starts the first member, and has the others join it.
func (c *Cluster) form(ctx context.Context, size int, dir, sockets string, log *logTail) (err error) {
	var endpoints []string
	for i := range size {
		config := memberConfig("member"+strconv.Itoa(i), dir, sockets)
		if i > 0 {
			config.TokenFile = filepath.Join(dir, config.Name+".token")
			config.Join, err = invite(ctx, endpoints[0], config.TokenFile)
			if err != nil {
				return fmt.Errorf("invite member %d: %w", i, err)
			}
		}
		m, err := startMember(ctx, config, log)
		if err != nil {
			return fmt.Errorf("start member %d: %w", i, err)
		}
		c.members, endpoints = append(c.members, m), append(endpoints, "unix://"+config.Socket)
	}
	for i, endpoint := range endpoints {
		if err := awaitVoters(ctx, endpoint, size); err != nil {
			return fmt.Errorf("wait for member %d: %w", i, err)
		}
	}
	c.Client, err = connect(endpoints...)
	return err
}

// invite writes a join token to a file, and returns the addresses to join.
func invite(ctx context.Context, endpoint, tokenFile string) ([]string, error) {
	client, err := connect(endpoint)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	invitation, err := admin.NewAdminClient(client.ActiveConnection()).Invite(ctx, new(admin.InviteRequest))
	if err != nil {
		return nil, err
	}
	return []string{invitation.Address}, os.WriteFile(tokenFile, []byte(invitation.Token), 0o600)
}

// awaitVoters waits until one member has a leader and knows all members as voters.
func awaitVoters(ctx context.Context, endpoint string, size int) error {
	client, err := connect(endpoint)
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		list, err := client.MemberList(ctx)
		if err == nil {
			voters := len(slices.DeleteFunc(list.Members, (*pb.Member).GetIsLearner))
			if voters == size {
				return nil
			}
			err = fmt.Errorf("%d of %d members are voters", voters, size)
		}
		if backoff.Sleep(ctx, pollInterval) != nil {
			return err
		}
	}
}

func connect(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
}

// tempDir differs from t.TempDir in its short name and its mode, 0700.
func tempDir(t testing.TB, parent string) string {
	t.Helper()
	dir, err := os.MkdirTemp(parent, "cleat")
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		t.Fatalf("cleattest: %v", err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("cleattest: %v", err)
		}
	})
	return dir
}

// socketParent avoids a TMPDIR that is too long for a socket's path of 107 bytes, or that
// would need escaping in an endpoint's URL.
func socketParent() string {
	if dir := os.TempDir(); regexp.MustCompile(`^/[\w./-]{0,70}$`).MatchString(dir) {
		return dir
	}
	return "/tmp"
}
