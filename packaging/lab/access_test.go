// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

func TestAccess_GroupIsAdmittedAndOthersAreToldHow(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.sh("useradd -m alice && useradd -m bob && usermod -aG cleat alice")
		if s := m.execAs("alice", "cleatctl", "put", "foo", "bar"); s.stdout != "OK" {
			t.Errorf("alice, who is in group cleat: %v", s)
		}
		s := m.execAs("bob", "cleatctl", "get", "foo")
		if s.code != 1 || strings.Count(s.stderr, "\n") > 0 {
			t.Errorf("bob, who is not in group cleat: %v", s)
		}
		wantContains(t, s.stderr, "/run/cleat/cleat.sock")
		wantContains(t, s.stderr, "group cleat")
		if s := m.execAs("bob", "ls", "/var/lib/cleat"); s.code == 0 {
			t.Errorf("bob can read the data directory: %v", s)
		}
	})
}

// TestSandbox_IsTightAndTheServiceWorks rates the sandbox with the machine's
// own systemd, and uses the member's main functions in it.
func TestSandbox_IsTightAndTheServiceWorks(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		report := m.run("systemd-analyze", "security", "--no-pager", "cleatd.service")
		_, verdict, _ := strings.Cut(report, "Overall exposure level for cleatd.service: ")
		score, err := strconv.ParseFloat(strings.Fields(verdict + " ?")[0], 64)
		if err != nil || score > 1.5 {
			t.Errorf("exposure level %v (%v), want at most 1.5:\n%s", score, err, report)
		}
		m.run("cleatctl", "put", "foo", "bar")
		m.run("cleatctl", "snapshot", "save", "backup.db")
		m.run("cleatctl", "cert", "issue", "alice")
		m.sh("etcdctl --endpoints https://127.0.0.1:2379 --cacert ca.crt --cert alice.crt --key alice.key get foo | grep bar")
		m.run("sh", "-c", "cleatctl status | grep '^disk .* free'")
		m.wantNoWarnings()
	})
}

// TestRenewTimer_RenewsAUsersCertificate runs the packaged timer every second.
// It must renew the certificate of cleatctl login even while the user is not
// logged in.
func TestRenewTimer_RenewsAUsersCertificate(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installDeb(newestPackages)
		m.writeFile("/etc/cleat/cleatd.toml", "listen-ca = \"127.0.0.1:2381\"\n")
		m.run("cleatctl", "init")
		m.sh("useradd -m -s /bin/sh alice && systemctl start user@$(id -u alice)")
		m.run("cleatctl", "put", "foo", "bar")
		login := m.run("cleatctl", "token", "create", "--client", "alice", "--cert-ttl", "30s")
		alice := func(line string) string {
			t.Helper()
			return m.run("runuser", "-l", "alice", "-c", "set -e; export XDG_RUNTIME_DIR=/run/user/$(id -u)\n"+line)
		}
		alice(login)
		alice(`mkdir -p ~/.config/systemd/user/cleatctl-renew.timer.d
			printf '[Timer]\nOnCalendar=\nOnCalendar=*:*:*\nRandomizedDelaySec=0\nAccuracySec=100ms\n' > ~/.config/systemd/user/cleatctl-renew.timer.d/often.conf
			systemctl --user daemon-reload
			systemctl --user enable --now cleatctl-renew.timer`)
		const which = "sha256sum < ~/.config/cleat/contexts/127.0.0.1/client.pem"
		first := alice(which)
		eventually(t, "the certificate is renewed", func() error {
			if alice(which) == first {
				return fmt.Errorf("the certificate is unchanged:\n%s", alice("systemctl --user status cleatctl-renew.timer cleatctl-renew.service || true"))
			}
			return nil
		})
		wantContains(t, alice("cleatctl get foo"), "bar")
	})
}
