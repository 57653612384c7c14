// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// createACMEOrder creates an ACME order that nobody finishes.
func (m *testMember) createACMEOrder() {
	m.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(m.member().certificates.authority.Bundle())
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		m.t.Fatal(err)
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	c := &acme.Client{Key: key, HTTPClient: web, DirectoryURL: "https://" + m.d.process.Listeners.Status().Ca + "/acme/acme/directory"}
	if _, err := c.Register(testContext(m.t), new(acme.Account), acme.AcceptTOS); err != nil {
		m.t.Fatal(err)
	}
	if _, err := c.AuthorizeOrder(testContext(m.t), acme.DomainIDs("web.example.internal")); err != nil {
		m.t.Fatal(err)
	}
}

// ledger returns the expiry of each ledger record by bucket and key.
func (m *testMember) ledger() map[[2]string]time.Time {
	m.t.Helper()
	v, err := m.member().storage.machine.View()
	if err != nil {
		m.t.Fatal(err)
	}
	defer v.Close()
	found := map[[2]string]time.Time{}
	if err := v.Ledger(func(key, value []byte) error {
		item, err := state.DecodeLedgerItem(key, value)
		found[[2]string{item.Bucket, string(item.Key)}] = item.Expires
		return err
	}); err != nil {
		m.t.Fatal(err)
	}
	return found
}

func bucketsOf(items map[[2]string]time.Time) []string {
	var buckets []string
	for at := range items {
		buckets = append(buckets, at[0])
	}
	slices.Sort(buckets)
	return slices.Compact(buckets)
}

func TestLedgerExpiry_DeletesOnlyExpiredRecords(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.ListenCA, o.Config.ACMENames = "127.0.0.1:0", []string{"*.example.internal"}
	m := startMember(t, o)
	m.createACMEOrder()
	m.revoke(serialOf(m.issue()))
	if _, err := m.adminClient().CreateToken(testContext(t), &admin.CreateTokenRequest{Client: "bob"}); err != nil {
		t.Fatal(err)
	}
	text, err := m.member().certificates.authority.CreateOneTimeToken(t.Context(), pki.OneTimeTokenRequest{Profile: pki.Client, Name: "carol", Addresses: []string{"localhost"}})
	if err != nil {
		t.Fatal(err)
	}
	token, err := m.member().certificates.authority.VerifySignToken(text)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.member().certificates.authority.UseOneTimeToken(testContext(t), token); err != nil {
		t.Fatal(err)
	}
	const hour, day = time.Hour, 24 * time.Hour
	began, left := time.Now(), m.ledger()
	for _, c := range []struct {
		after time.Duration
		gone  []string
	}{
		{0, nil},
		{hour / 2, []string{"pki/grants", "pki/used_ott"}},
		{2 * hour, []string{"pki/acme_account_orders", "pki/acme_nonces"}},
		{26 * hour, []string{"pki/acme_orders", "pki/tokens"}},
		{80 * day, []string{"pki/member-certs"}},
		{100 * day, []string{"pki/audit", "pki/families", "pki/revoked_x509_certs", "pki/x509_certs", "pki/x509_certs_data"}},
		{401 * day, []string{"pki/acme_accounts"}},
		{460 * day, []string{"pki/closed_families"}},
	} {
		now := began.Add(c.after)
		if err := m.member().services.clock.deleteExpired(testContext(t), now); err != nil {
			t.Fatal(err)
		}
		before := left
		left = m.ledger()
		for at, ends := range before {
			if _, is := left[at]; is != (ends.IsZero() || ends.After(now)) {
				t.Errorf("after %v it is %v that there is %q, which ends at %v", c.after, is, at, ends)
			}
		}
		gone := slices.DeleteFunc(bucketsOf(before), func(bucket string) bool { return slices.Contains(bucketsOf(left), bucket) })
		if !slices.Equal(gone, c.gone) {
			t.Errorf("after %v %q is deleted, want %q", c.after, gone, c.gone)
		}
	}
	if want := []string{"pki/ca", "pki/crl", "pki/keys"}; !slices.Equal(bucketsOf(left), want) {
		t.Errorf("never deleted: %q, want %q", bucketsOf(left), want)
	}
}

func TestLedgerExpiry_IgnoresAClockThatJumps(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for name, c := range map[string]struct {
		uptime, firstReading time.Duration // the reading is relative to the true time
		deletes              bool
	}{
		"an old cluster":                     {uptime: year, deletes: true},
		"a cluster restored with that clock": {uptime: time.Hour, firstReading: year},
	} {
		t.Run(name, func(t *testing.T) {
			m := startMember(t, testOptions(t, shortDir(t)))
			serial := serialOf(m.issue())
			m.revoke(serial)
			m.setClock(c.uptime, c.firstReading)
			expired := pki.Op{Bucket: "test", Key: []byte("k"), Value: []byte{1}, Expires: time.Now().Add(-time.Hour - c.firstReading)}
			if _, err := m.member().certificates.ledger.Commit(testContext(t), []pki.Op{expired}); err != nil {
				t.Fatal(err)
			}
			if err := m.member().services.clock.collect(testContext(t), time.Now().Add(year)); err != nil {
				t.Fatal(err)
			}
			left := bucketsOf(m.ledger())
			if !slices.Contains(left, "pki/revoked_x509_certs") || !slices.Contains(left, "pki/x509_certs") || slices.Contains(left, "test") == c.deletes {
				t.Errorf("left: %q", left)
			}
		})
	}
}

// setClock gives the cluster an uptime, and makes it expect a time of day that differs from
// the true one by offset.
func (m *testMember) setClock(uptime, offset time.Duration) {
	m.t.Helper()
	record := fmt.Appendf(nil, `{"uptime": %d, "epochs": [%d]}`, uptime, time.Now().Add(offset-uptime).UnixMilli())
	if _, err := m.member().certificates.ledger.Commit(testContext(m.t), []pki.Op{{Bucket: "clock", Key: []byte("uptime"), Value: record}}); err != nil {
		m.t.Fatal(err)
	}
}

func TestLedger_KeepsItemsWhileTheClockIsWrong(t *testing.T) {
	const year = 365 * 24 * time.Hour
	m := startMember(t, testOptions(t, shortDir(t)))
	l, key := m.member().certificates.ledger, []byte("k")
	put := func(expires time.Time, condition pki.Condition) bool {
		done, err := l.Commit(testContext(t), []pki.Op{{Bucket: "test", Key: key, Value: []byte{1}, Expires: expires, If: condition}})
		if err != nil {
			t.Fatal(err)
		}
		return done
	}

	m.setClock(year, -year) // so the time of day is a year ahead
	put(time.Now().Add(time.Hour-year), pki.Always)
	value, _ := l.Get(testContext(t), "test", key)
	items, _ := l.List(testContext(t), "test", nil)
	local, _ := localLedger{l.machine}.List("test", nil)
	if value == nil || len(items) != 1 || len(local) != 1 || put(time.Time{}, pki.Absent) {
		t.Errorf("a clock that is ahead hides an item: %v, %v, %v", value, items, local)
	}

	m.setClock(year, year) // a year behind
	put(time.Now().Add(time.Hour), pki.Always)
	if expires := m.ledger()[[2]string{"test", "k"}]; expires.Before(time.Now().Add(year)) {
		t.Errorf("the item expires at %v, before the corrected time", expires)
	}
}

func TestLedgerExpiry_NeedsSeveralCommands(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	ends := time.Now().Add(time.Hour)
	for range 3 {
		var ops []pki.Op
		for range collectBatch {
			ops = append(ops, pki.Op{Bucket: "test", Key: []byte(rand.Text()), Value: []byte{1}, Expires: ends})
		}
		if _, err := m.member().certificates.ledger.Commit(testContext(t), ops); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.member().services.clock.deleteExpired(testContext(t), ends); err != nil {
		t.Fatal(err)
	}
	if left := bucketsOf(m.ledger()); slices.Contains(left, "test") {
		t.Errorf("left: %q", left)
	}
}
