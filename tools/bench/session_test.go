// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestSession_MeasuresAllMembersOfACluster(t *testing.T) {
	b := fakeBench(t, "")
	all, err := startCluster(t.Context(), b.contenders[0], b.root, 3)
	if err != nil {
		t.Fatal(err)
	}
	defer all.close()
	s, err := newSession(t.Context(), b.settings, all, 4)
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	for i, want := range []*member{all[0], all[1], all[2], all[0]} {
		if got := s.clients[i].Endpoints(); len(got) != 1 || got[0] != want.address {
			t.Errorf("client %d is connected to %v, want %s", i, got, want.address)
		}
	}
	m, err := puts(1)(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	one, err := residentMemory(all[0].pid())
	if err != nil || m.memory.fileBacked < 2*one.fileBacked {
		t.Errorf("%+v resident in three processes, %+v in one, %v", m.memory, one, err)
	}
}

func TestFixedRate_NoPutWaitsForAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done := make(chan struct{})
		time.AfterFunc(time.Second-putInterval/2, func() { close(done) })
		m, err := atFixedRate(t.Context(), done, func(ctx context.Context, _ int) error {
			return waitUntil(ctx, time.Now().Add(80*time.Millisecond))
		})
		if err != nil || len(m.latencies) != 1000 || m.maxLatency() != 80 {
			t.Errorf("%d puts, the longest of %v ms, %v", len(m.latencies), m.maxLatency(), err)
		}
	})
}

func TestFixedRate_StopsAtAnError(t *testing.T) {
	refused := errors.New("refused")
	if _, err := atFixedRate(t.Context(), nil, func(context.Context, int) error { return refused }); !errors.Is(err, refused) {
		t.Error(err)
	}
}

func TestRecorder_CountsOperationsThatEndInTheWindow(t *testing.T) {
	at := func(ms int) time.Time { return time.UnixMilli(int64(ms)) }
	r := recorder{from: at(100), to: at(200)}
	r.add(at(90), at(99))
	r.add(at(90), at(110))
	r.add(at(150), at(151))
	r.add(at(150), at(201))
	if len(r.latencies) != 2 || r.latencies[0] != 20*time.Millisecond {
		t.Errorf("latencies %v, want 20ms and 1ms", r.latencies)
	}
}
