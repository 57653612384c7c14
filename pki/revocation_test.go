// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

func TestRevocation_IsStoredUntilAfterTheExpiry(t *testing.T) {
	c := configWithReplica(t)
	a := open(t, c)
	alice := issue(t, a, Client, named("alice"))
	if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice"}); err != nil {
		t.Fatal(err)
	}
	at := stepdb.RevokedBucket + "\x00" + alice.Leaf.SerialNumber.String()
	if got, want := c.Ledger.(*ledgertest.Memory).Ends[at], alice.Leaf.NotAfter.Add(stepdb.Grace); !got.Equal(want) {
		t.Errorf("kept until %v, want %v", got, want)
	}
}

func TestRevocation_RefusesBadRequests(t *testing.T) {
	a := open(t, configWithReplica(t))
	signed := signFor(t, a, Client, profile.Subject{Name: "old"}, -time.Hour, -time.Second)
	for name, test := range map[string]struct {
		RevokeRequest
		want error
	}{
		"nobody":           {RevokeRequest{Which: "nobody"}, ErrCertificateUnknown},
		"nothing":          {RevokeRequest{Which: " "}, ErrCertificateUnknown},
		"a foreign serial": {RevokeRequest{Which: "1234567890"}, ErrCertificateUnknown},
		"a strange reason": {RevokeRequest{Which: "old", Reason: "whim"}, ErrRevocationReason},
		"a hold":           {RevokeRequest{Which: "old", Reason: "certificate-hold"}, ErrRevocationReason},
		"an expired one":   {RevokeRequest{Which: signed.Leaf.SerialNumber.String()}, ErrCertificateExpired},
	} {
		if _, err := a.Revoke(t.Context(), test.RevokeRequest); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
	}
}

func TestRevocation_SkipsNoCertificateWhileTheClockIsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, began := configWithReplica(t), time.Now()
		c.MemberTTL, c.ConfirmedTime = time.Hour, func(time.Time) time.Time { return began }
		a := open(t, c)
		issueFor(t, a, "alice", 4*time.Hour)
		issueFor(t, a, "alice", 24*time.Hour)
		pass(8 * time.Hour)
		if done, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice"}); err != nil || len(done.Certificates) != 2 {
			t.Errorf("revoked %d of 2 certificates: %v", len(done.Certificates), err)
		}
		if err := a.RevokeMember(t.Context(), c.MemberID); err != nil {
			t.Fatal(err)
		}
		if left, err := a.ListIssued(t.Context(), func(i IssuedCertificate) bool { return i.Revoked == nil }); err != nil || len(left) != 0 {
			t.Errorf("%d certificates are not revoked: %v", len(left), err)
		}
	})
}

func TestRevocation_KeepsTheFirstTimeAndReason(t *testing.T) {
	a := open(t, configWithReplica(t))
	issue(t, a, Client, named("alice"))
	first, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice", Reason: "superseded"})
	if err != nil {
		t.Fatal(err)
	}
	issue(t, a, Client, named("alice"))
	second, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice", Reason: "key-compromise"})
	if err != nil || len(second.Certificates) != 2 {
		t.Fatalf("%d, %v", len(second.Certificates), err)
	}
	reasons := map[string]string{}
	for _, i := range second.Certificates {
		reasons[i.SerialNumber.String()] = i.Revoked.Reason
	}
	if old := first.Certificates[0].SerialNumber.String(); reasons[old] != "superseded" || len(reasons) != 2 {
		t.Errorf("reasons %v", reasons)
	}
	listed, err := a.ListIssued(t.Context(), func(i IssuedCertificate) bool { return i.Revoked != nil })
	if err != nil || len(listed) != 2 {
		t.Errorf("listed %d, %v", len(listed), err)
	}
}

func TestRevocation_AdministratorsReasonReplacesTheHolders(t *testing.T) {
	a := open(t, configWithReplica(t))
	alice := issue(t, a, Client, named("alice")).Leaf
	if err := a.RevokeCertificate(t.Context(), alice, 4, "renewed", "its holder"); err != nil {
		t.Fatal(err)
	}
	var since time.Time
	for _, step := range []struct{ reason, want string }{
		{"", "renewed"}, {"key-compromise", "key-compromise"}, {"superseded", "key-compromise"},
	} {
		done, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice", Reason: step.reason})
		got := done.Certificates
		if err != nil || len(got) != 1 || got[0].Revoked.Reason != step.want {
			t.Fatalf("after %q: %+v, %v, want %q", step.reason, got[0].Revoked, err, step.want)
		}
		if since.IsZero() {
			since = got[0].Revoked.Time
		}
		if !got[0].Revoked.Time.Equal(since) {
			t.Errorf("after %q it is revoked since %v, not %v", step.reason, got[0].Revoked.Time, since)
		}
	}
	if got := publishedEntries(t, a); len(got) != 1 || got[0].ReasonCode != 1 {
		t.Errorf("the list has %+v", got)
	}
}

func TestRevocation_TakesOnlyReasonsOfAFullList(t *testing.T) {
	a := open(t, configWithReplica(t))
	for code := -1; code <= 11; code++ {
		leaf := issue(t, a, Client, named("alice")).Leaf
		err := a.RevokeCertificate(t.Context(), leaf, code, "", "its holder")
		if slices.Contains([]int{0, 1, 3, 4, 5, 9}, code) != (err == nil) || err != nil && !errors.Is(err, ErrRevocationReason) {
			t.Errorf("reason %d: %v", code, err)
		}
	}
}
