// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

// auditLog returns the audit events as "kind: message", oldest first.
func auditLog(t *testing.T, a *Authority) []string {
	t.Helper()
	events, err := a.Events(t.Context(), time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, e := range events {
		out = append(out, fmt.Sprintf("%s: %s", e.Kind, e.Message))
	}
	return out
}

func TestAuditLog_IsTheSameOnEveryMember(t *testing.T) {
	green := open(t, testConfig(t))
	token, _, err := green.CreateToken(t.Context(), TokenRequest{Uses: 2, By: "green"})
	if err != nil {
		t.Fatal(err)
	}
	j := join(t, token)
	m := admit(t, green, j, 2)
	if err := j.Accept(m); err != nil {
		t.Fatal(err)
	}
	blue := open(t, newcomer(green, j, m))
	alice := issue(t, green, Client, named("alice"))
	if _, err := green.Revoke(t.Context(), RevokeRequest{Which: "alice", Reason: "key-compromise", By: "green"}); err != nil {
		t.Fatal(err)
	}
	if _, err := green.RevokeToken(t.Context(), token.ID()); err != nil {
		t.Fatal(err)
	}
	blue.AuditDenial(t.Context(), audit.Denial{Listener: "client", Reason: ReasonExpired, Remote: "10.0.0.9:4711", Err: errors.New("expired")})
	want := []string{
		"issue: certificate created", "invite: token created", "join: member admitted", "issue: certificate issued",
		"revoke: certificate revoked", "revoke: token revoked", "refuse: connection refused",
	}
	auditLog(t, green) // stores what green has queued
	for _, a := range []*Authority{blue, green} {
		if got := auditLog(t, a); !slices.Equal(got, want) {
			t.Errorf("member %d shows %q, want %q", a.config.MemberID, got, want)
		}
	}
	events, err := blue.Events(t.Context(), time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	admitted, revoked, refused := events[2], events[4], events[6]
	if admitted.Member != 1 || admitted.Subject != 2 || admitted.Token != token.ID()[:16] || admitted.Profile != string(Peer) {
		t.Errorf("admitted: %+v", admitted)
	}
	if revoked.Serial != alice.Leaf.SerialNumber.String() || revoked.Name != "alice" || revoked.Reason != "key-compromise" || revoked.By != "green" {
		t.Errorf("revoked: %+v", revoked)
	}
	if refused.Member != 2 || refused.Listener != "client" || refused.Remote != "10.0.0.9:4711" || refused.Detail != "expired" {
		t.Errorf("refused: %+v", refused)
	}
	if late, err := green.Events(t.Context(), revoked.Time.Add(time.Nanosecond)); err != nil || len(late) != 2 {
		t.Errorf("since the revocation: %+v, %v", late, err)
	}
}

func TestAuditLog_HasEachStepOfARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 2)
		f.run()
		if _, err := f.members[1].Request(t.Context()); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		for _, step := range []func() error{
			func() error { return f.members[1].Rotate(t.Context(), RotateRoot, StepTrusted) },
			func() error { return f.members[0].Abort(t.Context()) },
			func() error { return f.members[1].Rotate(t.Context(), RotateRoot, "") },
		} {
			if err := step(); err != nil {
				t.Fatal(err)
			}
			pass(time.Minute)
		}
		got := slices.DeleteFunc(auditLog(t, f.members[0]), func(act string) bool {
			return !strings.HasPrefix(act, "rotate: ") && !strings.HasPrefix(act, "keys: ")
		})
		slices.Sort(got) // events of one minute have the same time here
		want := []string{
			"keys: key created for an external intermediate", "rotate: CA rotation aborted", "rotate: CA rotation at step issuing",
			"rotate: CA rotation at step trusted", "rotate: CA rotation at step trusted", "rotate: CA rotation begun", "rotate: CA rotation begun",
			"rotate: CA rotation complete: old generation dropped",
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestAuditLog_HasNoSecrets(t *testing.T) {
	said := new(journal)
	c := testConfig(t)
	l := ledgertest.New()
	c.Ledger, c.Logger = l, slog.New(slog.NewTextHandler(said, nil))
	a := open(t, c)
	token, _, err := a.CreateToken(t.Context(), TokenRequest{})
	if err != nil {
		t.Fatal(err)
	}
	j := join(t, token)
	m := admit(t, a, j, 2)
	a.AuditDenial(t.Context(), audit.Denial{Listener: "join", Reason: ReasonNotAdmitted, Token: token.ID()[:16], Err: errors.New("no")})
	issue(t, a, Client, named("alice"))
	auditLog(t, a)

	text := said.String()
	items, err := l.List(t.Context(), auditBucket, nil)
	if err != nil || len(items) != 5 {
		t.Fatalf("%d records, %v", len(items), err)
	}
	for _, item := range items {
		text += string(item.Value)
	}
	key, _ := pem.Decode(m.ClusterKey)
	identity, err := os.ReadFile(a.own.path())
	if err != nil {
		t.Fatal(err)
	}
	encoded := strings.Split(token.Text(), ".")[2]
	secret, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil {
		t.Fatal(err)
	}
	secrets := map[string]string{
		"the token": token.Text(), "its secret": encoded, "its secret in hex": hex.EncodeToString(secret),
		"the token's whole id": token.ID(), "the cluster key": strings.TrimSpace(string(m.ClusterKey)),
		"the cluster key in hex": hex.EncodeToString(key.Bytes), "the cluster key in base64": base64.StdEncoding.EncodeToString(key.Bytes),
		"a private key": "PRIVATE KEY", "the member's key": strings.Split(string(identity), "\n")[1],
	}
	for what, secret := range secrets {
		if secret == "" || strings.Contains(text, secret) {
			t.Errorf("the audit log contains %s", what)
		}
	}
}

func TestAuditLog_StoresOnlyRefusalsThatSayWhoConnected(t *testing.T) {
	a := open(t, testConfig(t))
	a.AuditDenial(t.Context(), audit.Denial{Listener: "client", Reason: "plaintext", Err: errors.New("no TLS")})
	a.AuditDenial(t.Context(), audit.Denial{Listener: "client", Reason: ReasonUnknownAuthority, Err: errors.New("a stranger")})
	if got, want := auditLog(t, a), []string{"issue: certificate created", "refuse: connection refused"}; !slices.Equal(got, want) {
		t.Errorf("stored %q, want %q", got, want)
	}
}
