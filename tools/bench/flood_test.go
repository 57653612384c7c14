// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// slowPuts is a server whose puts fail after a second, and whose gets take a millisecond.
type slowPuts struct{ clientv3.KV }

func (slowPuts) Do(ctx context.Context, op clientv3.Op) (clientv3.OpResponse, error) {
	if op.IsGet() {
		return clientv3.OpResponse{}, waitUntil(ctx, time.Now().Add(time.Millisecond))
	}
	return clientv3.OpResponse{}, errors.Join(errors.New("timed out"), waitUntil(ctx, time.Now().Add(time.Second)))
}

func TestQuietUser_KeepsItsRateAndCountsFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := quietUser{Warmup: time.Second, Window: 2 * time.Second}.measure(t.Context(), slowPuts{})
		if got.Put.Throughput != 50 || got.Get.Throughput != 50 || got.Put.P99 != 1000 || got.Get.P99 != 1 || got.Failed != 150 {
			t.Errorf("%+v", got)
		}
	})
}
