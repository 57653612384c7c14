// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"strings"
	"testing"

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
