// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// cluster is several members of one program. Only the test's own goroutine uses it.
type cluster struct {
	testing.TB
	name         string
	members      []*member // in the order in which they joined
	addMember    func(c *cluster, learner bool) *member
	clients      endpoint // of etcd, without the address
	flags        []string // of every member
	id           uint64
	baseRevision int64 // of the next scenario
}

// member is a process with its endpoints.
type member struct {
	process   *testprocess.Process
	cleatd    *testcluster.Member // nil for etcd
	endpoints []endpoint          // etcd has one; cleatd has its socket and its TLS port
	id        uint64
	peer      string  // the URL for other members
	control   *server // for requests that are not compared
	learner   bool
	down      bool // paused, killed or removed
}

// clusterSize is the number of members at the start.
const clusterSize = 3

// overSocket and overTLS are indexes of a cleatd's endpoints.
const (
	overSocket = iota
	overTLS
)

// connect returns a client of a member for the next scenario.
func (c *cluster) connect(t testing.TB, index, listener int) *server {
	t.Helper()
	m := c.members[index]
	s := connect(t, c.name, m.endpoints[min(listener, len(m.endpoints)-1)])
	s.cluster, s.baseRevision = c, c.baseRevision
	return s
}

// register adds a member that has started.
func (c *cluster) register(m *member) *member {
	c.Helper()
	m.control = connect(c.TB, c.name, m.endpoints[0])
	r, err := c.status(m)
	if err != nil {
		c.Fatalf("%s: status of a started member: %v", c.name, err)
	}
	c.id, m.id = cmp.Or(c.id, r.Header.ClusterId), r.Header.MemberId
	c.members = append(c.members, m)
	return m
}

func (c *cluster) status(m *member) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(c.Context(), timeout)
	defer cancel()
	return pb.NewMaintenanceClient(m.control.conn).Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(true))
}

// leader waits until all members that run know the same leader and the cluster's
// version and have applied all committed entries, and returns the leader's index.
func (c *cluster) leader() (index int) {
	c.Helper()
	testprocess.Eventually(c.TB, c.name+" has a leader and equal members", func() error {
		found, err := c.agreedLeader()
		index = found
		return err
	})
	return index
}

func (c *cluster) agreedLeader() (leader int, err error) {
	c.Helper()
	leader = -1
	var first *pb.StatusResponse
	for i, m := range c.members {
		if m.down {
			continue
		}
		r, err := c.status(m)
		if err != nil {
			return 0, fmt.Errorf("member %d: %w", i, err)
		}
		if first == nil {
			first = r
		}
		if r.Leader == 0 || r.Leader != first.Leader || r.RaftAppliedIndex != first.RaftAppliedIndex {
			return 0, fmt.Errorf("member %d has the status %v, the first %v", i, r, first)
		}
		// etcd responds to a write before it advances its applied index, so equal indexes
		// may all precede an acknowledged write. Its commit index never does.
		if r.RaftAppliedIndex != r.RaftIndex {
			return 0, fmt.Errorf("member %d has applied %d of %d entries", i, r.RaftAppliedIndex, r.RaftIndex)
		}
		if r.Leader == m.id {
			leader = i
		}
		if err := m.control.clusterVersionKnown(); err != nil {
			return 0, fmt.Errorf("member %d: %w", i, err)
		}
	}
	if leader < 0 {
		return 0, fmt.Errorf("there is no leader: %v", first)
	}
	return leader, nil
}

// clusterVersionKnown fails while a new etcd has not determined the cluster's version.
func (s *server) clusterVersionKnown() error {
	s.Helper()
	response := s.httpRequest("GET", "/version", "")
	defer response.Body.Close()
	var version struct{ Etcdcluster string }
	if err := json.NewDecoder(response.Body).Decode(&version); err != nil {
		s.Fatalf("%s: GET /version: %v", s.name, err)
	}
	if version.Etcdcluster != "3.7.0" {
		return fmt.Errorf("%s has the cluster version %q", s.name, version.Etcdcluster)
	}
	return nil
}

// pause stops a member's process, whose connections stay open.
func (c *cluster) pause(m *member) {
	c.Helper()
	m.down = true
	m.process.Signal(c.TB, syscall.SIGSTOP)
}

func (c *cluster) resume(m *member) {
	c.Helper()
	m.down = false
	m.process.Signal(c.TB, syscall.SIGCONT)
}

func (c *cluster) kill(m *member) {
	c.Helper()
	m.down = true
	m.process.Signal(c.TB, syscall.SIGKILL)
}

// killAll ends all members at once: with SIGTERM each would wait for the others.
func (c *cluster) killAll() {
	for _, m := range c.members {
		m.process.Signal(c.TB, syscall.SIGKILL)
	}
}

// reset deletes what a scenario has left, and returns the hash of every member's
// history.
func (c *cluster) reset(t testing.TB) []entry {
	t.Helper()
	running := func(m *member) bool { return !m.down }
	s := c.connect(t, slices.IndexFunc(c.members, running), overSocket)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if r, err := call(ctx, s.conn, &pb.AuthenticateRequest{Name: "root", Password: "root"}); err == nil {
		s.token = r.(*pb.AuthenticateResponse).Token
	}
	do := func(r proto.Message) proto.Message {
		t.Helper()
		response, err := call(s.withToken(ctx), s.conn, r)
		if err != nil {
			t.Fatalf("%s: reset: %s: %v", c.name, describe(r), err)
		}
		return response
	}
	do(&pb.AuthDisableRequest{})
	s.token = ""
	for _, name := range do(&pb.AuthUserListRequest{}).(*pb.AuthUserListResponse).Users {
		do(&pb.AuthUserDeleteRequest{Name: name})
	}
	for _, name := range do(&pb.AuthRoleListRequest{}).(*pb.AuthRoleListResponse).Roles {
		do(&pb.AuthRoleDeleteRequest{Role: name})
	}
	leases := do(&pb.LeaseLeasesRequest{}).(*pb.LeaseLeasesResponse).Leases
	slices.SortFunc(leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	for _, l := range leases {
		_, err := call(ctx, s.conn, &pb.LeaseRevokeRequest{ID: l.ID})
		if expired := errors.Is(err, rpctypes.ErrGRPCLeaseNotFound); err != nil && !expired {
			t.Fatalf("%s: reset: revoke lease %x: %v", c.name, l.ID, err)
		}
	}
	testprocess.Eventually(t, c.name+" lists no lease", func() error {
		if left := do(&pb.LeaseLeasesRequest{}).(*pb.LeaseLeasesResponse).Leases; len(left) > 0 {
			return fmt.Errorf("it lists %v", left)
		}
		return nil
	})
	// The hashes are of this revision, which is not compacted and has a key. Without a
	// key, etcd's hash depends on how far its background compaction has come.
	do(put("last", ""))
	c.baseRevision = do(del("\x00", "\x00")).(*pb.DeleteRangeResponse).Header.Revision - 1
	c.leader()
	var hashes []entry
	for _, m := range c.members {
		if m.learner || m.down {
			continue // a learner of etcd refuses the request
		}
		r := &pb.HashKVRequest{Revision: c.baseRevision}
		response, err := call(ctx, m.control.conn, r)
		hashes = append(hashes, entry{step: "hash of a member", outcome: outcome(r, response, err)})
	}
	return hashes
}

// clusters are one of etcd and one of cleat, which get the same requests and so have
// the same history.
type clusters struct{ etcd, cleat *cluster }

// startClusters starts both clusters, with flags that both programs have.
func startClusters(t testing.TB, flags ...string) *clusters {
	t.Helper()
	return (&clusters{etcd: startEtcdCluster(t, endpoint{}, flags...), cleat: startCleatCluster(t, flags...)}).awaitLeaders()
}

// startTLSClusters is startClusters with client certificates for etcd, too.
func startTLSClusters(t testing.TB, flags ...string) *clusters {
	t.Helper()
	tlsFlags, clients := etcdCertificates(t)
	return (&clusters{etcd: startEtcdCluster(t, clients, append(tlsFlags, flags...)...), cleat: startCleatCluster(t, flags...)}).awaitLeaders()
}

func (cs *clusters) awaitLeaders() *clusters {
	cs.etcd.leader()
	cs.cleat.leader()
	return cs
}

func startEtcdCluster(t testing.TB, clients endpoint, flags ...string) *cluster {
	t.Helper()
	c := &cluster{TB: t, name: etcdPlaintext.name, clients: clients, flags: flags, addMember: addEtcd}
	var peers, all []string
	for i := range clusterSize {
		peers = append(peers, "http://"+testprocess.FreeAddress(t))
		all = append(all, fmt.Sprintf("m%d=%s", i, peers[i]))
	}
	var started []*member
	for i, peer := range peers {
		started = append(started, c.startEtcd(fmt.Sprint("m", i), peer, strings.Join(all, ","), "new"))
	}
	for _, m := range started { // none answers before a quorum runs
		c.register(m)
	}
	t.Cleanup(c.killAll)
	return c
}

func (c *cluster) startEtcd(name, peer, all, state string) *member {
	c.Helper()
	clients := c.clients
	clients.address = testprocess.FreeAddress(c.TB)
	process := startEtcdProcess(c.TB, slices.Concat([]string{
		"--name=" + name, "--data-dir", filepath.Join(c.TempDir(), name), "--log-level=panic", "--unsafe-no-fsync",
		"--listen-client-urls=" + clients.url(), "--advertise-client-urls=" + clients.url(),
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=" + all, "--initial-cluster-state=" + state,
	}, inMemory(c.TB), c.flags)...)
	return &member{process: process, peer: peer, endpoints: []endpoint{clients}}
}

// addEtcd adds a member to an etcd cluster and starts it.
func addEtcd(c *cluster, learner bool) *member {
	c.Helper()
	name, peer := fmt.Sprint("m", len(c.members)), "http://"+testprocess.FreeAddress(c.TB)
	var r *pb.MemberAddResponse
	// etcd refuses it until all members have been connected for five seconds.
	testprocess.Eventually(c.TB, "etcd adds a member", func() (err error) {
		r, err = pb.NewClusterClient(c.members[0].control.conn).MemberAdd(c.Context(), &pb.MemberAddRequest{PeerURLs: []string{peer}, IsLearner: learner})
		return err
	})
	all := []string{name + "=" + peer}
	for _, m := range r.Members {
		if m.ID != r.Member.ID {
			all = append(all, m.Name+"="+m.PeerURLs[0])
		}
	}
	return c.startEtcd(name, peer, strings.Join(all, ","), "existing")
}

func startCleatCluster(t testing.TB, flags ...string) *cluster {
	t.Helper()
	c := &cluster{TB: t, name: "cleat", flags: flags, addMember: addCleatd}
	for range clusterSize {
		c.register(addCleatd(c, false))
	}
	t.Cleanup(c.killAll)
	return c
}

// addCleatd starts a member, which joins the first one if there is one.
func addCleatd(c *cluster, learner bool) *member {
	c.Helper()
	flags := testcluster.Joinable(
		fmt.Sprint("--name=m", len(c.members)),
		"--election-timeout=1s", // etcd's default: an election changes the outcome of a scenario
		administerAsEtcd,
	)
	m := testcluster.New(c.TB, slices.Concat(flags, inMemory(c.TB), c.flags)...)
	var remote endpoint
	if len(c.members) == 0 {
		m.Start(c.TB)
		remote = tlsEndpoint(c.TB, m)
	} else {
		m.StartWaiting(c.TB)
		var inviteFlags []string
		if learner {
			inviteFlags = []string{"--learner"}
		}
		m.Join(c.TB, c.members[0].cleatd, inviteFlags...)
		remote = c.members[0].endpoints[overTLS] // whose certificate is good for all members
		remote.address = m.Address(c.TB, "client")
	}
	return &member{process: m.Process, cleatd: m, endpoints: []endpoint{{socket: m.Socket()}, remote}}
}
