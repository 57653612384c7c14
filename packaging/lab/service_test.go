// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// TestRender_ServiceStartsWithItsFile enables cleatctl-render.service and a service that
// reads its file when it starts and when it is reloaded. After a power loss the file is
// older than the key; the service must not start before it is written.
func TestRender_ServiceStartsWithItsFile(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "/web/port", "80")
		m.writeFile("/etc/cleat/render.d/web.tmpl", "port {{getv \"/web/port\"}}\n")
		m.writeFile("/etc/cleat/render.d/web.toml", `source = "web.tmpl"
file = "/etc/web.conf"
check = "grep -q '^port [0-9]*$' {}"
run = "systemctl try-reload-or-restart web"
`)
		m.writeFile("/etc/systemd/system/web.service", `[Unit]
After=cleatctl-render.service
[Service]
ExecStart=sh -c 'cp /etc/web.conf /run/started; exec sleep infinity'
ExecReload=cp /etc/web.conf /run/reloaded
[Install]
WantedBy=multi-user.target
`)
		m.run("systemctl", "enable", "--now", "cleatctl-render.service", "web.service")
		m.awaitContent("/run/started", "port 80")
		m.run("cleatctl", "put", "/web/port", "81")
		m.awaitContent("/run/reloaded", "port 81")
		m.run("cleatctl", "put", "/web/port", "x")
		eventually(t, "the journal has the failed check", func() error {
			if text := m.journal("-u", "cleatctl-render.service"); !strings.Contains(text, "/etc/web.conf: the check failed, and the file stays as it was") {
				return fmt.Errorf("it has\n%s", text)
			}
			return nil
		})

		m.run("systemctl", "stop", "cleatctl-render.service")
		m.run("cleatctl", "put", "/web/port", "82")
		m.cutPower()
		m.start()
		m.awaitContent("/run/started", "port 82")
		m.writeFile("/etc/cleat/render.d/web.tmpl", "port 1{{getv \"/web/port\"}}\n")
		m.run("rm", "/bin/kill") // as without the package procps
		m.run("systemctl", "reload", "cleatctl-render.service")
		m.awaitContent("/run/reloaded", "port 182")
	})
}

// TestRegister_FollowsItsService runs the unit of docs/operate/service-discovery.md.
func TestRegister_FollowsItsService(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.writeFile("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")
		m.writeFile("/etc/systemd/system/web-register.service", `[Unit]
BindsTo=web.service
After=web.service cleatd.service

[Service]
ExecStart=/usr/bin/cleatctl register web 127.0.0.1:80 --check "systemctl is-active web"
Restart=on-failure
RestartSec=5s

[Install]
WantedBy=web.service
`)
		await := func(want string) {
			t.Helper()
			eventually(t, "the records are "+want, func() error {
				if got := m.run("cleatctl", "get", "/skydns/", "--prefix", "--keys-only"); got != want {
					return fmt.Errorf("they are %q", got)
				}
				return nil
			})
		}
		const key = "/skydns/local/skydns/web/127-0-0-1-80"
		m.run("systemctl", "enable", "web-register.service")
		for range 2 {
			m.run("systemctl", "start", "web.service")
			await(key)
			m.run("systemctl", "restart", "web.service")
			await(key)
			m.run("systemctl", "stop", "web.service")
			if got := m.run("cleatctl", "get", "/skydns/", "--prefix", "--keys-only"); got != "" {
				t.Errorf("after the stop the records are %q", got)
			}
		}
	})
}

// awaitContent waits until a file has this line.
func (m *machine) awaitContent(path, want string) {
	m.t.Helper()
	eventually(m.t, path+" has "+want, func() error {
		if got := m.exec("cat", path); got.stdout != want {
			return fmt.Errorf("it has %q %s", got.stdout, got.stderr)
		}
		return nil
	})
}
