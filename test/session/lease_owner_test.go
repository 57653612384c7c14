// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/internal/state"
)

func TestLeases_AreRevokedByOwnerAfterARestart(t *testing.T) {
	t.Parallel()
	m, app := startWithCA(t), remoteMachine{t.TempDir()}
	m.awaitOutput(t, "status --json", `"current":`+fmt.Sprint(state.Format))
	app.must(t, m.createToken(t, "--client app"))
	grant := func(output string) string { return strings.Fields(output)[1] }
	leaked, kept := grant(app.must(t, "lease grant 600")), grant(m.must(t, "lease grant 600"))
	app.must(t, "lease grant 600")
	app.must(t, "put leaked v --lease "+leaked)
	m.must(t, "put kept v --lease "+kept)
	if _, stderr, ok := app.ctl(t, "lease revoke --owner root --yes"); ok || !strings.Contains(stderr, "administ") {
		t.Errorf("as a user: %s", stderr)
	}
	m.Restart(t)

	m.awaitShown(t, "lease list --long", leaked+` 10m0s \S+ app - 1 leaked`)
	for line, want := range map[string]string{
		"lease revoke --owner app":               "use --yes",
		"lease revoke --owner= --yes":            "--owner is empty",
		"lease revoke --owner app --yes " + kept: "not both",
	} {
		if _, stderr, ok := m.ctl(t, line); ok || !strings.Contains(stderr, want) {
			t.Errorf("%s: %q, want %q", line, stderr, want)
		}
	}
	for _, step := range []struct{ line, want string }{
		{"lease revoke --owner app --yes", `revoked 2 leases of user "app" with 1 key`},
		{"lease revoke --owner app", ""},
		{"lease revoke --owner app --json", `{"owner":"app","leases":0,"keys":0}`},
		{"lease list", "found 1 leases\n" + kept},
		{"get a z --keys-only", "kept"},
	} {
		if got := strings.TrimSpace(m.must(t, step.line)); got != step.want {
			t.Errorf("%s: %q, want %q", step.line, got, step.want)
		}
	}
}

// BenchmarkRevokeOwned revokes leases with one key each, and reports the slowest put meanwhile.
func BenchmarkRevokeOwned(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			m := startCleatd(b)
			c := m.Client(b)
			var slowest time.Duration
			for b.Loop() {
				b.StopTimer()
				leakLeases(b, c, n)
				b.StartTimer()
				revoked := make(chan error, 1)
				go func() { revoked <- m.Command(b, "lease", "revoke", "--owner=root", "--yes").Run() }()
				for len(revoked) == 0 {
					began := time.Now()
					if _, err := c.Put(b.Context(), "other", ""); err != nil {
						b.Error(err)
					}
					slowest = max(slowest, time.Since(began))
				}
				left, err := c.Get(b.Context(), "leak/", clientv3.WithPrefix(), clientv3.WithCountOnly())
				if err = errors.Join(err, <-revoked); err != nil || left.Count != 0 {
					b.Fatalf("keys left: %v, %v", left, err)
				}
			}
			b.ReportMetric(slowest.Seconds()*1000, "slowest-put-ms")
		})
	}
}

func leakLeases(b *testing.B, c *clientv3.Client, n int) {
	var leaking errgroup.Group
	leaking.SetLimit(256)
	for i := range n {
		leaking.Go(func() error {
			l, err := c.Grant(b.Context(), 3600)
			if err == nil {
				_, err = c.Put(b.Context(), fmt.Sprint("leak/", i), "v", clientv3.WithLease(l.ID))
			}
			return err
		})
	}
	if err := leaking.Wait(); err != nil {
		b.Fatal(err)
	}
}
