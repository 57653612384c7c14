// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

// connect opens an unused connection between two members.
func (m *testMember) connect(to *testMember) (net.Conn, error) {
	return m.member().consensus.peers.Dial(testContext(m.t), to.d.process.Dir.MemberID(), to.d.process.Listeners.PeerAddress())
}

// A removed member may not know of its removal, or ignore it. The others close
// its connections and refuse its certificate.
func TestMemberRemoval_ClosesConnections(t *testing.T) {
	members := startThreeWith(t, func(o *Options) { o.faults.ignoreRemoval = true })
	target, others := members[2], members[:2]
	var links []net.Conn
	for _, other := range others {
		for _, pair := range [][2]*testMember{{target, other}, {other, target}} {
			link, err := pair[0].connect(pair[1])
			if err != nil {
				t.Fatal(err)
			}
			links = append(links, link)
		}
		other.mustPut("k", "v")
	}
	target.mustPut("k", "v") // makes it call the leader

	began := time.Now()
	others[0].removeID(target.d.process.Dir.MemberID())
	removed := time.Since(began)
	for _, link := range links {
		_ = link.SetReadDeadline(time.Now().Add(testTimeout)) // a cut connection fails at the read
		if _, err := link.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection is still open: %v", err)
		}
		_ = link.Close()
	}
	target.awaitStatus(func(*admin.StatusResponse) error { return target.checkNoConnections() })
	t.Logf("removed after %v, cut off everywhere after %v", removed, time.Since(began))

	for _, other := range others {
		if link, err := target.connect(other); err == nil { // in TLS 1.3 a refusal arrives with the first read
			if n, err := link.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
				t.Errorf("%s accepts its connection: %d bytes, %v", other.d.process.Config().Name, n, err)
			}
		}
		_, err := target.member().consensus.peers.Call(testContext(t), other.d.process.Dir.MemberID(), other.d.process.Listeners.PeerAddress(), nil)
		if !errors.Is(err, raft.ErrUnreachable) {
			t.Errorf("%s accepts its call: %v", other.d.process.Config().Name, err)
		}
		if _, err := other.connect(target); err == nil {
			t.Errorf("%s can connect to it", other.d.process.Config().Name)
		}
		other.mustPut("k", "w")
	}
}

// checkNoConnections returns an error while the member has a connection to
// another.
func (m *testMember) checkNoConnections() error {
	if n := m.metric("cleat_peer_connections"); n != 0 {
		return fmt.Errorf("%v connections", n)
	}
	return nil
}

// metric returns the sum of a counter or gauge over all labels.
func (m *testMember) metric(name string) float64 {
	m.t.Helper()
	families, err := m.member().Registry.Gather()
	if err != nil {
		m.t.Fatal(err)
	}
	sum := 0.0
	for _, f := range families {
		for _, sample := range f.Metric {
			if f.GetName() == name {
				sum += sample.GetGauge().GetValue() + sample.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// A connection needs a member's certificate, TLS 1.3, and a known protocol.
func TestPeerListener_AcceptsOnlyItsProtocols(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{}))
	for name, c := range map[string]struct {
		protocols []string
		newest    uint16
		want      string // in the refusal; "": it gets in
	}{
		"calls":                              {[]string{"h2"}, tls.VersionTLS13, ""},
		"calls over TLS 1.2":                 {[]string{"h2"}, tls.VersionTLS12, "protocol version"},
		"raft's messages over TLS 1.2":       {[]string{"cleat-raft/1"}, tls.VersionTLS12, "protocol version"},
		"no protocol":                        {nil, tls.VersionTLS13, "reset|EOF"},
		"another protocol":                   {[]string{"http/1.1"}, tls.VersionTLS13, "reset|EOF"},
		"raft's messages in another version": {[]string{"cleat-raft/0"}, tls.VersionTLS13, "no application protocol"},
	} {
		config := two.member().certificates.authority.PeerDialTLS(one.d.process.Dir.MemberID())
		config.NextProtos, config.MinVersion, config.MaxVersion = c.protocols, tls.VersionTLS12, c.newest
		switch err := dialTLS(t, one.d.process.Listeners.PeerAddress(), config); {
		case c.want == "" && err != nil:
			t.Errorf("%s: %v", name, err)
		case c.want != "" && (err == nil || !regexp.MustCompile(c.want).MatchString(err.Error())):
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

// dialTLS returns nil if the server accepts the connection. In TLS 1.3 a refusal
// arrives with the first read.
func dialTLS(t *testing.T, address string, config *tls.Config) error {
	t.Helper()
	dialer := tls.Dialer{Config: config}
	c, err := dialer.DialContext(testContext(t), "tcp", address)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		return err
	}
	_, err = c.Read(make([]byte, 1))
	return err
}

// A member that was down while it was removed learns of it from the others, who
// refuse its certificate. It records that, and later starts fail at once.
func TestMemberRemoval_LearnedAtTheNextStart(t *testing.T) {
	members := startThree(t)
	removed, other := members[2], members[0]
	o := Options{Config: *removed.d.process.Config(), Logger: removed.d.process.Log, Level: removed.d.level, stopTimeout: testTimeout}
	id := removed.d.process.Dir.MemberID()
	if err := removed.shutdown(); err != nil {
		t.Fatal(err)
	}
	other.removeID(id)
	again := startMember(t, o)
	const want = "was removed from cluster"
	if err := again.awaitExit(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) {
		t.Errorf("the removed member ended with %v", err)
	}
	if d, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) {
		t.Errorf("it started once more: %v, %v", d, err)
	}
	if list := other.list(); len(list) != 2 {
		t.Errorf("after the removal: %v", list)
	}
}

// Its log ends with a configuration of one member, and it must not take itself for that one.
func TestMemberRemoval_LearnedFromTheLastMember(t *testing.T) {
	members := startThreeWith(t, func(o *Options) { o.faults.ignoreRemoval = true })
	last, removed := members[0], members[1]
	last.removeID(members[2].d.process.Dir.MemberID())
	last.removeID(removed.d.process.Dir.MemberID())
	o := removed.restartOptions() // the leader usually still delivers the last entry, but need not
	must(t, removed.shutdown())
	if err := startMember(t, o).awaitExit(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "was removed from cluster") {
		t.Errorf("the removed member ended with %v", err)
	}
}

// The leader refuses the proposals of a removed member before that member knows of its
// removal. Clients try another member only after Unavailable.
func TestMemberRemoval_MakesWritesUnavailable(t *testing.T) {
	members := startThreeWith(t, func(o *Options) { o.faults.ignoreRemoval = true })
	follower := slices.IndexFunc(members, func(m *testMember) bool {
		return m.member().consensus.node.Status().Leader != m.d.process.Dir.MemberID()
	})
	target, other := members[follower], members[(follower+1)%len(members)]
	client := pb.NewKVClient(target.grpcConn())
	must(t, target.put("k", 1))
	must(t, other.member().consensus.node.Remove(testContext(t), target.d.process.Dir.MemberID()))
	if _, err := client.Put(testContext(t), &pb.PutRequest{Key: []byte("k")}); status.Code(err) != codes.Unavailable {
		t.Errorf("a write at the removed member: %v; want Unavailable", err)
	}
}

func TestPeers_GetValuesCompressed(t *testing.T) {
	const name, puts, ratio = "etcd_network_peer_sent_bytes_total", 50, 5
	members := leaderFirst(t)
	leader, part := members[0], make([]byte, 4000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(part) // never fails
	before := leader.metric(name)
	for i := range puts {
		leader.mustPut(fmt.Sprint(i), strings.Repeat(string(part), ratio))
	}
	share := (leader.metric(name) - before) / float64((len(members)-1)*puts*ratio*len(part))
	t.Logf("the leader has sent %.2f of the values' bytes", share)
	if share == 0 || share > 0.45 {
		t.Errorf("want about %.2f", 1.0/ratio)
	}
}
