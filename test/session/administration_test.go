// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestAdministration_NeedsTheRoleRootWithoutAuthentication(t *testing.T) {
	t.Parallel()
	m, app, ops := startWithCA(t), remoteMachine{t.TempDir()}, remoteMachine{t.TempDir()}
	app.must(t, m.createToken(t, "--client app"))
	ops.must(t, m.createToken(t, "--client ops --role root"))
	app.must(t, "put k v")
	app.must(t, "compaction 2")
	save := "snapshot save " + t.TempDir() + "/s.db"
	for _, line := range []string{save, "role add r", "user grant-role ops r", "locks"} {
		if _, stderr, ok := app.ctl(t, line); ok || !strings.Contains(stderr, `"app" may not administer`) {
			t.Errorf("%s as app: %s", line, stderr)
		}
		ops.must(t, line)
	}
	m.must(t, "user revoke-role ops root")
	if _, stderr, ok := ops.ctl(t, "role add s"); ok {
		t.Errorf("ops administers without its role: %s", stderr)
	}
}

// startWithAdministrator starts a member whose user ops has the role root, and may read the key own.
func startWithAdministrator(t *testing.T, flags ...string) member {
	m := startWithCA(t, flags...)
	for _, line := range []string{
		"user add root --no-password", "user add ops:secret", "user grant-role ops root",
		"role add own", "role grant-permission own read own", "user grant-role ops own",
	} {
		m.must(t, line)
	}
	m.awaitOutput(t, "status --json", `"current":`+fmt.Sprint(state.Format))
	return m
}

func TestOutside_WildcardWithholdsAdministrationWithoutAuthentication(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	m := startWithAdministrator(t, p.settings()...)
	certificate := p.Client(t, "ops")
	mustDo(t, connectTLS(t, p.tls(certificate), m), clientv3.OpPut("k", "v"))
	if out, ok := m.ctlTLS(t, p.flags(t, certificate), "role add r"); ok || !strings.Contains(out, "trusted-ca-users") {
		t.Errorf("role add: %s", out)
	}
	m.awaitOutput(t, "status", `their role root: "ops"`)
	m.awaitOutput(t, "doctor "+p.file(t, certificate), "without that user's role root")
	if _, stderr, _ := m.TryCtl(t, "auth", "enable"); !strings.Contains(stderr, `"ops" gets its role root only if`) {
		t.Errorf("auth enable: %s", stderr)
	}
}

func TestOutside_WildcardWithholdsTheRoleRoot(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	m := startWithAdministrator(t, p.settings()...)
	if out := m.must(t, "status"); strings.Contains(out, "wildcard") {
		t.Errorf("without a client, the status is\n%s", out)
	}
	certificate := p.Client(t, "ops")
	ops := connectTLS(t, p.tls(certificate), m)
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	watch := ops.Watch(ctx, "k", clientv3.WithCreatedNotify())
	<-watch
	lease, err := m.Client(t).Grant(ctx, 600)
	must(t, err)
	m.must(t, "auth enable")
	m.must(t, "role grant-permission root readwrite k") // which is a right of that role too
	mustDo(t, m.Client(t), clientv3.OpPut("k", "v", clientv3.WithLease(lease.ID)))

	if r := <-watch; len(r.Events) > 0 || ctx.Err() != nil {
		t.Errorf("the watch gets %+v", r)
	}
	mustDo(t, ops, clientv3.OpGet("own"))
	_, getErr := ops.Get(ctx, "k")
	_, putErr := ops.Put(ctx, "k", "w")
	_, revokeErr := ops.Revoke(ctx, lease.ID)
	for name, err := range map[string]error{"get": getErr, "put": putErr, "lease revoke": revokeErr} {
		if !errors.Is(err, rpctypes.ErrPermissionDenied) {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, line := range []string{"get k", "auth disable", "compaction 2", "user list"} {
		if out, ok := m.ctlTLS(t, p.flags(t, certificate), line); ok || !strings.Contains(out, "trusted-ca-users") {
			t.Errorf("%s: %s", line, out)
		}
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: p.tls(certificate)}}
	defer web.CloseIdleConnections()
	response, err := web.Post("https://"+m.client+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"aw=="}`))
	must(t, err)
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusForbidden {
		t.Errorf("the gateway responds with %s: %s", response.Status, body)
	}
	if out, ok := m.ctlTLS(t, p.flags(t, certificate), "user list --user ops:secret"); !ok {
		t.Errorf("with the password: %s", out)
	}
}

func TestOutside_ListedUserHasTheRoleRootUntilAReload(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	settings := testca.Write(t, p.dir+"/cleatd.toml", []byte(`trusted-ca-users = ["*", "ops"]`))
	m := startWithAdministrator(t, p.settings("--config="+settings)...)
	certificate := p.Client(t, "ops")
	for _, line := range []string{"auth enable", "put k v", "user list"} {
		if out, ok := m.ctlTLS(t, p.flags(t, certificate), line); !ok {
			t.Errorf("%s: %s", line, out)
		}
	}
	held := mustHold(t, m.client, p.tls(certificate))
	testca.Write(t, settings, nil)
	m.Signal(t, syscall.SIGHUP)
	awaitClosed(t, held)
	if out, ok := m.ctlTLS(t, p.flags(t, certificate), "user list"); ok {
		t.Errorf("after the reload: %s", out)
	}
}

func TestFollow_NamesTheAdministratorsBehindAWildcard(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	first := startWithAdministrator(t)
	from, flags := "https://"+first.client, first.IssueCertificate(t, "root").Flags()
	second := startCleatd(t, p.settings()...)
	follower := second.startFollow(t, from, flags...)
	follower.Await(t, "Following", 1)
	follower.Stop()
	for _, want := range []string{"Authentication is off", `Warning: clients would lose rights: .* role root: "ops"`} {
		out := second.must(t, "follow --take-over --dry-run --from="+from+" "+strings.Join(flags, " "))
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("want %s in\n%s", want, out)
		}
		first.must(t, "auth enable")
	}
}
