// SPDX-License-Identifier: Apache-2.0

package accessfile

import (
	"fmt"
	"testing"
)

func TestPlan_RefusesWithTheLine(t *testing.T) {
	const root = "users:\n  root: {roles: [root]}\n"
	quotas := "quotas:"
	for i := range 1000 {
		quotas += fmt.Sprintf("\n  /%d/: 1GB", i)
	}
	for _, tc := range []struct {
		cluster, file string
		prune         bool
		want          string
	}{
		{team, "users:\n  a:\n    roles:\n    - shop\n    - shpo", false,
			`f:5: the role "shpo" of user "a" is neither`},
		{team, root + "  a: {roles: [shop]}", true, `f:3: the role "shop" of user "a" is not in the file`},
		{team, "{}", true, "f:1: the file has no user, role or quota"},
		{team, "authentication: false\nusers: {}", true, "f:1: the file has no user, role or quota"},
		{team, "users:\n  a: {}", true, "f:1: --prune would delete the user root"},
		{root, "users:\n  a: {}", true, "f:1: --prune would delete the user root"},
		{team, "users:\n  root: {}", false, "f:2: the user root needs the role root"},
		{"authentication: false", "users: {}\nauthentication: true", false, "f:2: authentication needs the user root"},
		{team, quotas, false, "f:1: the cluster would have 1 rates and 1001 quotas"},
	} {
		p, err := mustRead(t, tc.file).Plan(mustRead(t, tc.cluster), tc.prune)
		if err == nil {
			err = p.Check()
		}
		wantMistake(t, tc.file, err, tc.want)
	}
}

func TestPlan_PruneKeepsAuthenticationAndTheRoleRoot(t *testing.T) {
	const root = "users:\n  root:\n    roles: [root]\n"
	cluster := mustRead(t, "authentication: true\n"+root+"roles:\n  root: {rate: {writes: 1}}\n  other: {}")
	p, err := mustRead(t, root).Plan(cluster, true)
	if err != nil {
		t.Fatal(err)
	}
	if got := string(p.After.YAML()); got != "authentication: true\n"+root+"roles:\n  root: {}\n" {
		t.Errorf("got\n%s", got)
	}
}
