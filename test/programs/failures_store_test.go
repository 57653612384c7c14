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
	"os"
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

// store is three members of cleat or of etcd, with mutual TLS. Each has a network namespace, and the
// applications are in the test's.
type store struct {
	network *testnetwork.Network
	members []*member
	flags   []string            // of each member
	cleatd  *testcluster.Member // the first member; nil for etcd

	issue   func(user string) testcluster.Certificate
	patroni func(i int) string      // returns the section etcd3 for one of the two Patronis
	app     testcluster.Certificate // of the user app
	tls     *tls.Config             // with that certificate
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

// A starter starts the members of a store, with their data below dir, and sets issue and patroni.
type starter func(t *testing.T, dir string, s *store)

var starters = map[string]starter{"cleat": startCleat, "etcd": startEtcd}

func startStore(t *testing.T, dir string, start starter, flags ...string) *store {
	t.Helper()
	s := &store{members: []*member{{index: 0}, {index: 1}, {index: 2}}, flags: flags}
	s.network = testnetwork.New(t, len(s.members))
	s.network.Attach()
	start(t, dir, s)
	s.app = s.issue("app")
	s.tls = s.app.TLS(t)
	s.awaitHealthy(t)
	return s
}

// startCleat gives each Patroni an agent, as docs/operate/postgresql.md does.
func startCleat(t *testing.T, dir string, s *store) {
	for _, m := range s.members {
		cleatd := &testcluster.Member{
			Dir: subdir(t, dir, m.name()), Namespace: s.network.Namespace(m.index),
			Flags: append([]string{"--name=" + m.name(), "--advertise=" + m.host()}, s.flags...),
		}
		if s.cleatd == nil {
			s.cleatd = cleatd
			cleatd.Start(t)
		} else {
			cleatd.StartWaiting(t)
			cleatd.Join(t, s.cleatd)
		}
		m.process = cleatd.Process
		m.launch = func(t *testing.T) *testprocess.Process {
			cleatd.Launch(t)
			return cleatd.Process
		}
	}
	s.issue = func(user string) testcluster.Certificate { return s.cleatd.IssueCertificateIn(t, dir+"/"+user, user) }
	s.patroni = func(i int) string {
		address := fmt.Sprint("127.0.0.1:", 2390+i)
		login := s.cleatd.Ctl(t, "token", "create", "--client", "app")
		agent := testcluster.StartWaiting(t, "--listen-agent=app@"+address)
		agent.Ctl(t, append(strings.Fields(login)[1:], "--agent")...)
		return fmt.Sprintf("hosts: %q", address)
	}
}

// startEtcd gives each Patroni the addresses of all members.
func startEtcd(t *testing.T, dir string, s *store) {
	ca := testca.Root(t, "etcd")
	caFile := testca.Write(t, dir+"/ca.crt", testca.PEM(ca))
	s.issue = func(user string) testcluster.Certificate {
		pair := testca.Write(t, dir+"/"+user+".pem", ca.Client(t, user).WithKey(t))
		return testcluster.Certificate{Dir: dir, CAFile: caFile, CertFile: pair, KeyFile: pair}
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
			"--client-cert-auth", "--trusted-ca-file", caFile, "--cert-file", own, "--key-file", own,
			"--peer-client-cert-auth", "--peer-trusted-ca-file", caFile,
			"--peer-cert-file", own, "--peer-key-file", own,
		}
		m.launch = func(t *testing.T) *testprocess.Process {
			p := testprocess.Start(t, exec.Command("ip", slices.Concat(args, s.flags)...))
			t.Cleanup(p.Kill) // after SIGTERM it would wait for the other members
			return p
		}
		m.start(t)
	}
	s.patroni = func(int) string {
		return fmt.Sprintf("hosts: %q, protocol: https, cacert: %s, cert: %s, key: %[3]s",
			strings.ReplaceAll(strings.Join(s.urls(), ","), "https://", ""), caFile, s.app.CertFile)
	}
}

func subdir(t *testing.T, parent, name string) string {
	t.Helper()
	dir := parent + "/" + name
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// client returns a client of all members, which is closed with the test.
func (s *store) client(t *testing.T, config *tls.Config) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: s.urls(), TLS: config, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() }) // it may be closed already
	return client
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
	goal := s.transactions(t, m) + 5
	testprocess.Eventually(t, "kube-apiserver uses "+m.name(), func() error {
		<-time.After(200 * time.Millisecond) // metrics are expensive
		if n := s.transactions(t, m); n < goal {
			return fmt.Errorf("it has received %d transactions, want %d", n, goal)
		}
		return nil
	})
}

var transactionsMetric = regexp.MustCompile(`(?m)^grpc_server_started_total\{grpc_method="Txn".*\} (\d+)$`)

func (s *store) transactions(t *testing.T, m *member) int {
	t.Helper()
	match := transactionsMetric.FindSubmatch(m.metrics(t, s.tls))
	if match == nil { // the series may begin with the first transaction
		return 0
	}
	n, _ := strconv.Atoi(string(match[1])) // it has only digits
	return n
}

func (m *member) metrics(t *testing.T, as *tls.Config) []byte {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: as.Clone()}, Timeout: testprocess.Timeout}
	defer client.CloseIdleConnections()
	response, err := client.Get("https://" + m.address() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// writeBacklog writes values that cannot be compressed. It repeats writes, because the members may
// be electing a leader.
func (s *store) writeBacklog(t *testing.T) {
	t.Helper()
	client := s.client(t, s.tls)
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
