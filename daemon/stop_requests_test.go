// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
)

// Pebble panics at a read after Close, so each server must wait for its handlers, even after
// it has closed their connections.
func TestClose_KeepsTheStoreOpenForASlowRequest(t *testing.T) {
	scrape := func(address net.Addr) func(context.Context) {
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, address.Network(), address.String())
		}
		return func(ctx context.Context) {
			r, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/metrics", nil)
			if response, err := (&http.Transport{DialContext: dial}).RoundTrip(r); err == nil {
				_ = response.Body.Close()
			}
		}
	}
	for name, prepare := range map[string]func(*testMember) (request func(context.Context)){
		"gRPC": func(m *testMember) func(context.Context) { return slowStatus(m.adminClient()) },
		"HTTP": func(m *testMember) func(context.Context) { return scrape(m.d.process.Listeners.Sockets()[0].Addr()) },
		"metrics listener": func(m *testMember) func(context.Context) {
			return scrape(m.d.process.Listeners.Named(listen.Metrics)[0].Addr())
		},
		"peer": statusThroughPeer,
	} {
		t.Run(name, func(t *testing.T) {
			o := advertisedOptions(t, "stopping")
			o.Config.ListenMetrics = "127.0.0.1:0"
			o.stopTimeout, o.closeTimeout = 50*time.Millisecond, testTimeout
			m := startMember(t, o)
			if stopErr, useErr := m.stopDuring(prepare(m), time.Second); useErr != nil { // on a busy machine the stop may give up
				t.Errorf("the handler got %v, and the stop returned %v", useErr, stopErr)
			}
		})
	}
}

// A panic in the handler would end the program that embeds the member.
func TestClose_LeavesTheMemberUsableForARequestThatOutlastsIt(t *testing.T) {
	o := advertisedOptions(t, "stopping")
	o.stopTimeout, o.closeTimeout = 50*time.Millisecond, testTimeout
	m := startMember(t, o)
	stopErr, useErr := m.stopDuring(statusThroughPeer(m), testTimeout)
	if stopErr == nil || useErr != nil {
		t.Errorf("the stop returned %v, and the handler got %v; want an error only from the stop", stopErr, useErr)
	}
}

func slowStatus(c admin.AdminClient) func(context.Context) {
	return func(ctx context.Context) {
		_, _ = c.Status(ctx, &admin.StatusRequest{Members: true, Metrics: []string{"slow"}})
	}
}

func statusThroughPeer(m *testMember) func(context.Context) {
	other := startMember(m.t, advertisedOptions(m.t, "other"))
	other.join(m.invite(&admin.InviteRequest{Uses: 1}))
	other.awaitVoter()
	return slowStatus(other.adminClient())
}

// stopDuring stops the member while a request reads the metric "slow". Its handler waits for
// the end of the stop, but at most for stall, and then uses the member.
func (m *testMember) stopDuring(request func(context.Context), stall time.Duration) (stopErr, useErr error) {
	m.t.Helper()
	ctx, running := testContext(m.t), m.member()
	began, stopped, used := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	promauto.With(running.Registry).NewGaugeFunc(prometheus.GaugeOpts{Name: "slow"}, sync.OnceValue(func() float64 {
		close(began)
		select {
		case <-stopped:
		case <-time.After(stall):
		}
		err := errors.New("the member has closed its store")
		if running.storage.store != nil {
			_, err = running.storage.store.LiveFiles()
		}
		used <- err
		return 0
	}))
	for arrived := false; !arrived; {
		go request(ctx)
		select {
		case <-began:
			arrived = true
		case <-time.After(5 * time.Second): // a member asks its peers once, with a short timeout
		case <-ctx.Done():
			m.t.Fatal("the request did not arrive")
		}
	}
	stopErr = m.shutdown()
	close(stopped)
	return stopErr, <-used
}
