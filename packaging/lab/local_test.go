// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"testing"
)

// dynamicUnit reads a key at each start. The lines that give it access are those of the manual.
const dynamicUnit = `[Service]
Type=oneshot
RemainAfterExit=yes
ExecStartPre=sh -c '! cleatctl get /secret && ! cleatctl token list'
ExecStart=etcdctl --endpoints unix:///run/cleat/cleat.sock --command-timeout 50s get /app/port --print-value-only
StandardOutput=truncate:/run/shop.out
StandardError=journal

[Install]
WantedBy=multi-user.target
`

func TestDynamicUser_ReadsItsKeysOnAMemberAndOnAnAgent(t *testing.T) {
	n := newNetwork(t)
	one, web := newMachineOn(t, trixie, "one", n.addPort()), newMachineOn(t, trixie, "web", n.addPort())
	formAgent(one, web)
	one.sh(`cleatctl user add root --no-password; cleatctl role add app
		cleatctl role grant-permission app readwrite /app/ --prefix
		cleatctl user add app --no-password; cleatctl user grant-role app app; cleatctl auth enable
		cleatctl put /app/port 8080; cleatctl put /secret x`)
	login := one.run("cleatctl", "token", "create", "--client", "app")
	wantMode := func(want string) {
		t.Helper()
		if mode := one.run("stat", "-c", "%a", "/run/cleat/cleat.sock"); mode != want {
			t.Errorf("the member's socket has mode %s, want %s", mode, want)
		}
	}
	wantMode("660")
	eventually(t, "the agent has logged in", func() error {
		if s := web.exec("cleatctl", "agent", "list"); s.code != 0 {
			return fmt.Errorf("%v", s)
		}
		return nil
	})
	admit := map[*machine]string{one: "cleatctl agent add --for @shop-keys app", web: login + " --agent --for @shop-keys"}
	for _, m := range []*machine{web, one} { // after the member's reboot, the agent would report that it reconnects
		m.sh("groupadd --system shop-keys; mkdir /etc/systemd/system/shop.service.d")
		m.writeFile("/etc/systemd/system/shop.service", dynamicUnit)
		m.writeFile("/etc/systemd/system/shop.service.d/cleat.conf", documented(t, "operate/agent.md", "DynamicUser=yes"))
		m.sh(admit[m])
		m.run("systemctl", "enable", "--now", "shop")
		m.wantDynamicRead("after its rule")
		without := m.exec("systemd-run", "--wait", "--pipe", "-p", "DynamicUser=yes", "cleatctl", "get", "/app/port")
		wantContains(t, without.stderr, "SupplementaryGroups=GROUP")
		for _, f := range m.serviceFindings() {
			if f.Check != "cluster key" { // it was never exported
				t.Errorf("cleatctl doctor: %v", f)
			}
		}
		m.installDeb(newestPackages) // as an upgrade does
		m.run("systemctl", "restart", "shop")
		m.wantDynamicRead("after an upgrade")
		m.sh("systemctl stop cleatd.service; systemctl restart shop") // the socket starts cleatd
		m.wantDynamicRead("after an activation")
		m.reboot()
		m.wantDynamicRead("after a boot")
	}
	one.run("cleatctl", "agent", "remove", "@shop-keys")
	wantMode("660")
}

func (m *machine) wantDynamicRead(when string) {
	m.t.Helper()
	eventually(m.t, "the unit has read its key, and no other, "+when, func() error {
		if s := m.exec("sh", "-c", "systemctl is-active shop; cat /run/shop.out"); s.stdout != "active\n8080" {
			return fmt.Errorf("%v", s)
		}
		return nil
	})
}
