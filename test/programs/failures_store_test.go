// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testnetwork"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// store is three members of cleat or of etcd, with default settings and mutual TLS. Each has a network
// namespace, and the applications are in the test's.
type store struct {
	network *testnetwork.Network
	members []*member
	app     testcluster.Certificate // of all clients
	tls     *tls.Config             // with that certificate
	patroni [2]string               // the section etcd3 for each of the two Patronis
}

// member is one member of a store through all its restarts.
type member struct {
	index   int
	launch  func(*testing.T) *testprocess.Process
	process *testprocess.Process // the latest
}

func (m *member) name() string       { return fmt.Sprint("m", m.index+1) }
func (m *member) host() string       { return testnetwork.Address(m.index) }
func (m *member) address() string    { return m.host() + ":2379" }
func (m *member) start(t *testing.T) { m.process = m.launch(t) }

// A starter starts the members of a store, and sets app and patroni.
type starter func(t *testing.T, dir string, s *store)

var starters = map[string]starter{"cleat": startCleat, "etcd": startEtcd}

func startStore(t *testing.T, dir string, start starter) *store {
	t.Helper()
	s := &store{members: []*member{{index: 0}, {index: 1}, {index: 2}}}
	s.network = testnetwork.New(t, len(s.members))
	s.network.Attach()
	start(t, dir, s)
	s.tls = s.app.TLS(t)
	s.awaitHealthy(t)
	return s
}

// startCleat gives each Patroni an agent, as docs/operate/postgresql.md does.
func startCleat(t *testing.T, dir string, s *store) {
	var first *testcluster.Member
	for _, m := range s.members {
		cleatd := &testcluster.Member{
			Dir: testprocess.MemoryDir(t), Namespace: s.network.Namespace(m.index),
			Flags: []string{"--name=" + m.name(), "--advertise=" + m.host()},
		}
		if first == nil {
			first = cleatd
			cleatd.Start(t)
		} else {
			cleatd.StartWaiting(t)
			cleatd.Join(t, first)
		}
		m.process = cleatd.Process
		m.launch = func(t *testing.T) *testprocess.Process {
			cleatd.Launch(t)
			return cleatd.Process
		}
	}
	s.app = first.IssueCertificateIn(t, dir+"/client", "app")
	for i := range s.patroni {
		address := fmt.Sprint("127.0.0.1:", 2390+i)
		login := first.Ctl(t, "token", "create", "--client", "app")
		agent := testcluster.StartWaiting(t, "--listen-agent=app@"+address)
		agent.Ctl(t, append(strings.Fields(login)[1:], "--agent")...)
		s.patroni[i] = fmt.Sprintf("hosts: %q", address)
	}
}

// startEtcd gives each Patroni the addresses of all members.
func startEtcd(t *testing.T, dir string, s *store) {
	ca := testca.Root(t, "etcd")
	pair := testca.Write(t, dir+"/app.pem", ca.Client(t, "app").WithKey(t))
	s.app = testcluster.Certificate{
		Dir: dir, CAFile: testca.Write(t, dir+"/ca.crt", testca.PEM(ca)), CertFile: pair, KeyFile: pair,
	}
	var peers []string
	for _, m := range s.members {
		peers = append(peers, m.name()+"=https://"+m.host()+":2380")
	}
	for _, m := range s.members {
		own := testca.Write(t, dir+"/"+m.name()+".pem", ca.Server(t, m.name(), func(c *testca.Cert) {
			c.IPAddresses = []net.IP{net.ParseIP(m.host())}
			c.ExtKeyUsage = append(c.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
		}).WithKey(t))
		client, peer := "https://"+m.address(), "https://"+m.host()+":2380"
		args := []string{
			"netns", "exec", s.network.Namespace(m.index), testprocess.Program(t, ".build/peers/etcd"),
			"--name", m.name(), "--data-dir", dir + "/" + m.name(), "--initial-cluster", strings.Join(peers, ","),
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--client-cert-auth", "--trusted-ca-file", s.app.CAFile, "--cert-file", own, "--key-file", own,
			"--peer-client-cert-auth", "--peer-trusted-ca-file", s.app.CAFile,
			"--peer-cert-file", own, "--peer-key-file", own,
		}
		m.launch = func(t *testing.T) *testprocess.Process {
			p := testprocess.Start(t, exec.Command("ip", args...))
			t.Cleanup(p.Kill) // after SIGTERM it would wait for the other members
			return p
		}
		m.start(t)
	}
	for i := range s.patroni {
		s.patroni[i] = fmt.Sprintf("hosts: %q, protocol: https, cacert: %s, cert: %s, key: %[3]s",
			strings.ReplaceAll(strings.Join(s.urls(), ","), "https://", ""), s.app.CAFile, pair)
	}
}

func (s *store) urls() (all []string) {
	for _, m := range s.members {
		all = append(all, "https://"+m.address())
	}
	return all
}

// leaderLast returns the members in that order, so that one of three faults hits a leader.
func (s *store) leaderLast(t *testing.T) []*member {
	t.Helper()
	leader := s.awaitHealthy(t)
	return append(slices.Delete(slices.Clone(s.members), leader.index, leader.index+1), leader)
}

// awaitHealthy waits until all members vote, follow one leader, and have applied what it had
// committed a moment before. It returns the leader.
func (s *store) awaitHealthy(t *testing.T) (leader *member) {
	t.Helper()
	testprocess.Eventually(t, "the cluster is healthy", func() (err error) {
		leader, err = s.leader(t.Context())
		if err != nil {
			<-time.After(200 * time.Millisecond) // each attempt costs the members a TLS handshake
		}
		return err
	})
	return leader
}

func (s *store) leader(ctx context.Context) (leader *member, err error) {
	var leaderID, committed uint64
	for _, m := range s.members {
		r, err := s.status(ctx, m)
		if err != nil {
			return nil, err
		}
		if r.Leader == r.Header.MemberId {
			leader, leaderID, committed = m, r.Leader, r.RaftIndex
		}
	}
	for _, m := range s.members {
		r, err := s.status(ctx, m)
		if err != nil {
			return nil, err
		}
		if leader == nil || r.IsLearner || r.Leader != leaderID || r.RaftAppliedIndex < committed {
			return nil, fmt.Errorf("%x leads and has committed %d, but %s reports %v", leaderID, committed, m.name(), r)
		}
	}
	return leader, nil
}

// status uses a new connection, which has no backoff.
func (s *store) status(ctx context.Context, m *member) (*pb.StatusResponse, error) {
	conn, err := grpc.NewClient(m.address(), grpc.WithTransportCredentials(credentials.NewTLS(s.tls)))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return nil, fmt.Errorf("status of %s: %w", m.name(), err)
	}
	return r, nil
}

// awaitTransactions waits until a member has received some more transactions. They are the writes
// of kube-apiserver, whose client reconnects after a backoff.
func (s *store) awaitTransactions(t *testing.T, m *member) {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: s.tls.Clone()}, Timeout: testprocess.Timeout}
	defer client.CloseIdleConnections()
	goal := transactions(t, client, m) + 5
	testprocess.Eventually(t, "kube-apiserver uses "+m.name(), func() error {
		<-time.After(200 * time.Millisecond) // metrics are expensive
		if n := transactions(t, client, m); n < goal {
			return fmt.Errorf("it has received %d transactions, want %d", n, goal)
		}
		return nil
	})
}

var transactionsMetric = regexp.MustCompile(`(?m)^grpc_server_started_total\{grpc_method="Txn".*\} (\d+)$`)

func transactions(t *testing.T, client *http.Client, m *member) int {
	t.Helper()
	response, err := client.Get("https://" + m.address() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	match := transactionsMetric.FindSubmatch(text)
	if match == nil { // the series may begin with the first transaction
		return 0
	}
	n, _ := strconv.Atoi(string(match[1])) // it has only digits
	return n
}

// writeBacklog writes values that cannot be compressed. It repeats writes, because the members may
// be electing a leader.
func (s *store) writeBacklog(t *testing.T) {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: s.urls(), TLS: s.tls, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	put := func(key string) error {
		value := make([]byte, backlogValueBytes)
		_, _ = rand.Read(value) // it never fails
		for {
			attempt, cancel := context.WithTimeout(ctx, time.Second)
			_, err := client.Put(attempt, key, string(value))
			cancel()
			if err == nil || ctx.Err() != nil {
				return err
			}
		}
	}
	var writers errgroup.Group
	writers.SetLimit(8)
	for i := range backlogValues {
		writers.Go(func() error { return put(fmt.Sprint("/backlog/", i)) })
	}
	if err := writers.Wait(); err != nil {
		t.Fatal(err)
	}
}
