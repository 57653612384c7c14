// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

// issues returns why a member cannot issue certificates, or nil.
func issues(t *testing.T, a *Authority) error {
	t.Helper()
	_, err := a.Issue(t.Context(), request(t, newKey(t), named("alice")), Client, 0)
	return err
}

func keyFile(c Config) string { return filepath.Join(c.Dir, clusterkey.File) }

func TestCALock_MemberServesButIssuesNothing(t *testing.T) {
	for name, corruption := range map[string]func(path string) error{
		"the cluster key is gone": os.Remove,
		"the cluster key is another's": func(path string) error {
			return os.WriteFile(path, clusterkey.Ring{testClusterKey(t, 9)}.Encode(nil), 0o600)
		},
		"the cluster key is damaged": func(path string) error { return os.WriteFile(path, []byte("no key"), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			c := testConfig(t)
			c.Registerer = prometheus.NewRegistry()
			alice := issue(t, open(t, c), Client, named("alice"))
			good, err := os.ReadFile(keyFile(c))
			if err != nil {
				t.Fatal(err)
			}
			if err := corruption(keyFile(c)); err != nil {
				t.Fatal(err)
			}
			before, _ := os.ReadFile(keyFile(c))
			registry := prometheus.NewRegistry()
			c.Registerer = registry
			a := open(t, c)
			if err := a.Locked(); !errors.Is(err, ErrClusterKey) {
				t.Errorf("locked for %v, want ErrClusterKey", err)
			}
			if server, client := accept(t, a.ClientListenerTLS(), clientConfig(a, &alice)); server != nil || client != nil {
				t.Errorf("alice was refused: %v, %v", server, client)
			}
			if err := issues(t, a); !errors.Is(err, ErrClusterKey) {
				t.Errorf("issued: %v", err)
			}
			if _, _, err := a.CreateToken(t.Context(), TokenRequest{}); !errors.Is(err, ErrClusterKey) {
				t.Errorf("created a token: %v", err)
			}
			if after, _ := os.ReadFile(keyFile(c)); !bytes.Equal(before, after) {
				t.Error("the cluster key was replaced")
			}
			if n := gauge(t, registry, "cleat_pki_locked"); n != 1 {
				t.Errorf("the metric says %v", n)
			}
			if err := a.Unlock(t.Context(), clusterkey.Ring{testClusterKey(t, 3)}.Encode(nil)); !errors.Is(err, ErrClusterKey) {
				t.Errorf("unlocked with a wrong key: %v", err)
			}
			if after, _ := os.ReadFile(keyFile(c)); !bytes.Equal(before, after) {
				t.Error("a wrong key was kept")
			}
			if err := a.Unlock(t.Context(), good); err != nil {
				t.Fatal(err)
			}
			if err := issues(t, a); err != nil {
				t.Error(err)
			}
			if n := gauge(t, registry, "cleat_pki_locked"); n != 0 {
				t.Errorf("the metric says %v", n)
			}
			c.Registerer = nil
			if err := issues(t, open(t, c)); err != nil {
				t.Errorf("after a restart: %v", err)
			}
		})
	}
}

func gauge(t *testing.T, registry *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}

func TestCALock_LastsOverRestartsUntilUnlock(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	if err := a.Lock(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if err := issues(t, a); !errors.Is(err, ErrLocked) {
		t.Errorf("issued: %v", err)
	}
	if ring := a.config.keyStore.Ring(); ring != nil {
		t.Errorf("the member has the keys %v", ring)
	}
	again := open(t, c)
	if err := again.Locked(); !errors.Is(err, ErrLocked) {
		t.Errorf("after a restart: %v", err)
	}
	if err := again.Unlock(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	if err := issues(t, again); err != nil {
		t.Error(err)
	}
	if err := open(t, c).Locked(); err != nil {
		t.Errorf("after another restart: %v", err)
	}
}

func TestCALock_IsNamedWhenItPreventsNewNames(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	if err := a.Lock(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	c.Hosts = []string{"lb.example"}
	for when, a := range map[string]*Authority{"before a restart": a, "after it": open(t, c)} {
		if _, err := a.PrepareReload(c.Hosts, 0); !errors.Is(err, ErrLocked) {
			t.Fatalf("%s: %v", when, err)
		}
	}
}

func TestCALock_KeepsTheLastClusterKey(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	if err := a.Lock(t.Context(), true); !errors.Is(err, ErrLastClusterKey) {
		t.Fatalf("%v, want ErrOnlyKey", err)
	}
	if err := issues(t, a); err != nil {
		t.Errorf("a refused lock took effect: %v", err)
	}
	text, id, err := a.ExportClusterKey(t.Context())
	if err != nil || a.ClusterKeyStatus().Key != id {
		t.Fatal(id, err)
	}
	if err := a.ConfirmExport(t.Context(), "another"); !errors.Is(err, ErrClusterKey) {
		t.Errorf("another key was exported: %v", err)
	}
	if err := a.ConfirmExport(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	if err := a.Lock(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(keyFile(c)); !os.IsNotExist(err) {
		t.Errorf("the file is there: %v", err)
	}
	if err := a.Unlock(t.Context(), nil); !errors.Is(err, ErrClusterKey) {
		t.Errorf("unlocked without a key: %v", err)
	}
	if err := a.Unlock(t.Context(), text); err != nil {
		t.Fatal(err)
	}
	if err := issues(t, open(t, c)); err != nil {
		t.Error(err)
	}
}

func TestCALock_MemberNeedsAValidCertificate(t *testing.T) {
	c := testConfig(t)
	open(t, c)
	if err := os.Remove(keyFile(c)); err != nil {
		t.Fatal(err)
	}
	c.Hosts = []string{"other.example.org"}
	if err := open(t, c).Locked(); err == nil {
		t.Error("the CA is not locked")
	}
	if err := os.Remove(filepath.Join(c.Dir, identityFile)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), c); !errors.Is(err, ErrClusterKey) || !strings.Contains(err.Error(), "join again") {
		t.Errorf("%v, want ErrClusterKey with advice", err)
	}
}

func TestCALock_IsConsistentWithConcurrentOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.Replica = c.Ledger.(*ledgertest.Memory).Replica()
		a := open(t, c)
		run(t, a)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			for n := 0; ctx.Err() == nil; n++ {
				if err := a.Lock(ctx, false); err != nil {
					t.Error(err)
				}
				if err := a.Unlock(ctx, nil); err != nil && ctx.Err() == nil {
					t.Error(err)
				}
			}
		}()
		for range 50 {
			if err := issues(t, a); err != nil && !errors.Is(err, ErrLocked) {
				t.Error(err)
			}
		}
		cancel()
		<-ended
		synctest.Wait()
		if err := issues(t, a); err != nil {
			t.Error(err)
		}
	})
}
