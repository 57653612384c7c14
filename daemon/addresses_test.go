// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/unraced"
)

// A listener on all addresses is advertised with one that others can dial, and
// the certificate is valid for it.
func TestAdvertisedAddress_OfAWildcardListener(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.ListenClient, o.Config.ListenPeer = "[::]:0", "0.0.0.0:0"
	m := startMember(t, o)
	for listener, urls := range map[string][]string{"client": m.d.process.Listeners.ClientURLs(), "peer": m.d.process.Listeners.PeerURLs()} {
		if len(urls) != 1 {
			t.Fatalf("the %s listener is advertised as %q", listener, urls)
		}
		u, err := url.Parse(urls[0])
		if err != nil {
			t.Fatal(err)
		}
		if ip := net.ParseIP(u.Hostname()); ip == nil || ip.IsUnspecified() || u.Hostname() != listen.HostAddress() {
			t.Errorf("the %s listener is advertised as %s, and this machine is %s", listener, u.Host, listen.HostAddress())
		}
		c, err := net.Dial("tcp", u.Host)
		if err != nil {
			t.Errorf("cannot connect to the %s listener: %v", listener, err)
			continue
		}
		_ = c.Close()
	}
	leaf := shown(t, m.d.process.Listeners.ClientURLs()[0])
	if err := leaf.VerifyHostname(listen.HostAddress()); err != nil {
		t.Error(err)
	}
}

// shown returns the certificate that a listener sends.
func shown(t *testing.T, at string) *x509.Certificate {
	t.Helper()
	u, err := url.Parse(at)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := tls.Dial("tcp", u.Host, &tls.Config{InsecureSkipVerify: true}) // the certificate is read, not trusted
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0]
}

// The member restarts with another address after the others have learned it.
func TestMemberUpdate_ChangesTheAddress(t *testing.T) {
	// hraft replaces a member's record under a lock when its address changes, and reads
	// the ID from it without the lock. The ID does not change.
	unraced.Skip(t, "a harmless data race in hraft")
	members := leaderFirst(t)
	moved := members[1]
	proxy := forward(t, moved.d.process.Listeners.PeerAddress())
	urls := []string{"https://" + proxy.Addr().String()}
	update := func() error {
		must(t, second(members[2].client.MemberUpdate(testContext(t), moved.d.process.Dir.MemberID(), urls)))
		for range 20 {
			for _, l := range members {
				must(t, second(l.client.Put(testContext(t), "k", l.d.process.Config().Name))) // none may fail
				if m := l.list()[moved.d.process.Config().Name]; !slices.Equal(m.peer, urls) || m.learner {
					return fmt.Errorf("%s lists it as %+v", l.d.process.Config().Name, m)
				}
			}
		}
		return nil
	}
	if update() != nil { // a member registers its own address once, in the background of its start
		must(t, update())
	}
	o := Options{Config: *moved.d.process.Config(), Level: moved.d.level, Logger: moved.d.process.Log}
	o.Config.ListenPeer = proxy.Addr().String()
	if err := errors.Join(moved.shutdown(), proxy.Close()); err != nil {
		t.Fatal(err)
	}
	moved = startMember(t, o)
	if err := errors.Join(members[0].put("k", 10), second(moved.client.Get(testContext(t), "k"))); err != nil {
		t.Fatal(err)
	}
	if err := members[2].shutdown(); err != nil {
		t.Fatal(err)
	}
	members[0].mustPut("k", "by two") // needs the vote of the moved member
	if m := moved.list()[o.Config.Name]; !slices.Equal(m.peer, urls) {
		t.Errorf("it lists itself as %+v", m)
	}
}

func second[T any](_ T, err error) error { return err }

// The other members find the new peer address, and the certificate has the new
// host.
func TestReload_ChangesThePeerAddress(t *testing.T) {
	unraced.Skip(t, "a harmless data race in hraft, see TestMemberUpdate_ChangesTheAddress")
	one := startMember(t, advertisedOptions(t, "one"))
	two := beginReloading(t, advertisedOptions(t, "two"))
	two.join(one.invite(new(admin.InviteRequest)))
	two.awaitVoter()
	o := two.reloadWith(func(c *settings.Config) { c.Advertise, c.ListenPeer = "localhost", "localhost:0" })
	if o.Err != nil || len(o.Changed) == 0 || o.Pending != nil {
		t.Fatalf("%+v", o)
	}
	urls := []string{"https://" + two.d.process.Listeners.PeerAddress()}
	if !strings.HasPrefix(urls[0], "https://localhost:") {
		t.Errorf("it is at %v", urls)
	}
	if err := two.until(func() error {
		if m := one.list()["two"]; m == nil || !slices.Equal(m.peer, urls) {
			return fmt.Errorf("the other knows %+v, want %v", m, urls)
		}
		for _, m := range one.member().consensus.node.Members() {
			if m.ID == two.d.process.Dir.MemberID() && "https://"+m.Address != urls[0] {
				return fmt.Errorf("raft has the address %s", m.Address)
			}
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(one.put("k", 10), second(two.client.Get(testContext(t), "k"))); err != nil {
		t.Error(err)
	}
}
