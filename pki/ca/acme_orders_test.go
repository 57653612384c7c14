// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/smallstep/certificates/acme"
	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki"
)

// readyOrder creates an order whose authorizations are all valid.
func readyOrder(t testing.TB, s served, account string) string {
	t.Helper()
	by, err := s.embedded.LoadProvisionerByName("acme")
	if err != nil {
		t.Fatal(err)
	}
	return readyOrderIn(t, s.acmeDatabase(), by.GetID(), account)
}

func readyOrderIn(t testing.TB, tables *acmeDatabase, by, account string) string {
	t.Helper()
	who := acme.Identifier{Type: acme.IP, Value: "127.0.0.2"}
	ch := &acme.Challenge{Type: acme.HTTP01, Status: acme.StatusPending, Token: "token"}
	o := &acme.Order{AccountID: account, ProvisionerID: by, Status: acme.StatusReady, Identifiers: []acme.Identifier{who}}
	if err := errors.Join(
		tables.CreateChallenge(t.Context(), ch),
		tables.CreateAuthorization(t.Context(), &acme.Authorization{Identifier: who, Status: acme.StatusValid, Challenges: []*acme.Challenge{ch}}),
		tables.CreateOrder(t.Context(), o),
	); err != nil {
		t.Fatal(err)
	}
	return o.ID
}

// hookLedger runs a function just before the next commit.
type hookLedger struct {
	pki.Ledger
	happens func()
}

func (m *hookLedger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	if happens := m.happens; happens != nil {
		m.happens = nil
		happens()
	}
	return m.Ledger.Commit(ctx, ops)
}

// smallstep's database keeps an account's orders in one list that is changed by
// compare-and-swap, so one of two concurrent orders failed.
func TestACMEOrders_OfOneAccountDoNotConflict(t *testing.T) {
	servers := cluster(t, 2, local(t))
	account := newAccount(t, servers[0])
	var want []string
	slow := servers[0].acmeDatabase()
	slow.ledger = &hookLedger{slow.ledger, func() { want = append(want, readyOrder(t, servers[1], account)) }}
	want = append(want, readyOrderIn(t, slow, "acme/acme", account))
	for _, id := range want {
		if o, err := servers[0].acmeDatabase().GetOrder(t.Context(), id); err != nil || o.AccountID != account {
			t.Errorf("%+v, %v", o, err)
		}
	}
	if n := servers[0].ledger.count(t, accountOrdersBucket); len(want) != 2 || n != 2 {
		t.Errorf("the account has %d orders, want those of %q", n, want)
	}
}

// The ledger keeps expired items after a downtime, or if a clock was wrong.
func TestACMEOrders_AreLimitedByTheTimeOfDay(t *testing.T) {
	s := cluster(t, 1, local(t))[0]
	for name, c := range map[string]struct {
		expiresIn        time.Duration
		unstamped, limit bool // unstamped: an earlier version wrote the index
	}{
		"recent":            {expiresIn: orderTTL, limit: true},
		"expired":           {expiresIn: -time.Minute},
		"from the future":   {expiresIn: 24 * time.Hour},
		"recent unstamped":  {expiresIn: orderTTL, unstamped: true, limit: true},
		"expired unstamped": {expiresIn: -time.Minute, unstamped: true},
	} {
		tables, account := s.acmeDatabase(), newAccount(t, s)
		record := orderRecord{Format: orderFormat, Account: account, Expires: time.Now().Add(c.expiresIn)}
		var ops []pki.Op
		for i := range maxOrders {
			id := fmt.Sprint(account, i)
			index := pki.Op{Bucket: accountOrdersBucket, Key: []byte(account + "/" + id), Value: []byte{}}
			if !c.unstamped {
				index.Value = []byte(record.Expires.Format(time.RFC3339))
			}
			ops = append(ops, record.op(id, nil), index)
		}
		if _, err := tables.ledger.Commit(t.Context(), ops); err != nil {
			t.Fatal(err)
		}
		if err := tables.CreateOrder(t.Context(), &acme.Order{AccountID: account}); (err != nil) != c.limit {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func newAccount(t testing.TB, s served) string {
	t.Helper()
	account := &acme.Account{Key: &jose.JSONWebKey{Key: newKey(t).Public()}, Status: acme.StatusValid}
	if err := s.acmeDatabase().CreateAccount(t.Context(), account); err != nil {
		t.Fatal(err)
	}
	return account.ID
}

// finalize does what a member does for a request to finalize an order, and returns
// the id of the certificate.
func finalize(ctx context.Context, t testing.TB, s served, order string) (string, error) {
	t.Helper()
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 2)}}, newKey(t))
	if err != nil {
		return "", err
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return "", err
	}
	by, err := s.embedded.LoadProvisionerByName("acme")
	if err != nil {
		return "", err
	}
	o, err := s.acmeDatabase().GetOrder(ctx, order)
	if err != nil {
		return "", err
	}
	err = o.Finalize(ctx, s.acmeDatabase(), csr, s.embedded.Authority, by.(acme.Provisioner))
	if err == nil && o.Status != acme.StatusValid {
		err = errors.New("the order is " + string(o.Status))
	}
	return o.CertificateID, err
}

func TestACMEOrders_FinalizedAtTwoMembersAtOnceHaveOneCertificate(t *testing.T) {
	servers := cluster(t, 2, local(t))
	account := newAccount(t, servers[0])
	const rounds = 200
	members := servers[0].ledger.count(t, "pki/x509_certs")
	for range rounds {
		order := readyOrder(t, servers[0], account)
		var got [2]string
		var all sync.WaitGroup
		for i, s := range servers {
			all.Go(func() {
				var err error
				got[i], err = finalize(t.Context(), t, s, order)
				if err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if got[0] != got[1] {
			t.Errorf("one order has the certificates %s and %s", got[0], got[1])
		}
		if c, err := servers[1].acmeDatabase().GetCertificate(t.Context(), got[0]); err != nil || c.OrderID != order {
			t.Errorf("%+v, %v", c, err)
		}
	}
	for _, bucket := range []string{"pki/x509_certs", "pki/x509_certs_data", certificatesBucket} {
		want := rounds
		if bucket != certificatesBucket {
			want += members
		}
		if n := servers[0].ledger.count(t, bucket); n != want {
			t.Errorf("%s has %d records, want %d", bucket, n, want)
		}
	}
}

func TestACMEOrders_CanBeFinalizedAfterAMemberFailed(t *testing.T) {
	servers := cluster(t, 2, local(t))
	order := readyOrder(t, servers[0], newAccount(t, servers[0]))
	before := servers[0].ledger.written()
	servers[0].ledger.refuse = errors.New("gone")
	if id, err := finalize(t.Context(), t, servers[0], order); err == nil || servers[0].ledger.written() != before {
		t.Fatalf("issued %q with %d writes", id, servers[0].ledger.written()-before)
	}
	id, err := finalize(t.Context(), t, servers[1], order)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := finalize(t.Context(), t, servers[0], order); err != nil || again != id {
		t.Errorf("repeated request: %q, %v, want %q", again, err, id)
	}
}

// A request for an order also updates it by its authorizations, perhaps just after
// another member has completed it.
func TestACMEOrders_ReportTheResultOfAConcurrentFinalization(t *testing.T) {
	servers := cluster(t, 2, local(t))
	order := readyOrder(t, servers[0], newAccount(t, servers[0]))
	asked, err := servers[0].acmeDatabase().GetOrder(t.Context(), order)
	if err != nil {
		t.Fatal(err)
	}
	id, err := finalize(t.Context(), t, servers[1], order)
	if err != nil {
		t.Fatal(err)
	}
	if err := servers[0].acmeDatabase().UpdateOrder(t.Context(), asked); err != nil || asked.Status != acme.StatusValid || asked.CertificateID != id {
		t.Errorf("%v, the order is %s with certificate %q, want %q", err, asked.Status, asked.CertificateID, id)
	}
	if kept, err := servers[1].acmeDatabase().GetOrder(t.Context(), order); err != nil || kept.Status != acme.StatusValid {
		t.Errorf("%+v, %v", kept, err)
	}
}

func TestACMEOrders_EndWithTheRevocationOfANameThatTheyHaveProved(t *testing.T) {
	s := cluster(t, 1, local(t))[0]
	account := newAccount(t, s)
	proved := func() string {
		order := readyOrder(t, s, account)
		valid := &acme.Challenge{ID: order + "-0-0", Status: acme.StatusValid}
		if err := s.acmeDatabase().UpdateChallenge(t.Context(), valid); err != nil {
			t.Fatal(err)
		}
		return order
	}
	before := proved()
	done, err := s.authority.Revoke(t.Context(), pki.RevokeRequest{Which: "127.0.0.2"})
	if err != nil || done.Tokens != 1 {
		t.Fatalf("%+v, %v", done, err)
	}
	if serial, err := finalize(t.Context(), t, s, before); err == nil {
		t.Errorf("an order from before the revocation has got certificate %s", serial)
	}
	if _, err := finalize(t.Context(), t, s, proved()); err != nil {
		t.Errorf("an order from after the revocation: %v", err)
	}
}
