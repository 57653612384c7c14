// SPDX-License-Identifier: Apache-2.0

package token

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
	table := newTable(ledgertest.New())
	token := createToken(t, table, TokenRequest{Uses: uses})
	errs := make([]error, machines)
	var wg sync.WaitGroup
	for i := range machines {
		wg.Go(func() {
			r := redemption(token, fmt.Sprint("key ", i))
			r.Member = uint64(100 + i)
			_, member, err := table.Redeem(t.Context(), r)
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
	list, err := table.List(t.Context(), "")
	if err != nil || list[0].Left != 0 || len(list[0].Joined) != uses {
		t.Errorf("the record says %+v, %v", list, err)
	}
}

func TestTokenRedemption_CountsARepeatedRequestOnce(t *testing.T) {
	l := ledgertest.New()
	table := newTable(l)
	token := createToken(t, table, TokenRequest{})
	l.FailAt, l.FailAfter = l.Calls+2, true // the use is counted, but the machine gets an error
	first := redemption(token, "key")
	if _, _, err := table.Redeem(t.Context(), first); !errors.Is(err, ledgertest.Err) {
		t.Fatalf("%v, want the ledger's error", err)
	}
	second := redemption(token, "key")
	second.Member = 8
	if _, member, err := table.Redeem(t.Context(), second); err != nil || member != first.Member {
		t.Errorf("the second time it is member %d (%v), want %d", member, err, first.Member)
	}
	if _, _, err := table.Redeem(t.Context(), redemption(token, "another key")); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("%v, want ErrTokenUsed", err)
	}
}

func TestTokenRedemption_AssignsAReservedMemberID(t *testing.T) {
	table := newTable(ledgertest.New())
	token := createToken(t, table, TokenRequest{Member: 0x99})
	info, member, err := table.Redeem(t.Context(), redemption(token, "key"))
	if err != nil || member != 0x99 || info.Role != RoleMember || info.Left != 0 {
		t.Errorf("member %x, %+v, %v", member, info, err)
	}
}

func TestTokenRedemption_RefusesWithAReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, other := newTable(ledgertest.New()), newTable(ledgertest.New())
		never := newToken(table.ca.Roots()[0])
		old := createToken(t, table, TokenRequest{TTL: time.Minute})
		used, revoked := createToken(t, table, TokenRequest{}), createToken(t, table, TokenRequest{})
		strange := createToken(t, other, TokenRequest{})
		if _, _, err := table.Redeem(t.Context(), redemption(used, "first")); err != nil {
			t.Fatal(err)
		}
		if _, err := table.Revoke(t.Context(), revoked.ID()[:12]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // in a synctest bubble
		good := createToken(t, table, TokenRequest{})
		late, early := redemption(good, "k"), redemption(good, "k")
		late.Time, early.Time = late.Time.Add(24*time.Hour), early.Time.Add(-5*time.Minute-time.Second)
		timeless := redemption(good, "k")
		timeless.Time = time.Time{}
		for name, test := range map[string]struct {
			redemption Redemption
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
			_, checkErr := table.Check(t.Context(), test.redemption)
			_, _, err := table.Redeem(t.Context(), test.redemption)
			if !errors.Is(err, test.want) || !errors.Is(checkErr, test.want) {
				t.Errorf("%s: %v, at the check %v, want %v", name, err, checkErr, test.want)
			}
		}
		_, _, err := table.Redeem(t.Context(), late)
		if text := fmt.Sprint(err); !strings.Contains(text, profile.FormatTime(late.Time)) || !strings.Contains(text, profile.FormatTime(time.Now())) {
			t.Errorf("%v does not have both times", err)
		}
	})
}

func TestTokenRedemption_CheckCountsNoUse(t *testing.T) {
	table := newTable(ledgertest.New())
	token := createToken(t, table, TokenRequest{})
	for range 3 {
		if info, err := table.Check(t.Context(), redemption(token, "key")); err != nil || info.ID != token.ID() {
			t.Fatal(err)
		}
	}
	if list, err := table.List(t.Context(), ""); err != nil || list[0].Left != 1 {
		t.Errorf("%+v, %v", list, err)
	}
}

func TestTokenRedemption_RefusesATokenFromTheFuture(t *testing.T) {
	l := ledgertest.New()
	table := newTable(l)
	var token Token
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(365 * 24 * time.Hour) // in synctest's time
		token = createToken(t, table, TokenRequest{})
	})
	synctest.Test(t, func(t *testing.T) { // the clock is set back
		if _, err := table.Check(t.Context(), redemption(token, "key")); !errors.Is(err, ErrClock) {
			t.Errorf("got %v, want ErrClock", err)
		}
	})
}
