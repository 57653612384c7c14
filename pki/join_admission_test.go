// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

func TestJoinAdmission_RefusesBadRequestsWithoutCountingAUse(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	token := createToken(t, a, TokenRequest{})
	good := ask(t, join(t, token))
	for name, test := range map[string]struct {
		change func(*JoinRequest)
		want   error
	}{
		"no request":       {func(r *JoinRequest) { r.CSR = nil }, ErrCertificateRequest},
		"a huge request":   {func(r *JoinRequest) { r.CSR = make([]byte, profile.MaxRequestBytes+1) }, ErrCertificateRequest},
		"a forged request": {func(r *JoinRequest) { r.CSR = bytes.Clone(r.CSR); r.CSR[len(r.CSR)-1] ^= 1 }, ErrCertificateRequest},
		"no name":          {func(r *JoinRequest) { r.Name = "" }, ErrName},
		"a bad host":       {func(r *JoinRequest) { r.Hosts = []string{"a b"} }, ErrName},
		"a wrong clock":    {func(r *JoinRequest) { r.Time = r.Time.Add(-24 * time.Hour) }, ErrClock},
		"no token":         {func(r *JoinRequest) { r.Token = Token{} }, ErrTokenDigest},
		"another secret":   {func(r *JoinRequest) { r.Token = Token{Digest: r.Token.Digest} }, ErrTokenUnknown},
	} {
		r := good
		test.change(&r)
		_, checkErr := a.CheckJoin(t.Context(), r)
		_, err := a.Admit(t.Context(), r, 2)
		if !errors.Is(err, test.want) || !errors.Is(checkErr, test.want) {
			t.Errorf("%s: %v, at the check %v, want %v", name, err, checkErr, test.want)
		}
	}
	if n := c.Ledger.(*ledgertest.Memory).Count(t, stepdb.CertificatesBucket); n != 1 {
		t.Errorf("%d certificates are recorded, want the member's own", n)
	}
	if _, err := a.Admit(t.Context(), good, 2); err != nil {
		t.Errorf("the refused requests used up the token: %v", err)
	}
}

func TestJoinAdmission_RefusesARemovedMemberWithItsOldToken(t *testing.T) {
	c := testConfig(t)
	removed := false
	c.Removed = func(uint64) bool { return removed }
	a := open(t, c)
	j := join(t, createToken(t, a, TokenRequest{Uses: 2}))
	admit(t, a, j, 2)
	removed = true
	if _, err := a.Admit(t.Context(), ask(t, j), 3); !errors.Is(err, ErrTokenUsed) || !strings.Contains(err.Error(), "removed") {
		t.Errorf("%v, want ErrTokenUsed", err)
	}
}
