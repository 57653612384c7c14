// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/listen"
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
	status := func(c admin.AdminClient) func(context.Context) {
		return func(ctx context.Context) {
			_, _ = c.Status(ctx, &admin.StatusRequest{Members: true, Metrics: []string{"slow"}})
		}
	}
	for name, prepare := range map[string]func(*testMember) (request func(context.Context)){
		"gRPC": func(m *testMember) func(context.Context) { return status(m.adminClient()) },
		"HTTP": func(m *testMember) func(context.Context) { return scrape(m.d.listeners.Sockets()[0].Addr()) },
		"metrics listener": func(m *testMember) func(context.Context) {
			return scrape(m.d.listeners.Named(listen.Metrics)[0].Addr())
		},
		"peer": func(m *testMember) func(context.Context) {
			other := startMember(m.t, advertisedOptions(m.t, "other"))
			other.join(m.invite(&admin.InviteRequest{Uses: 1}))
			other.awaitVoter()
			return status(other.adminClient())
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := advertisedOptions(t, "stopping")
			o.Config.ListenMetrics = "127.0.0.1:0"
			o.stopTimeout, o.closeTimeout = 50*time.Millisecond, testTimeout
			m := startMember(t, o)
			request, store := prepare(m), m.member().store

			began, stopped, storeErr := make(chan struct{}), make(chan struct{}), make(chan error, 1)
			promauto.With(m.member().registry).NewGaugeFunc(prometheus.GaugeOpts{Name: "slow"}, sync.OnceValue(func() float64 {
				close(began)
				select {
				case <-stopped:
				case <-time.After(time.Second): // the stop waits, as it should
				}
				_, err := store.LiveFiles()
				storeErr <- err
				return 0
			}))
			go request(testContext(t))
			select {
			case <-began:
			case <-time.After(testTimeout):
				t.Fatal("the request did not arrive")
			}
			err := m.shutdown()
			close(stopped)
			must(t, err, <-storeErr)
		})
	}
}
