// SPDX-License-Identifier: Apache-2.0

package limits

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/auth"
)

// These tests run on synctest's clock, so their durations are exact.

func newRates(rates ...auth.Rate) *Rates {
	r := new(Rates)
	r.Set(rates)
	return r
}

// testCaller is a user. The writes of "crowded" have no room to wait.
type testCaller string

func (c testCaller) FairClient() admission.FairClient { return admission.FairClient{User: string(c)} }
func (c testCaller) Delay(string, int) (func(), bool) { return func() {}, c != "crowded" }

func writeAs(ctx context.Context, r *Rates, user string, bytes int, roles ...string) (time.Duration, error) {
	return r.Wait(ctx, testCaller(user), roles, bytes)
}

// flood writes from many goroutines for a time, each write with a timeout, and counts the results.
func flood(r *Rates, period, timeout time.Duration, bytes int, roles ...string) (passed, refused int64) {
	var ok, failed atomic.Int64
	var writers sync.WaitGroup
	end := time.Now().Add(period)
	for range 200 {
		writers.Go(func() {
			for time.Now().Before(end) {
				ctx, cancel := context.WithTimeout(context.Background(), timeout)
				_, err := writeAs(ctx, r, "flood", bytes, roles...)
				cancel()
				if err != nil {
					failed.Add(1)
				} else if time.Now().Before(end) {
					ok.Add(1)
				}
			}
		})
	}
	writers.Wait()
	return ok.Load(), failed.Load()
}

func TestRates_PassTheRateAndOneSecondMore(t *testing.T) {
	for name, c := range map[string]struct {
		rates   []auth.Rate
		bytes   int
		timeout time.Duration
		want    int64
		refuses bool
	}{
		"writes":                       {[]auth.Rate{{Role: "a", Writes: 50}}, 100, time.Hour, 550, false},
		"bytes":                        {[]auth.Rate{{Role: "a", Writes: 50, Bytes: 1000}}, 100, time.Hour, 110, false},
		"writes larger than a second":  {[]auth.Rate{{Role: "a", Bytes: 1000}}, 3000, time.Hour, 4, false},
		"the lower one of two roles":   {[]auth.Rate{{Role: "a", Writes: 50}, {Role: "b", Writes: 20}}, 1, time.Hour, 220, false},
		"refused writes take no token": {[]auth.Rate{{Role: "a", Writes: 50}}, 100, time.Second, 550, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				passed, refused := flood(newRates(c.rates...), 10*time.Second+time.Millisecond, c.timeout, c.bytes, "a", "b")
				if passed != c.want || (refused > 0) != c.refuses {
					t.Errorf("%d passed and %d were refused, want %d to pass", passed, refused, c.want)
				}
			})
		})
	}
}

func TestRates_RefuseShortlyBeforeTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRates(auth.Rate{Role: "a", Bytes: 1})
		if waited, err := writeAs(t.Context(), r, "u", 100, "a"); waited != 0 || err != nil {
			t.Fatalf("the first write: %v, %v", waited, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if waited, err := writeAs(ctx, r, "u", 1, "a"); waited != 4500*time.Millisecond || status.Code(err) != codes.ResourceExhausted {
			t.Errorf("with a deadline: %v, %v", waited, err)
		}
		if waited, err := writeAs(ctx, r, "crowded", 1, "a"); waited != 0 || status.Code(err) != codes.ResourceExhausted {
			t.Errorf("without room to wait: %v, %v", waited, err)
		}
		if waited, err := writeAs(ctx, r, "u", 1, "other"); waited != 0 || err != nil {
			t.Errorf("another role: %v, %v", waited, err)
		}
		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)
		if waited, err := writeAs(ctx, r, "u", 1, "a"); waited != time.Minute || !errors.Is(err, context.Canceled) {
			t.Errorf("without a deadline: %v, %v", waited, err)
		}
	})
}

func TestRates_UsersOfARoleTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRates(auth.Rate{Role: "a", Writes: 10})
		var flooding sync.WaitGroup
		flooding.Go(func() { flood(r, 5*time.Second, time.Hour, 1, "a") })
		synctest.Wait()
		if waited, err := writeAs(t.Context(), r, "quiet", 1, "a"); waited > 300*time.Millisecond || err != nil {
			t.Errorf("behind 200 writes of another user: %v, %v", waited, err)
		}
		flooding.Wait()
	})
}

func TestRates_AChangeReachesWaitingWrites(t *testing.T) {
	for name, change := range map[string]func(*Rates){
		"raised":  func(r *Rates) { r.Set([]auth.Rate{{Role: "a", Bytes: 1 << 40}}) },
		"removed": func(r *Rates) { r.Set(nil) },
		"closed":  func(r *Rates) { r.Close(); r.Set([]auth.Rate{{Role: "a", Bytes: 1}}) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRates(auth.Rate{Role: "a", Bytes: 1})
				time.AfterFunc(time.Second, func() { change(r) })
				for range 3 {
					if waited, err := writeAs(t.Context(), r, "u", 1000, "a"); waited > time.Second+maxSleep || err != nil {
						t.Errorf("%v, %v", waited, err)
					}
				}
			})
		})
	}
}

func TestRates_ReportTheRecentUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRates(auth.Rate{Role: "a", Writes: 100, Bytes: 1e6})
		want := func(writes, bytes int64, reached bool) {
			t.Helper()
			for i, want := range []*admin.LimitUse{
				{Kind: admin.LimitUse_WRITE_RATE, Subject: []byte("a"), Used: writes, Limit: 100, Reached: reached},
				{Kind: admin.LimitUse_BYTE_RATE, Subject: []byte("a"), Used: bytes, Limit: 1e6},
			} {
				if got := r.Use()[i]; !proto.Equal(got, want) {
					t.Errorf("got %v, want %v", got, want)
				}
			}
		}
		want(0, 0, false)
		flood(r, 30*time.Second, time.Hour, 50, "a")
		want(100, 5000, true)
		<-time.After(12 * time.Second)
		want(0, 0, false)
	})
}
