// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestLoadResult_SummarizesAllClients(t *testing.T) {
	got := summarize(2*time.Second, [][]time.Duration{{time.Second, 3 * time.Second}, nil, {2 * time.Second}}, []map[string]int{{"a": 1}, nil, {"a": 2, "b": 1}})
	if got.rate != 1.5 || got.slowest != 3 || math.Abs(got.stddev-math.Sqrt(2.0/3)) > 1e-9 || got.failures["a"] != 3 || got.failures["b"] != 1 {
		t.Errorf("got %+v", got)
	}
	if none := summarize(time.Second, nil, nil); none.rate != 0 || none.stddev != 0 || len(none.failures) != 0 {
		t.Errorf("without requests: %+v", none)
	}
}

// A fast receiver gets the requested rate. After a pause it also gets what it
// missed in a tenth of a second.
func TestSendAtRate_KeepsTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		puts := make(chan clientv3.Op)
		go sendAtRate(ctx, 100, puts, func() clientv3.Op { return clientv3.OpPut("k", "v") })
		start, n := time.Now(), 0
		for range puts {
			n++
			if n == 100 {
				time.Sleep(time.Second) // in synctest's time
			}
		}
		if took := time.Since(start); took != 3*time.Second || n < 200 || n > 215 {
			t.Errorf("%d puts in %s", n, took)
		}
		if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			t.Error(ctx.Err())
		}
	})
}

func TestRandomPut_HasEtcdctlsSizes(t *testing.T) {
	one, other := randomPut("/p/", 256, 1024), randomPut("/p/", 256, 1024)
	if len(one.KeyBytes()) != 259 || len(one.ValueBytes()) != 1024 || string(one.KeyBytes()) == string(other.KeyBytes()) {
		t.Errorf("%d and %d bytes, %q %q", len(one.KeyBytes()), len(one.ValueBytes()), one.KeyBytes(), other.KeyBytes())
	}
}
