// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/reason"
)

// rotate calls RotateCA and returns the CA's status.
func (m *testMember) rotate(act, until string) *admin.CAStatusResponse {
	m.t.Helper()
	for ctx, calls := testContext(m.t), m.adminClient(); ; {
		r, err := calls.RotateCA(ctx, &admin.RotateCARequest{Act: act, Until: until})
		if err == nil {
			return r
		}
		if ctx.Err() != nil || !strings.Contains(err.Error(), "read the CA from the ledger") { // that read times out on a busy machine
			m.t.Fatalf("%s: %v", act, err)
		}
	}
}

// awaitRotationStep waits until the rotation is at a step, "" for finished, and
// no member blocks it.
func (m *testMember) awaitRotationStep(step string) *admin.CAStatusResponse {
	m.t.Helper()
	var now *admin.CAStatusResponse
	calls := m.adminClient()
	m.awaitStatus(func(*admin.StatusResponse) error {
		var err error
		now, err = calls.CAStatus(testContext(m.t), &admin.CAStatusRequest{})
		if err != nil {
			return err
		}
		r := now.GetRotation()
		if r.GetStep() != step {
			return fmt.Errorf("at %q, want %q: %v", r.GetStep(), step, r)
		}
		for _, member := range r.GetMembers() {
			if !member.Trusts || step == "issuing" && !member.Moved {
				return fmt.Errorf("member %x: %v", member.Id, member)
			}
		}
		return nil
	})
	return now
}

// roots returns the root certificates by digest, each in a pool of its own.
func (m *testMember) roots() map[string]*x509.CertPool {
	m.t.Helper()
	found := map[string]*x509.CertPool{}
	for rest := m.member().certificates.authority.Bundle(); ; {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			return found
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			m.t.Fatal(err)
		}
		sum := sha256.Sum256(c.Raw)
		pool := x509.NewCertPool()
		pool.AddCert(c)
		found[hex.EncodeToString(sum[:])] = pool
	}
}

// checkConnect opens a new connection to the member and sends a request.
func (m *testMember) checkConnect(client *tls.Config, root *x509.CertPool) error {
	config := client.Clone()
	config.RootCAs = root
	calls := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	r, err := calls.Get("https://" + m.d.process.Listeners.Status().Client + "/version")
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return err
	}
	if r.StatusCode != http.StatusOK {
		return errors.New(r.Status)
	}
	return nil
}

// caClients are clients with certificates of the old and the new CA, and the
// roots that they trust.
type caClients struct {
	certificates map[string]*tls.Config
	roots        map[string]*x509.CertPool
}

// connectAll connects every client to every member, with each of the roots
// alone.
func (c caClients) connectAll(members []*testMember) error {
	for name, certificate := range c.certificates {
		for digest, root := range c.roots {
			for _, m := range members {
				if err := m.checkConnect(certificate, root); err != nil {
					return fmt.Errorf("the client %s, holding root %s, at %s: %w", name, digest[:8], m.d.process.Config().Name, err)
				}
			}
		}
	}
	return nil
}

func moveLeader(t *testing.T, members []*testMember) {
	t.Helper()
	_, next := awaitLeaderOf(members)
	next.takeLeadership()
}

// startLoad sends requests over new and old connections to all members until
// stop is called.
func (c caClients) startLoad(t *testing.T, members []*testMember) (stop func() error) {
	ctx, cancel := context.WithCancel(t.Context())
	var g errgroup.Group
	for i, m := range members {
		g.Go(func() error {
			for n := 0; ctx.Err() == nil; n++ {
				if err := m.checkRequests(fmt.Sprint("by ", i), fmt.Sprint(n)); err != nil {
					return fmt.Errorf("request %d at %s: %w", n, m.d.process.Config().Name, err)
				}
			}
			return nil
		})
	}
	with := caClients{maps.Clone(c.certificates), maps.Clone(c.roots)}
	g.Go(func() error {
		for ctx.Err() == nil {
			if err := with.connectAll(members); err != nil {
				return err
			}
		}
		return nil
	})
	return func() error { cancel(); return g.Wait() }
}

// The rotation runs under load from clients of both roots, and the leader
// changes at each step.
func TestCARotation_FailsNoConnection(t *testing.T) {
	members := startThreeWith(t, (*Options).keepLeader)
	all := caClients{map[string]*tls.Config{"of before": members[0].issue()}, members[0].roots()}
	before := maps.Clone(all.roots)
	stop := all.startLoad(t, members)
	for n, step := range []string{"prepared", "trusted", "issuing"} {
		now, other := awaitLeaderOf(members)
		act := "continue"
		if n == 0 {
			act = "root"
		}
		other.rotate(act, step)
		now.awaitRotationStep(step)
		if _, err := now.adminClient().RotateCA(testContext(t), &admin.RotateCARequest{Act: "root"}); err == nil || !strings.Contains(err.Error(), "a rotation of the CA is in progress") {
			t.Errorf("a second rotation: %v", err)
		}
		if err := stop(); err != nil {
			t.Fatalf("on the way to %s: %v", step, err)
		}
		all.certificates["of "+step], all.roots = members[n].issue(), members[n].roots()
		if len(all.roots) != 2 {
			t.Fatalf("at %s a client is given %d roots, want both", step, len(all.roots))
		}
		stop = all.startLoad(t, members)
		moveLeader(t, members)
		other.awaitRotationStep(step)
	}
	if err := stop(); err != nil {
		t.Fatalf("at the last step: %v", err)
	}
	if _, err := members[1].adminClient().RotateCA(testContext(t), &admin.RotateCARequest{Act: "finish"}); err == nil || !strings.Contains(err.Error(), "2 unexpired certificates depend") {
		t.Errorf("finish while certificates depend on the old root: %v", err)
	}
	if _, err := members[1].adminClient().RotateCA(testContext(t), &admin.RotateCARequest{Act: "finish", Force: true}); err != nil {
		t.Fatal(err)
	}
	all.checkRefused(t, members, before)
}

// checkRefused fails unless all members refuse clients that depend on the old
// roots, and only those.
func (c caClients) checkRefused(t *testing.T, members []*testMember, before map[string]*x509.CertPool) {
	t.Helper()
	for _, m := range members {
		m.awaitStatus(func(*admin.StatusResponse) error {
			for digest := range m.roots() {
				if before[digest] != nil {
					return errors.New("it still trusts the old root")
				}
			}
			return nil
		})
	}
	fresh := caClients{map[string]*tls.Config{"of issuing": c.certificates["of issuing"]}, members[0].roots()}
	if err := fresh.connectAll(members); err != nil {
		t.Error(err)
	}
	for _, m := range members {
		for _, root := range before {
			if err := m.checkConnect(c.certificates["of issuing"], root); err == nil {
				t.Errorf("%s is accepted by a client that trusts only the dropped root", m.d.process.Config().Name)
			}
		}
		for _, root := range fresh.roots {
			if err := m.checkConnect(c.certificates["of before"], root); err == nil {
				t.Errorf("%s accepts a client certificate of the dropped root", m.d.process.Config().Name)
			}
		}
		if err := m.checkRequests("afterwards", "x"); err != nil {
			t.Error(err)
		}
	}
}

// restart stops the member and starts it again.
func (m *testMember) restart() *testMember {
	m.t.Helper()
	o := m.currentOptions()
	if err := m.shutdown(); err != nil {
		m.t.Fatal(err)
	}
	return startMember(m.t, o)
}

// Every member restarts at each step, and a machine joins with a token from
// before the rotation.
func TestCARotation_SurvivesRestartsAtEveryStep(t *testing.T) {
	members := startThree(t)
	invited := members[0].invite(&admin.InviteRequest{Uses: 2})
	all := caClients{map[string]*tls.Config{"of before": members[0].issue()}, members[0].roots()}
	for n, step := range []string{"prepared", "trusted", "issuing"} {
		act := "continue"
		if n == 0 {
			act = "root"
		}
		members[n].rotate(act, step)
		for i := range members { // the first while the step is on its way
			members[i] = members[i].restart()
			members[i].awaitRotationStep(step)
		}
		all.certificates["of "+step], all.roots = members[n].issue(), members[n].roots()
		if err := all.connectAll(members); err != nil {
			t.Fatalf("at %s: %v", step, err)
		}
		if step != "trusted" {
			continue
		}
		four := startMember(t, advertisedOptions(t, "four"))
		invitation := invited
		invitation.Address = members[0].d.process.Listeners.PeerAddress()
		four.join(invitation)
		four.awaitVoter()
		members = append(members, four)
		members[0].awaitRotationStep(step)
	}
	if _, err := members[2].adminClient().RotateCA(testContext(t), &admin.RotateCARequest{Act: "finish", Force: true}); err != nil {
		t.Fatal(err)
	}
	for i := range members {
		members[i] = members[i].restart()
		members[i].awaitRotationStep("")
	}
	fresh := caClients{map[string]*tls.Config{"of issuing": all.certificates["of issuing"]}, members[3].roots()}
	if err := fresh.connectAll(members); err != nil {
		t.Error(err)
	}
	late := startMember(t, advertisedOptions(t, "late"))
	_, err := late.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invited.Token, Address: members[0].d.process.Listeners.PeerAddress()})
	if reason.Attached(err) != reason.TokenOfOtherCluster {
		t.Errorf("a token of before the rotation, after it: %v", err)
	}
}

// The rotation is aborted after the new CA has issued certificates, and members
// restart meanwhile. None of them may be refused.
func TestCARotation_AbortSurvivesRestarts(t *testing.T) {
	members := startThree(t)
	all := caClients{map[string]*tls.Config{"of before": members[0].issue()}, members[0].roots()}
	members[1].rotate("root", "issuing")
	members[2].awaitRotationStep("issuing")
	all.certificates["of issuing"], all.roots = members[2].issue(), members[2].roots()
	members[0].rotate("abort", "")
	for i := range members {
		members[i] = members[i].restart()
	}
	if now := members[1].awaitRotationStep("issuing"); !now.Rotation.Back || len(now.Rotation.Hanging) != 1 {
		t.Errorf("going back: %v", now.Rotation)
	}
	if err := all.connectAll(members); err != nil {
		t.Error(err)
	}
	if _, err := members[2].adminClient().RotateCA(testContext(t), &admin.RotateCARequest{Act: "finish", Force: true}); err != nil {
		t.Fatal(err)
	}
	for _, m := range members {
		m.awaitRotationStep("")
		m.awaitStatus(func(*admin.StatusResponse) error {
			if n := len(m.roots()); n != 1 {
				return fmt.Errorf("%d roots", n)
			}
			return nil
		})
		for _, root := range m.roots() {
			if err := m.checkConnect(all.certificates["of before"], root); err != nil {
				t.Errorf("back at %s: %v", m.d.process.Config().Name, err)
			}
		}
	}
}
