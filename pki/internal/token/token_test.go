// SPDX-License-Identifier: Apache-2.0

package token

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

// testCA has a root and is never locked.
type testCA struct{ root *x509.Certificate }

func (c testCA) Roots() []*x509.Certificate { return []*x509.Certificate{c.root} }

func (testCA) Signers() ([]crypto.Signer, error) { return nil, nil }

// newTable returns the table of a new cluster.
func newTable(l ledger.Ledger) *Table {
	ca := testCA{&x509.Certificate{Raw: []byte(rand.Text())}}
	return NewTable(l, ca, audit.New(nil, 1, slog.New(slog.DiscardHandler)))
}

func createToken(t testing.TB, table *Table, i TokenRequest) Token {
	t.Helper()
	token, info, err := table.Create(t.Context(), i)
	if err != nil {
		t.Fatal(err)
	}
	if info.ID != token.ID() || info.Left < 1 {
		t.Fatalf("%s is %+v", token, info)
	}
	return token
}

// redemption returns a valid request.
func redemption(token Token, key string) Redemption {
	return Redemption{Token: token, Key: []byte(key), Time: time.Now(), Member: 7}
}

func TestToken_IsReadAsItWasWritten(t *testing.T) {
	table := newTable(ledgertest.New())
	token := createToken(t, table, TokenRequest{})
	text := token.Text()
	if !strings.HasPrefix(text, "cleat1.") || len(text) != len("cleat1.")+43+1+43 {
		t.Errorf("the token is %d characters long: %s", len(text), token)
	}
	for _, copied := range []string{text, " " + text + "\r\n", "“" + text + "”", text[:40] + "\r\n" + text[40:], "\ufeff" + text, strings.Join(append(strings.Split(text, ""), ""), "\x00")} {
		if again, err := Parse(copied); err != nil || again != token {
			t.Errorf("parsed from %q it differs: %v", copied, err)
		}
	}
	if token.Digest != sha256.Sum256(table.ca.Roots()[0].Raw) {
		t.Error("the digest is not the root's")
	}
	secret := text[strings.LastIndex(text, ".")+1:]
	for _, shown := range []string{token.String(), fmt.Sprintf("%v %+v %#v %s", token, token, token, token), token.ID()} {
		if strings.Contains(shown, secret) || strings.Contains(shown, fmt.Sprint(token.secret)) {
			t.Errorf("the secret is shown: %s", shown)
		}
	}
}

func TestToken_ErrorsSayWhatIsWrong(t *testing.T) {
	good := createToken(t, newTable(ledgertest.New()), TokenRequest{}).Text()
	parts := strings.Split(good, ".")
	for text, want := range map[string]string{
		"":                                  "does not begin",
		"hello":                             "does not begin",
		"cleat2." + good:                    "another version",
		parts[0] + "." + parts[1]:           "2 parts",
		good + ".x":                         "4 parts",
		good[:20] + "–" + good[22:]:         "contains '–', which a word processor",
		good[:len(good)-1]:                  "secret has 42 characters",
		good + "A":                          "secret has 44 characters",
		strings.Replace(good, ".", ".A", 1): "digest has 44 characters",
		parts[0] + "." + parts[1] + "." + "=" + parts[2][1:]: "secret is not base64url",
		parts[0] + "." + parts[1][:42] + "_." + parts[2]:     "digest is not base64url", // bits beyond the last byte
	} {
		_, err := Parse(text)
		if !errors.Is(err, ErrTokenFormat) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
		if err != nil && len(text) > 50 && strings.Contains(err.Error(), parts[2][1:20]) {
			t.Errorf("the secret is in the error: %v", err)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	f.Add("cleat1.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA")
	f.Add("cleat1..")
	f.Fuzz(func(t *testing.T, text string) {
		token, err := Parse(text)
		if err == nil && token.Text() != usertext.Word(string(usertext.Decode([]byte(text)))) {
			t.Errorf("%q is read as %q", text, token.Text())
		}
		if err != nil && !errors.Is(err, ErrTokenFormat) {
			t.Error(err)
		}
	})
}

func TestToken_RequestsThatNobodyCouldUseAreRefused(t *testing.T) {
	table := newTable(ledgertest.New())
	for name, i := range map[string]TokenRequest{
		"another role":                   {Role: "leader"},
		"a TTL below a second":           {TTL: time.Millisecond},
		"a negative TTL":                 {TTL: -time.Hour},
		"a TTL beyond the limit":         {TTL: maxTokenTTL + 1},
		"negative uses":                  {Uses: -1},
		"too many uses":                  {Uses: maxTokenUses + 1},
		"one member ID for two machines": {Uses: 2, Member: 9},
	} {
		if _, _, err := table.Create(t.Context(), i); !errors.Is(err, ErrTokenRequest) {
			t.Errorf("%s: %v, want ErrInvitation", name, err)
		}
	}
}

func TestToken_SecretIsNotInTheLedger(t *testing.T) {
	l := ledgertest.New()
	table := newTable(l)
	token := createToken(t, table, TokenRequest{Role: RoleLearner, TTL: time.Minute, Uses: 3, By: "root"})
	secret := base64url.EncodeToString(token.secret[:])
	for at, value := range l.Values {
		if text := at + string(value); strings.Contains(text, string(token.secret[:])) || strings.Contains(text, secret) {
			t.Errorf("the secret is in %q", at)
		}
	}
	end := l.Ends[Bucket+"\x00"+token.ID()]
	if d := time.Until(end) - time.Minute - tokenGrace; d.Abs() > 10*time.Second {
		t.Errorf("the record is kept until %v, want a day after the token's end", end)
	}
	list, err := table.List(t.Context(), "")
	if err != nil || len(list) != 1 {
		t.Fatalf("%d tokens, %v", len(list), err)
	}
	got := list[0]
	if got.ID != token.ID() || got.Role != RoleLearner || got.Left != 3 || got.By != "root" || got.Expires.Sub(got.Created) != time.Minute {
		t.Errorf("listed as %+v", got)
	}
}

func TestToken_IsRevokedByIDPrefixOrText(t *testing.T) {
	l := ledgertest.New()
	table := newTable(l)
	token, other := createToken(t, table, TokenRequest{}), createToken(t, table, TokenRequest{})
	for name, test := range map[string]struct {
		prefix string
		want   error
	}{
		"nothing":        {"", ErrTokenUnknown},
		"another one":    {strings.Repeat("0", 64), ErrTokenUnknown},
		"a part of text": {token.Text()[:60], ErrTokenUnknown},
	} {
		_, err := table.Revoke(t.Context(), test.prefix)
		if !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
		if len(test.prefix) == 60 && strings.Contains(err.Error(), test.prefix[52:]) {
			t.Errorf("a part of the secret is in %v", err)
		}
	}
	list, err := table.List(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	twin := list[0]
	raw, _ := l.Get(t.Context(), Bucket, []byte(twin.ID))
	if _, err := l.Commit(t.Context(), []ledger.Op{{Bucket: Bucket, Key: []byte(twin.ID[:63] + "x"), Value: raw}}); err != nil {
		t.Fatal(err)
	}
	if _, err := table.Revoke(t.Context(), twin.ID[:20]); !errors.Is(err, ErrTokenAmbiguous) {
		t.Errorf("%v, want ErrTokenAmbiguous", err)
	}
	for _, prefix := range []string{strings.ToUpper(token.ID()), other.Text()} {
		info, err := table.Revoke(t.Context(), prefix)
		if err != nil || info.Revoked.IsZero() {
			t.Fatalf("%+v, %v", info, err)
		}
		again, err := table.Revoke(t.Context(), prefix)
		if err != nil || !again.Revoked.Equal(info.Revoked) {
			t.Errorf("revoked again: %+v, %v", again, err)
		}
	}
	if _, _, err := table.Redeem(t.Context(), redemption(token, "k")); !errors.Is(err, ErrTokenRevoked) {
		t.Errorf("%v, want ErrTokenRevoked", err)
	}
}

func TestToken_NeedsTheLedger(t *testing.T) {
	l := ledgertest.New()
	table := newTable(l)
	token := createToken(t, table, TokenRequest{})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	l.Fail(ledgertest.Err)
	_, _, inviteErr := table.Create(ctx, TokenRequest{})
	_, listErr := table.List(ctx, "")
	_, revokeErr := table.Revoke(ctx, token.ID())
	_, checkErr := table.Check(ctx, redemption(token, "k"))
	_, _, redeemErr := table.Redeem(ctx, redemption(token, "k"))
	for name, err := range map[string]error{"invite": inviteErr, "list": listErr, "revoke": revokeErr, "check": checkErr, "redeem": redeemErr} {
		if !errors.Is(err, ledgertest.Err) {
			t.Errorf("%s: %v, want the ledger's error", name, err)
		}
	}
}

func TestToken_OfANewerVersionIsNotChanged(t *testing.T) {
	l := ledgertest.New()
	table := newTable(l)
	token := newToken(table.ca.Roots()[0])
	if _, err := l.Commit(t.Context(), []ledger.Op{{Bucket: Bucket, Key: []byte(token.ID()), Value: []byte(`{"format":2}`)}}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := table.Redeem(t.Context(), redemption(token, "k")); !errors.Is(err, ledger.ErrFormat) {
		t.Errorf("%v, want ErrFormat", err)
	}
}
