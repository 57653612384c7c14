// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// join begins to join in a new directory.
func join(t testing.TB, token Token) *JoinAttempt {
	t.Helper()
	j, err := Join(filepath.Join(t.TempDir(), "data", "pki"), token)
	if err != nil {
		t.Fatal(err)
	}
	return j
}

func ask(t testing.TB, j *JoinAttempt) JoinRequest {
	t.Helper()
	r, err := j.Request("blue", []string{"10.1.2.3"})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func admit(t testing.TB, a *Authority, j *JoinAttempt, member uint64) Admission {
	t.Helper()
	m, err := a.Admit(t.Context(), ask(t, j), member)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// newcomer returns the configuration of the member that joined.
func newcomer(a *Authority, j *JoinAttempt, m Admission) Config {
	c := a.config
	c.Dir, c.ClusterID, c.MemberID = j.dir, m.ClusterID, m.MemberID
	c.Name, c.Hosts, c.Offline = "blue", []string{"10.1.2.3"}, true
	return c
}

func TestJoin_MakesAMachineAMemberThatReachesTheOthers(t *testing.T) {
	a := open(t, testConfig(t))
	token, err := ParseToken(createToken(t, a, TokenRequest{Role: RoleLearner}).Text())
	if err != nil {
		t.Fatal(err)
	}
	j := join(t, token)
	listener := a.PeerListenerTLS()
	listener.NextProtos = []string{"cleat-raft/1", "h2"}
	if serverErr, clientErr := accept(t, listener, j.DialTLS()); serverErr != nil || clientErr != nil {
		t.Fatalf("server: %v; client: %v", serverErr, clientErr)
	}
	if info, err := a.CheckJoin(t.Context(), ask(t, j)); err != nil || info.Left != 1 {
		t.Fatalf("%+v, %v", info, err)
	}
	m := admit(t, a, j, 2)
	if m.Role != RoleLearner || m.MemberID != 2 || m.ClusterID != a.config.ClusterID {
		t.Errorf("admitted as %s %d of %x", m.Role, m.MemberID, m.ClusterID)
	}
	if err := j.Accept(m); err != nil {
		t.Fatal(err)
	}
	calls := a.config.Ledger.(*ledgertest.Memory).Calls
	b := open(t, newcomer(a, j, m))
	chain, _ := certificate.ParsePEM(m.Chain)
	if !leafOf(b).Equal(chain[0]) || a.config.Ledger.(*ledgertest.Memory).Calls != calls {
		t.Error("the new member issued itself a certificate, or called the ledger")
	}
	if serverErr, clientErr := accept(t, a.PeerListenerTLS(), b.PeerDialTLS(1)); serverErr != nil || clientErr != nil {
		t.Errorf("the new member connects: %v, %v", serverErr, clientErr)
	}
	if serverErr, clientErr := accept(t, b.PeerListenerTLS(), a.PeerDialTLS(2)); serverErr != nil || clientErr != nil {
		t.Errorf("another member connects to the new one: %v, %v", serverErr, clientErr)
	}
	if raw, _ := a.config.Ledger.Get(t.Context(), stepdb.CertificatesBucket, []byte(chain[0].SerialNumber.String())); raw == nil {
		t.Error("its certificate is not recorded")
	}
	if _, err := os.Stat(j.staging("")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("temporary files are left: %v", err)
	}
	for _, name := range []string{clusterkey.File, caFile, identityFile} {
		if info, err := os.Stat(filepath.Join(j.dir, name)); err != nil || info.Mode() != 0o600 {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if info, err := os.Stat(j.dir); err != nil || info.Mode() != 0o700|os.ModeDir {
		t.Errorf("%v, %v", info, err)
	}
	third := join(t, createToken(t, b, TokenRequest{})) // the second member can admit others, too
	if err := third.Accept(admit(t, b, third, 3)); err != nil {
		t.Error(err)
	}
}

func TestJoin_IsTheOnlyProtocolWithoutACertificate(t *testing.T) {
	a := open(t, testConfig(t))
	j := join(t, createToken(t, a, TokenRequest{}))
	for _, protocols := range [][]string{nil, {"h2"}, {"cleat-raft/1"}} {
		listener, caller := a.PeerListenerTLS(), j.DialTLS()
		listener.NextProtos, caller.NextProtos = []string{"cleat-raft/1", "h2"}, protocols
		caller.VerifyConnection = nil
		if serverErr, _ := accept(t, listener, caller); RefusalReason(serverErr) != ReasonNoCertificate {
			t.Errorf("%v: %v, want a refusal", protocols, serverErr)
		}
	}
	listener, caller := a.PeerListenerTLS(), j.DialTLS()
	listener.NextProtos, caller.NextProtos = []string{"cleat-raft/1", "h2"}, []string{"h2", "cleat-raft/1", JoinProtocol}
	seen := state(&caller.VerifyConnection)
	if serverErr, clientErr := accept(t, listener, caller); serverErr != nil || clientErr != nil {
		t.Fatalf("server: %v; client: %v", serverErr, clientErr)
	}
	if seen.NegotiatedProtocol != JoinProtocol {
		t.Errorf("a machine without a certificate negotiated %q", seen.NegotiatedProtocol)
	}
}

func TestJoin_TrustsOnlyTheRootInTheToken(t *testing.T) {
	a, stranger := open(t, testConfig(t)), open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{})
	root := a.ca().root.Raw
	shows := func(pair tls.Certificate) *tls.Config {
		pair.Certificate = append(pair.Certificate[:len(pair.Certificate):len(pair.Certificate)], root)
		return &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{JoinProtocol}}
	}
	alice := issue(t, a, Client, named("alice"))
	web := issue(t, a, Server, x509.CertificateRequest{DNSNames: []string{"web"}})
	rootless := shows(a.own.identity.Load().certificate)
	rootless.Certificates[0].Certificate = rootless.Certificates[0].Certificate[:2]
	for name, test := range map[string]struct {
		listener *tls.Config
		want     error
	}{
		"a member":                             {shows(a.own.identity.Load().certificate), nil},
		"another cluster":                      {stranger.PeerListenerTLS(), ErrTokenDigest},
		"another cluster that shows our root":  {shows(stranger.own.identity.Load().certificate), ErrTokenDigest},
		"a member that does not show the root": {rootless, ErrTokenDigest},
		"a client":                             {shows(alice), ErrTokenDigest},
		"a service":                            {shows(web), ErrTokenDigest},
		"a member whose certificate is from tomorrow": {
			shows(*signFor(t, a, Peer, a.own.subject(), 24*time.Hour, 48*time.Hour)), ErrClock},
		"a member whose certificate ended": {
			shows(*signFor(t, a, Peer, a.own.subject(), -5*time.Minute, -time.Minute)), ErrClock},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := accept(t, test.listener, join(t, token).DialTLS()); !errors.Is(err, test.want) {
				t.Errorf("%v, want %v", err, test.want)
			}
		})
	}
}

func TestJoin_IgnoresNamesInTheCertificateRequest(t *testing.T) {
	a := open(t, testConfig(t))
	j := join(t, createToken(t, a, TokenRequest{}))
	r := ask(t, j)
	r.CSR = request(t, j.key, x509.CertificateRequest{
		Subject: leafOf(a).Subject, URIs: leafOf(a).URIs, DNSNames: []string{"green"},
	}).Raw
	m, err := a.Admit(t.Context(), r, 2)
	if err != nil {
		t.Fatal(err)
	}
	chain, _ := certificate.ParsePEM(m.Chain)
	if chain[0].Subject.CommonName != "member/0000000000000002" || chain[0].VerifyHostname("green") == nil {
		t.Errorf("the certificate is for %s, %v", chain[0].Subject, chain[0].DNSNames)
	}
	if _, id, err := parseMember(chain[0]); id != 2 || err != nil {
		t.Errorf("it is of member %d, %v", id, err)
	}
}

// An interruption is a failed attempt, first at each call to the ledger, then at
// each file, after which the machine starts again.
func TestJoin_ContinuesAfterAnInterruptionAnywhere(t *testing.T) {
	for _, after := range []bool{false, true} {
		for at := 1; at <= 3; at++ {
			c := testConfig(t)
			l := c.Ledger.(*ledgertest.Memory)
			a := open(t, c)
			token := createToken(t, a, TokenRequest{})
			j := join(t, token)
			l.FailAt, l.FailAfter = l.Calls+at, after
			if _, err := a.Admit(t.Context(), ask(t, j), 2); err == nil {
				t.Fatalf("call %d did not fail", at)
			}
			j, err := Join(j.dir, token)
			if err != nil {
				t.Fatal(err)
			}
			m, err := a.Admit(t.Context(), ask(t, j), 3)
			if err != nil {
				t.Fatalf("call %d: %v", at, err)
			}
			if err := j.Accept(m); err != nil {
				t.Errorf("call %d: %v", at, err)
			}
		}
	}
}

func TestJoin_KeepsNoKeyThatWasOnlyRefused(t *testing.T) {
	token := createToken(t, open(t, testConfig(t)), TokenRequest{})
	for requests, wantKey := range map[int]bool{1: false, 2: true} { // the first of two has an unknown outcome
		j := join(t, token)
		for range requests {
			ask(t, j)
		}
		if err := j.Refused(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(j.staging(identityFile)); (err == nil) != wantKey {
			t.Errorf("after %d requests: %v", requests, err)
		}
	}
}

func TestJoin_LeavesAllFilesOrNoneAfterACrash(t *testing.T) {
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Uses: 10})
	for _, name := range []string{clusterkey.File, caFile, identityFile} {
		t.Run(name+" cannot be written", func(t *testing.T) {
			j := join(t, token)
			m := admit(t, a, j, 2)
			if err := os.Mkdir(j.staging(name+".tmp"), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := j.Accept(m); err == nil {
				t.Fatal("accepted although a file could not be written")
			}
			if err := os.Remove(j.staging(name + ".tmp")); err != nil {
				t.Fatal(err)
			}
			resume(t, a, j)
		})
		t.Run(name+" was half written", func(t *testing.T) {
			j := join(t, token)
			admit(t, a, j, 2)
			if err := os.WriteFile(j.staging(name+".tmp"), []byte("-----BEG"), 0o644); err != nil {
				t.Fatal(err)
			}
			resume(t, a, j)
		})
	}
	t.Run("everything was written but the name", func(t *testing.T) {
		j := join(t, token)
		m := admit(t, a, j, 2)
		if err := os.MkdirAll(filepath.Join(j.dir, "in the way"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := j.Accept(m); err == nil {
			t.Fatal("accepted although the directory was not empty")
		}
		if err := os.RemoveAll(filepath.Join(j.dir, "in the way")); err != nil {
			t.Fatal(err)
		}
		resume(t, a, j) // into an empty directory
	})
	t.Run("the key was damaged", func(t *testing.T) {
		j := join(t, token)
		if err := j.createKey(); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(j.staging(identityFile), []byte("-----BEG"), 0o600); err != nil {
			t.Fatal(err)
		}
		resume(t, a, j)
	})
}

// resume joins again after an interruption that left no files in Dir.
func resume(t *testing.T, a *Authority, broken *JoinAttempt) {
	t.Helper()
	if _, err := os.Stat(filepath.Join(broken.dir, identityFile)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a part of it is there: %v", err)
	}
	j, err := Join(broken.dir, broken.token)
	if err != nil {
		t.Fatal(err)
	}
	m := admit(t, a, j, 2)
	if err := j.Accept(m); err != nil {
		t.Fatal(err)
	}
	b := open(t, newcomer(a, j, m))
	if err := b.own.check(leafOf(b)); err != nil {
		t.Error(err)
	}
	if entries, _ := os.ReadDir(j.dir); len(entries) != 3 {
		t.Errorf("in the directory: %v", entries)
	}
	if _, err := Join(j.dir, j.token); !errors.Is(err, ErrAlreadyJoined) {
		t.Errorf("joined again: %v, want ErrJoined", err)
	}
}

func TestJoin_RefusesInconsistentResponses(t *testing.T) {
	a, stranger := open(t, testConfig(t)), open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Uses: 2})
	j, other := join(t, token), join(t, token)
	good, others := admit(t, a, j, 2), admit(t, a, other, 3)
	strange := join(t, createToken(t, stranger, TokenRequest{}))
	foreign := admit(t, stranger, strange, 2)
	lured := admit(t, stranger, &JoinAttempt{token: createToken(t, stranger, TokenRequest{}), key: j.key}, 2)
	client, err := a.ca().sign(context.Background(), request(t, j.key, named("alice")), Client, profile.Subject{Name: "alice"}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*Admission){
		"nothing":                     func(m *Admission) { *m = Admission{} },
		"another machine's":           func(m *Admission) { *m = others },
		"another cluster's key":       func(m *Admission) { m.ClusterKey = foreign.ClusterKey },
		"another cluster's CA":        func(m *Admission) { m.CA = foreign.CA },
		"all of another cluster's CA": func(m *Admission) { m.CA, m.ClusterKey = foreign.CA, foreign.ClusterKey },
		"all of another cluster":      func(m *Admission) { *m = lured },
		"a damaged CA":                func(m *Admission) { m.CA = m.CA[:100] },
		"a newer CA":                  func(m *Admission) { m.CA = []byte(`{"format":2}`) },
		"another cluster's id":        func(m *Admission) { m.ClusterID++ },
		"another member's id":         func(m *Admission) { m.MemberID++ },
		"a client's certificate":      func(m *Admission) { m.Chain = EncodePEM(client...) },
	} {
		m := good
		change(&m)
		if err := j.Accept(m); !errors.Is(err, ErrAdmission) {
			t.Errorf("%s: %v, want ErrAdmission", name, err)
		}
		if _, err := os.Stat(j.dir); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("%s: the directory is there (%v)", name, err)
		}
	}
	if err := j.Accept(good); err != nil {
		t.Error(err)
	}
}

func TestJoin_CertificateIsValidByTheSlowestAcceptedClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := open(t, testConfig(t))
		j := join(t, createToken(t, a, TokenRequest{}))
		r := ask(t, j)
		pass(certificate.MaxClockDifference) // the machine's clock is this far behind
		m, err := a.Admit(t.Context(), r, 2)
		if err != nil {
			t.Fatal(err)
		}
		chain, _ := certificate.ParsePEM(m.Chain)
		if valid := chain[0].NotBefore; valid.After(r.Time) {
			t.Errorf("the machine's clock is at %v, the certificate is valid from %v", r.Time, valid)
		}
		if root := a.ca().root; root.NotBefore.After(r.Time) {
			t.Errorf("the machine's clock is at %v, the root is valid from %v", r.Time, fmt.Sprint(root.NotBefore))
		}
	})
}

func createToken(t testing.TB, a *Authority, i TokenRequest) Token {
	t.Helper()
	token, info, err := a.CreateToken(t.Context(), i)
	if err != nil {
		t.Fatal(err)
	}
	if info.ID != token.ID() || info.Left < 1 {
		t.Fatalf("%s is %+v", token, info)
	}
	return token
}
