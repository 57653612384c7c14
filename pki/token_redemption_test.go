// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
)

func TestTokenRedemption_CountsConcurrentUsesExactly(t *testing.T) {
	const machines, uses = 24, 5
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Uses: uses})
	errs := make([]error, machines)
	var wg sync.WaitGroup
	for i := range machines {
		wg.Go(func() {
			r := redemption(token, fmt.Sprint("key ", i))
			r.Member = uint64(100 + i)
			_, member, err := a.redeemToken(t.Context(), r)
			if err == nil && member != r.Member {
				err = fmt.Errorf("machine %d became member %d", i, member)
			}
			errs[i] = err
		})
	}
	wg.Wait()
	in := 0
	for _, err := range errs {
		switch {
		case err == nil:
			in++
		case !errors.Is(err, ErrTokenUsed):
			t.Error(err)
		}
	}
	if in != uses {
		t.Errorf("%d machines joined, want %d", in, uses)
	}
	list, err := a.Tokens(t.Context())
	if err != nil || list[0].Left != 0 || len(list[0].Joined) != uses {
		t.Errorf("the record says %+v, %v", list, err)
	}
}

func TestTokenRedemption_CountsARepeatedRequestOnce(t *testing.T) {
	c := testConfig(t)
	l := c.Ledger.(*ledgertest.Memory)
	a := open(t, c)
	token := createToken(t, a, TokenRequest{})
	l.FailAt, l.FailAfter = l.Calls+2, true // the use is counted, but the machine gets an error
	first := redemption(token, "key")
	if _, _, err := a.redeemToken(t.Context(), first); !errors.Is(err, ledgertest.Err) {
		t.Fatalf("%v, want the ledger's error", err)
	}
	second := redemption(token, "key")
	second.Member = 8
	if _, member, err := a.redeemToken(t.Context(), second); err != nil || member != first.Member {
		t.Errorf("the second time it is member %d (%v), want %d", member, err, first.Member)
	}
	if _, _, err := a.redeemToken(t.Context(), redemption(token, "another key")); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("%v, want ErrTokenUsed", err)
	}
}

func TestTokenRedemption_AssignsAReservedMemberID(t *testing.T) {
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Member: 0x99})
	info, member, err := a.redeemToken(t.Context(), redemption(token, "key"))
	if err != nil || member != 0x99 || info.Role != RoleMember || info.Left != 0 {
		t.Errorf("member %x, %+v, %v", member, info, err)
	}
}

func TestTokenRedemption_RefusesWithAReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, other := open(t, testConfig(t)), open(t, testConfig(t))
		never := newToken(a.ca().root)
		old := createToken(t, a, TokenRequest{TTL: time.Minute})
		used, revoked := createToken(t, a, TokenRequest{}), createToken(t, a, TokenRequest{})
		strange := createToken(t, other, TokenRequest{})
		if _, _, err := a.redeemToken(t.Context(), redemption(used, "first")); err != nil {
			t.Fatal(err)
		}
		if _, err := a.RevokeToken(t.Context(), revoked.ID()[:12]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // in a synctest bubble
		good := createToken(t, a, TokenRequest{})
		late, early := redemption(good, "k"), redemption(good, "k")
		late.Time, early.Time = late.Time.Add(24*time.Hour), early.Time.Add(-5*time.Minute-time.Second)
		timeless := redemption(good, "k")
		timeless.Time = time.Time{}
		for name, test := range map[string]struct {
			redemption tokenRedemption
			want       error
		}{
			"unknown":             {redemption(never, "k"), ErrTokenUnknown},
			"expired":             {redemption(old, "k"), ErrTokenExpired},
			"used up":             {redemption(used, "k"), ErrTokenUsed},
			"revoked":             {redemption(revoked, "k"), ErrTokenRevoked},
			"of another cluster":  {redemption(strange, "k"), ErrTokenDigest},
			"a clock a day ahead": {late, ErrClock},
			"a clock far behind":  {early, ErrClock},
			"no clock":            {timeless, ErrClock},
			"good":                {redemption(good, "k"), nil},
		} {
			_, checkErr := a.checkToken(t.Context(), test.redemption)
			_, _, err := a.redeemToken(t.Context(), test.redemption)
			if !errors.Is(err, test.want) || !errors.Is(checkErr, test.want) {
				t.Errorf("%s: %v, at the check %v, want %v", name, err, checkErr, test.want)
			}
		}
		_, _, err := a.redeemToken(t.Context(), late)
		if text := fmt.Sprint(err); !strings.Contains(text, profile.FormatTime(late.Time)) || !strings.Contains(text, profile.FormatTime(time.Now())) {
			t.Errorf("%v does not have both times", err)
		}
	})
}

func TestTokenRedemption_CheckCountsNoUse(t *testing.T) {
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{})
	for range 3 {
		if info, err := a.checkToken(t.Context(), redemption(token, "key")); err != nil || info.ID != token.ID() {
			t.Fatal(err)
		}
	}
	if list, err := a.Tokens(t.Context()); err != nil || list[0].Left != 1 {
		t.Errorf("%+v, %v", list, err)
	}
}
