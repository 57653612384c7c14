// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
)

// A route is an interface of cleat, and the nearest one of etcd.
type route struct {
	name        string
	cleat, etcd *access // etcd is nil if it lacks the feature
}

// An access is a way to reach the store of a contender.
type access struct {
	contender string
	connect   func(context.Context, *target) error
}

var (
	cleatOverTLS, etcdOverTLS       = &access{cleatTLS, overTCP}, &access{etcdTLS, overTCP}
	cleatOverSocket, etcdOverSocket = &access{cleatTLS, overSocket}, &access{etcdTLS, overSocket}

	viaTLS    = route{"TLS", cleatOverTLS, etcdOverTLS}
	viaSocket = route{"socket", cleatOverSocket, etcdOverSocket}
	viaJSON   = route{"JSON", &access{cleatTLS, overJSON}, &access{etcdTLS, overJSON}}
	viaAgent  = route{"agent", &access{cleatTLS, overAgent}, &access{etcdTLS, overProxy}}
	viaTrial  = route{"trial", &access{cleatTrial, overTCP}, &access{etcdTLS, overPlaintext}}

	everyAPI   = []route{viaTLS, viaSocket, viaJSON, viaAgent, viaTrial}
	everyGRPC  = []route{viaTLS, viaSocket, viaAgent, viaTrial}
	directGRPC = []route{viaTLS, viaSocket, viaTrial}
	bothCtls   = []route{{"cleatctl", cleatOverTLS, etcdOverTLS}}
	cleatctl   = []route{{"cleatctl", cleatOverSocket, nil}}
)

// A site is the servers of one fixture at one size.
type site struct {
	bench
	size    int
	stores  map[string]*store // by contender
	targets map[*access]*target
	idle    map[*member]float64 // the share of a core that a server uses without requests

	running cluster // all servers
	conns   []io.Closer
}

// A store is a member, and what its fixture has recorded.
type store struct {
	member   *member
	old      int64  // a revision before the last changes
	token    string // of a user who has logged in
	prefixes int    // counts the prefixes that must be new
}

// A target is a store as one interface reaches it.
type target struct {
	*site
	*store
	servers cluster       // the member, and its agent or proxy
	spent   time.Duration // the CPU time of the commands and servers that have exited

	conn      grpc.ClientConnInterface
	kv        clientv3.KV
	leases    pb.LeaseClient
	auth      pb.AuthClient
	watch     pb.Watch_WatchClient // of a feature's setup
	arguments []string             // with which cleatctl or etcdctl connects
}

// open starts and loads the servers that the jobs need, and waits until they are idle.
func (s *site) open(ctx context.Context, f fixture, jobs []wideJob) error {
	loaders := map[*store]*target{}
	for _, job := range jobs {
		for _, a := range []*access{job.cleat, job.etcd} {
			if a == nil || s.targets[a] != nil {
				continue
			}
			t, err := s.newTarget(ctx, a)
			if err != nil {
				return err
			}
			s.targets[a] = t
			if loaders[t.store] == nil {
				loaders[t.store], err = s.newTarget(ctx, &access{a.contender, overTCP})
			}
			if err != nil {
				return err
			}
		}
	}
	var loading errgroup.Group
	for _, t := range loaders {
		loading.Go(func() error { return f.load(ctx, t) })
	}
	if err := loading.Wait(); err != nil {
		return fmt.Errorf("load: %w", err)
	}
	shares, err := settle(ctx, loadedSpan, s.running)
	for i, share := range shares {
		s.idle[s.running[i]] = share
	}
	return err
}

func (s *site) newTarget(ctx context.Context, a *access) (*target, error) {
	if s.stores[a.contender] == nil {
		all, err := startCluster(ctx, s.wideContender(a.contender), s.root, 1)
		if err != nil {
			return nil, err
		}
		s.stores[a.contender], s.running = &store{member: all[0]}, append(s.running, all[0])
	}
	t := &target{site: s, store: s.stores[a.contender]}
	t.servers = cluster{t.member}
	if err := a.connect(ctx, t); err != nil {
		return nil, fmt.Errorf("connect to %s: %w", a.contender, err)
	}
	t.kv, t.leases, t.auth = clientv3.NewKVFromKVClient(pb.NewKVClient(t.conn), nil), pb.NewLeaseClient(t.conn), pb.NewAuthClient(t.conn)
	return t, t.servers[len(t.servers)-1].retry(ctx, func() error {
		_, err := t.kv.Get(ctx, "ready")
		return err
	})
}

func (b bench) contender(name string) contender {
	return b.contenders[slices.IndexFunc(b.contenders, func(c contender) bool { return c.name == name })]
}

// wideContender returns a contender with all its listeners.
func (b bench) wideContender(name string) contender {
	c := b.contender(name)
	c.joinable, c.reloadable, c.plaintextToo, c.patience = true, true, name == etcdTLS, widePatience
	return c
}

func (s *site) close() {
	for _, conn := range s.conns {
		_ = conn.Close() // No request is running.
	}
	s.running.close()
}

// dial connects a target with gRPC to the address of m, which need not be its member.
func (t *target) dial(m *member) error {
	conn, err := m.dial()
	if err == nil {
		t.conn, t.conns = conn, append(t.conns, conn)
	}
	return err
}

func overTCP(_ context.Context, t *target) error {
	if t.member.tls != nil {
		files := t.member.credentials()
		t.arguments = []string{"--endpoints", "https://" + t.member.address, "--cacert", files.ca, "--cert", files.cert, "--key", files.key}
	}
	return t.dial(t.member)
}

func overPlaintext(_ context.Context, t *target) error {
	return t.dial(&member{address: t.member.plainAddress})
}

func overSocket(_ context.Context, t *target) error {
	t.arguments = []string{"--socket", t.member.socket()}
	return t.dial(&member{address: "unix://" + t.member.socket()})
}

// overJSON uses the socket, because etcd's gateway would pay for TLS twice.
func overJSON(_ context.Context, t *target) error {
	conn := newJSONConn(t.member.socket())
	t.conn, t.conns = conn, append(t.conns, conn)
	return nil
}

func overAgent(ctx context.Context, t *target) error {
	agent, err := t.startBeside(cleatCommand(t.settings))
	if err != nil {
		return err
	}
	login, err := t.member.ctl(ctx, t.settings, "token", "create", "--client", benchName)
	if err = errors.Join(err, agent.waitListening(ctx)); err != nil {
		return err
	}
	if _, err := agent.ctl(ctx, t.settings, append(strings.Fields(string(login))[1:], "--agent")...); err != nil {
		return err
	}
	return t.dial(&member{address: "unix://" + agent.socket()})
}

// overProxy goes through etcd's grpc-proxy, which an agent replaces.
func overProxy(_ context.Context, t *target) error {
	files := t.member.credentials().of(proxyName)
	proxy, err := t.startBeside(func(m *member) (*exec.Cmd, error) {
		return exec.Command(t.etcd, "grpc-proxy", "start", "--listen-addr", m.address, "--advertise-client-url", m.address, "--data-dir", m.dataDir(),
			"--endpoints", "https://"+t.member.address, "--cacert", files.ca, "--cert", files.cert, "--key", files.key), nil
	})
	if err != nil {
		return err
	}
	return t.dial(proxy)
}

// startBeside starts a server whose CPU time counts for the target.
func (t *target) startBeside(command func(*member) (*exec.Cmd, error)) (*member, error) {
	m, err := newMember(contender{name: "beside", command: command, patience: widePatience}, t.root)
	if err != nil {
		return nil, err
	}
	m.cluster, t.servers, t.running = cluster{m}, append(t.servers, m), append(t.running, m)
	return m, m.start()
}

// credentials returns the files of the user root.
func (m *member) credentials() credentials {
	dir := filepath.Join(m.dir, benchName)
	if m.name != cleatTLS {
		dir = filepath.Join(filepath.Dir(m.dir), credentialsDir)
	}
	return credentials{ca: filepath.Join(dir, "ca.crt")}.of(benchName)
}

// trialContender runs cleatd under the name etcd, with the flags that etcd gets.
func trialContender(s settings, root string, plain contender) (contender, error) {
	cleatd, err := filepath.Abs(s.cleatd)
	if err != nil {
		return contender{}, err
	}
	s.etcd = filepath.Join(root, "etcd")
	plain.name, plain.command = cleatTrial, etcdCommand(s, nil)
	return plain, os.Symlink(cleatd, s.etcd)
}
