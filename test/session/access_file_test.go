// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAccessFile_NeedsTheRoleRootOnTheNetworkAndThroughAnAgent(t *testing.T) {
	t.Parallel()
	m, agent := startAgent(t) // it acts as alice
	certificate := m.issue(t)
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "access.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	team := file("users: {shop: {roles: [shop]}}\nroles: {shop: {permissions: [{allow: read, prefix: /shop/}]}}")
	agent.refuses(t, "may not administer", "access export", "access apply "+team)

	m.must(t, "access apply "+file("authentication: true\nusers: {root: {roles: [root]}, alice: {roles: [root]}}"))
	if out := agent.must(t, "access apply "+team); !strings.Contains(out, "2 added, 0 changed, 0 deleted\nApplied") {
		t.Errorf("through the agent: %s", out)
	}
	if out, ok := m.ctlTLS(t, certificate, "access apply "+team); !ok || !strings.HasPrefix(out, "No changes\n") {
		t.Errorf("with a certificate: %s", out)
	}

	demotion := "access apply " + file("users: {alice: {}}")
	agent.refuses(t, `leaves your user "alice" without the role root`, demotion)
	const warning = `will be shut out: their user "alice" has no permission`
	if out, ok := m.ctlTLS(t, certificate, demotion+" --yes"); !ok || !strings.Contains(out, warning) {
		t.Errorf("the demotion: %s", out)
	}
	agent.refuses(t, "permission denied", "access export", "access diff "+team)
	if out, ok := m.ctlTLS(t, certificate, "access export"); ok || !strings.Contains(out, "permission denied") {
		t.Errorf("without the role root: %s", out)
	}
}
