// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/memberlist"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// list returns the member list of one member, by name.
func (m *testMember) list() map[string]*clientMember {
	m.t.Helper()
	response, err := m.client.MemberList(metadata.AppendToOutgoingContext(testContext(m.t), memberlist.AdvertisedKey, "true"))
	if err != nil {
		m.t.Fatal(err)
	}
	found := map[string]*clientMember{}
	for _, listed := range response.Members {
		found[listed.Name] = &clientMember{listed.ID, listed.IsLearner, listed.PeerURLs, listed.ClientURLs}
	}
	return found
}

type clientMember struct {
	id         uint64
	learner    bool
	peer, urls []string
}

func TestMemberList_PeerURLWithoutAPeerListener(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	if own := m.list()["test"]; own == nil || !slices.Equal(own.peer, []string{"https://localhost:2380"}) {
		t.Errorf("listed as %+v, want a peer URL", own)
	}
}

func TestMemberList_SameOnEveryMember(t *testing.T) {
	members := startThree(t)
	first := members[0].list()
	for _, l := range members {
		got := l.list()
		for _, other := range members {
			name := other.d.process.Config().Name
			m := got[name]
			if m == nil || m.learner || m.id != first[name].id || !slices.Equal(m.urls, other.d.process.Listeners.ClientURLs()) || !slices.Equal(m.peer, other.d.process.Listeners.PeerURLs()) {
				t.Errorf("%s sees %s as %+v", l.d.process.Config().Name, name, m)
			}
		}
	}
}

func TestMembers_AddedJoinedAndRemoved(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	c := one.client
	for name, call := range map[string]struct {
		do   func() error
		want error
	}{
		"remove an unknown member": {func() error { _, err := c.MemberRemove(testContext(t), 7); return err }, rpctypes.ErrMemberNotFound},
		"remove the last member":   {func() error { _, err := c.MemberRemove(testContext(t), one.list()["one"].id); return err }, rpctypes.ErrMemberNotEnoughStarted},
		"promote a voter":          {func() error { _, err := c.MemberPromote(testContext(t), one.list()["one"].id); return err }, rpctypes.ErrMemberNotLearner},
		"a taken URL":              {func() error { _, err := c.MemberAdd(testContext(t), one.d.process.Listeners.PeerURLs()); return err }, rpctypes.ErrPeerURLExist},
		"update an unknown member": {func() error { _, err := c.MemberUpdate(testContext(t), 7, []string{"https://x:1"}); return err }, rpctypes.ErrMemberNotFound},
	} {
		if err := call.do(); !errors.Is(err, call.want) {
			t.Errorf("%s: %v, want %v", name, err, call.want)
		}
	}

	added, err := c.MemberAddAsLearner(testContext(t), []string{"https://later:2380"})
	if err != nil || !added.Member.IsLearner || len(added.Members) != 2 {
		t.Fatalf("add: %v, %v", added, err)
	}
	if _, err := c.MemberUpdate(testContext(t), added.Member.ID, two.d.process.Listeners.PeerURLs()); err != nil {
		t.Errorf("update: %v", err)
	}
	if _, err := c.MemberPromote(testContext(t), added.Member.ID); !errors.Is(err, rpctypes.ErrMemberLearnerNotReady) {
		t.Errorf("promote a member that has not joined: %v", err)
	}
	voter, err := c.MemberAdd(testContext(t), []string{"https://voter:2380"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.MemberPromote(testContext(t), voter.Member.ID); !errors.Is(err, rpctypes.ErrMemberLearnerNotReady) {
		t.Errorf("promote a voter that has not joined: %v", err)
	}
	if _, err := c.MemberRemove(testContext(t), voter.Member.ID); err != nil {
		t.Errorf("remove a voter that has not joined: %v", err)
	}
	if _, err := c.Put(testContext(t), "k", "v"); err != nil { // a member that has not joined does not count for the quorum
		t.Fatal(err)
	}

	if id := two.join(one.invite(&admin.InviteRequest{Member: added.Member.ID})); id != added.Member.ID {
		t.Fatalf("joined as %x, announced as %x", id, added.Member.ID)
	}
	if m := one.list()["two"]; m == nil || !m.learner || m.id != added.Member.ID {
		t.Fatalf("after joining: %+v", m)
	}
	if _, err := c.MemberPromote(testContext(t), added.Member.ID); err != nil {
		t.Fatal(err)
	}
	two.awaitVoter()

	if _, err := two.client.MemberRemove(testContext(t), added.Member.ID); err != nil { // it removes itself
		t.Fatal(err)
	}
	if err := two.awaitExit(); !errors.Is(err, ErrConfig) {
		t.Errorf("the removed member ended with %v", err)
	}
	if list := one.list(); len(list) != 1 {
		t.Errorf("after the removal: %v", list)
	}
	if _, err := c.Put(testContext(t), "k", "w"); err != nil {
		t.Fatal(err)
	}
}

func TestMembers_LeaderTransferredAndRemoved(t *testing.T) {
	members := leaderFirst(t)
	id := func(m *testMember) uint64 { return m.d.process.Dir.MemberID() }
	old, next, third := members[0], members[1], members[2]
	if _, err := next.client.MoveLeader(testContext(t), id(next)); !errors.Is(err, rpctypes.ErrNotLeader) {
		t.Errorf("asked of a follower: %v", err)
	}
	if _, err := old.client.MoveLeader(testContext(t), 7); !errors.Is(err, rpctypes.ErrBadLeaderTransferee) {
		t.Errorf("to an unknown member: %v", err)
	}
	if _, err := old.client.MoveLeader(testContext(t), id(next)); err != nil {
		t.Fatal(err)
	}
	next.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Raft.Leader != id(next) {
			return fmt.Errorf("%x leads", s.Raft.Leader)
		}
		return nil
	})
	if _, err := third.client.MemberRemove(testContext(t), id(next)); err != nil {
		t.Fatal(err)
	}
	if err := next.awaitExit(); !errors.Is(err, ErrConfig) {
		t.Errorf("the removed leader ended with %v", err)
	}
	if list := old.list(); len(list) != 2 || list[next.d.process.Config().Name] != nil {
		t.Errorf("after the removal: %v", list)
	}
}

// If a leader stops in the middle of a removal, the next one must finish it, so
// that the removed member cannot use its certificate again.
func TestMemberRemoval_FinishedByTheNextLeader(t *testing.T) {
	members := startThree(t)
	removed, left := members[2], members[0]
	id := removed.d.process.Dir.MemberID()
	if err := removed.shutdown(); err != nil {
		t.Fatal(err)
	}
	if err := markLeaving(testContext(t), left.member().consensus.node, id); err != nil {
		t.Fatal(err)
	}
	if err := left.member().consensus.node.Remove(testContext(t), id); err != nil {
		t.Fatal(err)
	}
	left.awaitStatus(func(*admin.StatusResponse) error {
		if _, listed := left.member().storage.machine.Member(id); listed || !left.member().storage.machine.Removed(id) {
			return fmt.Errorf("member %x is still listed", id)
		}
		return nil
	})
	testprocess.Eventually(t, "its certificates are revoked", func() error {
		issued, err := left.member().certificates.authority.ListIssued(testContext(t), func(i pki.IssuedCertificate) bool { return i.Member == id })
		if len(issued) == 0 || slices.ContainsFunc(issued, func(i pki.IssuedCertificate) bool { return i.Revoked == nil }) {
			return fmt.Errorf("not all of %d (%v)", len(issued), err)
		}
		return nil
	})
}

// A member that restarts during its removal asks to be added, like a new one. It would stay
// in raft's configuration without a record.
func TestMemberRemoval_IsNotUndoneByAnArrival(t *testing.T) {
	members := startThreeWith(t, func(o *Options) { o.faults.ignoreRemoval = true })
	for _, m := range members {
		defer m.member().services.members.LockRemovals()() // no leader finishes the removal
	}
	removed, left := members[2].member(), members[0].member()
	ctx, id := testContext(t), removed.Dir.MemberID()
	must(t, markLeaving(ctx, left.consensus.node, id))
	must(t, left.consensus.node.Remove(ctx, id))
	request := &admin.ArriveRequest{Name: removed.Config().Name, PeerUrls: removed.Listeners.PeerURLs(), ClientUrls: removed.Listeners.ClientURLs(), Format: removed.NewestFormat}
	err := removed.consensus.peers.Invoke(ctx, 0, left.Listeners.PeerAddress(), admin.Peer_Arrive_FullMethodName, request, new(admin.ArriveResponse))
	if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "is being removed") {
		t.Errorf("the arrival returns %v; want Unavailable, because of the removal", err)
	}
	if _, listed := cluster.FindMember(left.consensus.node.Members(), id); listed {
		t.Errorf("member %x is in the configuration again", id)
	}
}

// The member's connection to the leader closes in the middle of the removal.
func TestMemberRemoval_OfItselfIsCompleted(t *testing.T) {
	log := new(logBuffer)
	members := startThreeWith(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	for _, leaver := range members[1:] {
		if _, err := leaver.client.MemberRemove(testContext(t), leaver.d.process.Dir.MemberID()); err != nil {
			t.Fatal(err)
		}
		if err := leaver.awaitExit(); !errors.Is(err, ErrConfig) {
			t.Fatalf("the removed member ended with %v", err)
		}
	}
	if list := members[0].list(); len(list) != 1 {
		t.Errorf("after the removals: %v", list)
	}
	if said := log.String(); strings.Contains(said, "cannot revoke") {
		t.Errorf("the leader was interrupted:\n%s", said)
	}
}

func TestMemberRemoval_RefusedForTheQuorum(t *testing.T) {
	members := startThree(t)
	down := members[2]
	if err := down.shutdown(); err != nil {
		t.Fatal(err)
	}
	id := members[1].d.process.Dir.MemberID()
	if _, err := members[0].client.MemberRemove(testContext(t), id); !errors.Is(err, rpctypes.ErrUnhealthy) {
		t.Errorf("a removal after which one of two votes: %v", err)
	}
	for _, m := range members[:2] {
		if _, err := m.client.Get(testContext(t), "k"); err != nil {
			t.Fatal(err)
		}
		if row, known := m.member().storage.machine.Member(id); !known || row.Leaving {
			t.Errorf("its record: %+v, %v", row, known)
		}
	}
}

// lossyNetwork drops raft's messages on demand, but not calls.
type lossyNetwork struct {
	raft.Network
	now *atomic.Bool
}

func (d lossyNetwork) Dial(ctx context.Context, member uint64, address string) (net.Conn, error) {
	if d.now.Load() {
		return nil, raft.ErrUnreachable
	}
	return d.Network.Dial(ctx, member, address)
}

// The learner is reachable but lacks much of the log.
func TestLearner_PromotedOnlyWhenCaughtUp(t *testing.T) {
	const lag = 1001 // entries
	var now atomic.Bool
	o := advertisedOptions(t, "one")
	o.faults.raft = func(c *raft.Config) { c.Network = lossyNetwork{c.Network, &now} }
	one, two := startMember(t, o), startMember(t, advertisedOptions(t, "two"))
	id := two.join(one.invite(&admin.InviteRequest{Learner: true}))
	if _, err := two.client.Get(testContext(t), "k"); err != nil { // until it has caught up once, it serves no read
		t.Fatal(err)
	}
	options := Options{Config: *two.d.process.Config(), Level: two.d.level, Logger: two.d.process.Log}
	options.Config.ListenPeer = two.d.process.Listeners.Named(listen.Peer)[0].Addr().String()
	if err := two.shutdown(); err != nil {
		t.Fatal(err)
	}
	if _, err := one.client.MemberPromote(testContext(t), id); !errors.Is(err, rpctypes.ErrMemberLearnerNotReady) {
		t.Errorf("promote a learner that does not answer: %v", err)
	}
	now.Store(true)
	for range lag {
		if err := one.put("k", 1); err != nil {
			t.Fatal(err)
		}
	}
	two = startMember(t, options)
	if r, err := two.client.Get(testContext(t), "k", clientv3.WithSerializable()); err != nil || len(r.Kvs) != 0 {
		t.Fatalf("it does not lag: %v, %v", r, err)
	}
	one.awaitStatus(func(*admin.StatusResponse) error {
		_, err := one.member().consensus.node.Request(testContext(t), id, []byte{0xff})
		if err != nil && strings.Contains(err.Error(), "unknown request type") {
			return nil // it answers
		}
		return err
	})
	_, err := one.client.MemberPromote(testContext(t), id)
	if !errors.Is(err, rpctypes.ErrMemberLearnerNotReady) || err.Error() != "etcdserver: can only promote a learner member which is in sync with leader" {
		t.Errorf("promote a learner that lags: %v", err)
	}
	now.Store(false)
	two.awaitStatus(func(*admin.StatusResponse) error {
		_, err := one.client.MemberPromote(testContext(t), id)
		return err
	})
	two.awaitVoter()
}

// leaderFirst starts three members that keep their leader, and returns it first.
func leaderFirst(t *testing.T) []*testMember {
	t.Helper()
	members := startThreeWith(t, (*Options).keepLeader)
	leader, _ := awaitLeaderOf(members)
	at := slices.Index(members, leader)
	members[0], members[at] = members[at], members[0]
	return members
}

// increment reads a number and writes the next one in two requests, which is
// correct only under a lock.
func (m *testMember) increment(ctx context.Context) error {
	r, err := m.client.Get(ctx, "count")
	if err != nil {
		return err
	}
	n := 0
	if len(r.Kvs) == 1 {
		n, err = strconv.Atoi(string(r.Kvs[0].Value))
		if err != nil {
			return err
		}
	}
	_, err = m.client.Put(ctx, "count", fmt.Sprint(n+1))
	return err
}

// issue returns a TLS configuration with a new client certificate.
func (m *testMember) issue() *tls.Config {
	m.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		m.t.Fatal(err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: "alice"}}, key)
	if err != nil {
		m.t.Fatal(err)
	}
	r, err := m.adminClient().IssueCertificate(testContext(m.t), &admin.IssueCertificateRequest{Csr: csr, Profile: "client"})
	if err != nil {
		m.t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		m.t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(r.ChainPem, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	if err != nil {
		m.t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(r.BundlePem)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}

func TestMemberList_ClientFindsOtherMembers(t *testing.T) {
	for name, every := range map[string]time.Duration{"it asks": 0, "it asks by itself": 20 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			members := leaderFirst(t)
			known := members[1]
			c, err := clientv3.New(clientv3.Config{
				Endpoints: known.d.process.Listeners.ClientURLs(), TLS: known.issue(), AutoSyncInterval: every,
				DialTimeout: testTimeout, Logger: zap.NewNop(),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if every == 0 {
				if err := c.Sync(testContext(t)); err != nil {
					t.Fatal(err)
				}
			}
			known.awaitStatus(func(*admin.StatusResponse) error {
				for _, m := range members {
					if !slices.Contains(c.Endpoints(), m.d.process.Listeners.ClientURLs()[0]) {
						return fmt.Errorf("it knows %v, not %v", c.Endpoints(), m.d.process.Listeners.ClientURLs())
					}
				}
				return nil
			})
			if err := known.shutdown(); err != nil {
				t.Fatal(err)
			}
			responded := map[uint64]bool{}
			for ctx := testContext(t); len(responded) < 2; {
				r, err := c.Put(ctx, "k", "v")
				if err != nil {
					t.Fatalf("after the first endpoint was removed: %v", err)
				}
				responded[r.Header.MemberId] = true
			}
		})
	}
}

func TestMember_ReplacedUnderTheSameName(t *testing.T) {
	members := startThree(t)
	dead := members[2]
	id := dead.d.process.Dir.MemberID()
	if err := dead.shutdown(); err != nil {
		t.Fatal(err)
	}
	members[1].removeID(id)
	fresh := startMember(t, advertisedOptions(t, "three"))
	fresh.join(members[1].invite(&admin.InviteRequest{}))
	fresh.awaitVoter()
	for _, l := range []*testMember{members[0], members[1], fresh} {
		list := l.list()
		if m := list["three"]; len(list) != 3 || m == nil || m.id == id || m.id != fresh.d.process.Dir.MemberID() {
			t.Errorf("%s knows %v", l.d.process.Config().Name, list)
		}
	}
	if err := members[0].shutdown(); err != nil { // the other two are a majority
		t.Fatal(err)
	}
	if _, err := fresh.client.Put(testContext(t), "k", "v"); err != nil {
		t.Error(err)
	}
}

func TestMoveLeader_NamesAMemberThatIsDown(t *testing.T) {
	members := startThreeWith(t, func(*Options) {})
	down := members[2].d.process.Dir.MemberID()
	must(t, members[2].shutdown())
	members[0].awaitWrite()
	err := members[0].member().services.members.MoveLeader(testContext(t), down)
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), hexid.Padded(down)) {
		t.Errorf("got %v; want FailedPrecondition with the member's ID", err)
	}
}

// markLeaving takes the first step of a removal.
func markLeaving(ctx context.Context, node *raft.Node, id uint64) error {
	_, err := cluster.Committed(node.Propose(ctx, state.MemberLeaveCommand(cluster.Root, id, true)))
	return err
}

// awaitWrite waits until a write is acknowledged.
func (m *testMember) awaitWrite() {
	m.t.Helper()
	m.awaitStatus(func(*admin.StatusResponse) error { return m.put("k", 1) })
}
