// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOverview_ShowsLimitsAndAPutNamesItsQuota(t *testing.T) {
	m := startMember(t, "one")
	m.put("/shop/k", strings.Repeat("v", 993))
	b := m.open("--write")
	b.sees("main", "Members reachable")
	b.lacks("main", "Limits")

	path := filepath.Join(m.dir, "access.yaml")
	must(t, os.WriteFile(path, []byte("roles: {shop: {rate: {writes: 500}}}\nquotas: {/shop/: 1000}\n"), 0o600))
	m.run("access apply --yes " + path)
	b.sees("tr", "/shop/", "quota", "reached", "1.0 kB", "100%")
	b.sees("tr", "shop", "write rate", "one", "500 writes/s")
	b.sees(".problems", "prefix /shop/ has reached its quota")

	b.visit("keys?key=/shop/k")
	b.click("Edit")
	b.enter(".editor", "more")
	b.click("Save")
	b.sees("body", "database space exceeded: prefix /shop/ has reached its quota of 1.0 kB")
	b.lacks("body", "--compact")
}
