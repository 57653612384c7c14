// SPDX-License-Identifier: Apache-2.0

package main

import (
	"hash/crc32"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestPodSet_AcceptsOnlyCompleteEvents(t *testing.T) {
	pair := func(i int, value string) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{Key: []byte(podKey(i)), Value: []byte(value)}
	}
	first := &clientv3.Event{Kv: pair(0, "new"), PrevKv: pair(0, "old")}
	for name, events := range map[string][]*clientv3.Event{
		"complete":      {first, {Kv: pair(1, "new"), PrevKv: pair(1, "old")}},
		"missing":       {first},
		"duplicate":     {first, first},
		"no prev_kv":    {first, {Kv: pair(1, "new")}},
		"wrong prev_kv": {first, {Kv: pair(1, "new"), PrevKv: pair(1, "new")}},
		"wrong value":   {first, {Kv: pair(1, "old"), PrevKv: pair(1, "old")}},
		"unknown key":   {first, {Kv: pair(2, "new"), PrevKv: pair(2, "old")}},
	} {
		p := newPodSet(nil, 2)
		for _, pod := range p.byKey {
			pod.watched = crc32.ChecksumIEEE([]byte("old"))
			pod.written.Store(crc32.ChecksumIEEE([]byte("new")))
		}
		watch := make(chan clientv3.WatchResponse, 1)
		watch <- clientv3.WatchResponse{Events: events}
		close(watch)
		if err := p.receive(watch); (err == nil) != (name == "complete") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
