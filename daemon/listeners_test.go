// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// The new listener opens before the old one closes, even if their addresses
// overlap, and the member list has the new address. cmd/cleatd tests that
// connections stay open.
func TestListeners_MoveToAnOverlappingAddress(t *testing.T) {
	o := advertisedOptions(t, "one")
	r := beginReloading(t, o)
	_, port, err := net.SplitHostPort(r.d.process.Listeners.Named(listen.Client)[0].Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	for _, to := range []string{"0.0.0.0:" + port, "127.0.0.1:" + port, "127.0.0.1:0"} {
		old := r.d.process.Listeners.Named(listen.Client)[0].Addr().String()
		if o := r.reloadWith(func(c *settings.Config) { c.ListenClient = to }); o.Err != nil || len(o.Changed) != 1 {
			t.Fatalf("to %s: %+v", to, o)
		}
		now := r.d.process.Listeners.Named(listen.Client)[0].Addr().String()
		c, err := net.Dial("tcp", now)
		if err != nil {
			t.Fatalf("after %s there is no listener at %s: %v", old, now, err)
		}
		_ = c.Close()
		urls := []string{"https://" + net.JoinHostPort("127.0.0.1", portOf(t, now))}
		if err := r.until(func() error {
			if got := r.list()["one"].urls; !slices.Equal(got, urls) {
				return fmt.Errorf("the members know %v, want %v", got, urls)
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
	}
	if _, err := net.Dial("tcp", net.JoinHostPort("127.0.0.1", port)); err == nil {
		t.Error("the old listener is still open")
	}
	if err := r.put("k", 1); err != nil {
		t.Error(err)
	}
}

func TestMetricsListener_OpenedMovedAndClosedByReload(t *testing.T) {
	r := beginReloading(t, testOptions(t, shortDir(t)))
	if r.d.process.Listeners.Named(listen.Metrics) != nil {
		t.Fatal("there is a metrics listener by default")
	}
	health := func(address string) error {
		web := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		response, err := web.Get("http://" + address + "/health")
		if err != nil {
			return err
		}
		_ = response.Body.Close() // its content does not matter
		return want(response.StatusCode, http.StatusOK)
	}
	const warning = "listen-metrics is not on loopback"
	for _, c := range []struct {
		listen   string
		warnings int
	}{{"127.0.0.1:0", 0}, {"localhost:0", 0}, {"0.0.0.0:0", 1}} {
		if o := r.reloadWith(func(s *settings.Config) { s.ListenMetrics = c.listen }); o.Err != nil || len(o.Changed) != 1 || o.Pending != nil {
			t.Fatalf("%+v", o)
		}
		at := net.JoinHostPort("127.0.0.1", portOf(t, r.d.process.Listeners.Named(listen.Metrics)[0].Addr().String()))
		if err := r.until(func() error {
			return errors.Join(health(at), want(strings.Count(r.said.String(), warning), c.warnings))
		}); err != nil {
			t.Errorf("at %s: %v", c.listen, err)
		}
	}
	last := net.JoinHostPort("127.0.0.1", portOf(t, r.d.process.Listeners.Named(listen.Metrics)[0].Addr().String()))
	if o := r.reloadWith(func(s *settings.Config) { s.ListenMetrics = "" }); o.Err != nil || r.d.process.Listeners.Named(listen.Metrics) != nil {
		t.Errorf("%+v", o)
	}
	if health(last) == nil {
		t.Errorf("%s still answers", last)
	}
	if err := r.put("k", 1); err != nil {
		t.Error(err)
	}
}

func portOf(t *testing.T, address string) string {
	t.Helper()
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	return port
}
