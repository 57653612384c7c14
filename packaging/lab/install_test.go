// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestInstall_OnlyInitCreatesACluster(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installDeb(newestPackages)
		if state := m.property("cleatd.service", "ActiveState"); state != "inactive" {
			t.Errorf("cleatd is %s before the first request", state)
		}
		wantContains(t, m.mustFail("cleatctl", "put", "foo", "bar"), "cleatctl init")
		m.awaitProperty("cleatd.service", "ActiveState", "active")
		m.reboot()
		m.wantNoCluster()

		m.run("cleatctl", "init")
		if output := m.run("cleatctl", "put", "foo", "bar"); output != "OK" {
			t.Errorf("the first put printed %q", output)
		}
		for what, again := range map[string]func(){
			"a reboot":     m.reboot,
			"a power loss": func() { m.cutPower(); m.start() },
		} {
			again()
			if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
				t.Errorf("after %s: %q", what, output)
			}
		}
		if state := m.run("systemctl", "is-system-running"); state != "running" {
			t.Errorf("the machine is %s:\n%s", state, m.run("systemctl", "--failed"))
		}
	})
}

// wantNoCluster fails unless cleatd waits for a cluster, with no identity and no client port.
func (m *machine) wantNoCluster() {
	m.t.Helper()
	wantContains(m.t, m.mustFail("cleatctl", "get", "foo"), "cleatctl init")
	if found := m.sh("find /var/lib/cleat -name member.json -o -name '*.key'; ss -Hltn 'sport = :2379'"); found != "" {
		m.t.Errorf("%s has no cluster, but:\n%s", m.name, found)
	}
}

// TestBoot_FirstCallStartsTheMember enables only the socket, so that the first
// request after each boot starts the member.
func TestBoot_FirstCallStartsTheMember(t *testing.T) {
	m := newMachine(t, trixie, "alone") // both releases enable and start units alike
	m.installMember(newestPackages)
	m.run("cleatctl", "put", "foo", "bar")
	m.run("systemctl", "disable", "cleatd.service")
	m.run("systemctl", "enable", "cleatd.socket") // disabling the service disabled the socket as well
	m.reboot()
	if state := m.property("cleatd.service", "ActiveState"); state != "inactive" {
		t.Errorf("cleatd is %s before the first request", state)
	}
	if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
		t.Errorf("got %q", output)
	}
}

func TestRemove_OnlyAConfirmedPurgeDeletesData(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		m.customize()

		m.run("dpkg", "-r", "cleat")
		for _, unit := range []string{"cleatd.service", "cleatd.socket", rebootTimer} {
			if state := m.property(unit, "ActiveState") + " " + m.property(unit, "LoadState"); state != "inactive not-found" {
				t.Errorf("%s is %s", unit, state)
			}
		}
		m.run("test", "-e", "/var/lib/cleat/member.json", "-a", "!", "-e", "/usr/bin/cleatd", "-a", "!", "-e", "/run/cleat")

		m.installDeb(newestPackages)
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("after a new installation: %q", output)
		}

		m.run("dpkg", "-P", "cleat") // nobody is asked
		// A cleanup script leaves its yes behind if there is nothing to purge.
		m.sh("echo cleat cleat/purge-data boolean true | debconf-set-selections")
		m.installDeb(newestPackages)
		m.purgeAndAnswer("no")
		m.installDeb(newestPackages)
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("after purges without a yes: %q", output)
		}

		m.purgeAndAnswer("yes")
		if left := m.sh("find / -xdev -iname '*cleat*' -not -path '/root/*' -not -path '/proc/*' -not -path '/var/log/*'"); left != "" {
			t.Errorf("files left after a purge:\n%s", left)
		}
		if state := m.run("systemctl", "is-system-running"); state != "running" {
			t.Errorf("the machine is %s:\n%s", state, m.run("systemctl", "--failed"))
		}

		m.installDeb(newestPackages)
		m.wantNoCluster()

		m.run("dpkg", "-r", "cleat")
		m.sh(`mount -t tmpfs data /var/lib/cleat && cd /var/lib/cleat && mkdir lost+found state other && mount -t tmpfs other other &&
			touch lost+found/1 state/1 other/1 && echo cleat cleat/purge-data boolean true | debconf-set-selections`)
		m.run("dpkg", "-P", "cleat")
		if left := m.sh("cd /var/lib/cleat && find . -type f | sort"); left != "./lost+found/1\n./other/1" {
			t.Errorf("files left on a mount point:\n%s", left)
		}
	})
}

const rebootTimer = "cleatctl-reboot.timer"

// customize adds a drop-in to the settings, and enables the timer, which the package must not have done.
func (m *machine) customize() {
	m.t.Helper()
	if state := m.timerState(); state != "disabled inactive" {
		m.t.Errorf("after the installation, %s is %s", rebootTimer, state)
	}
	m.sh(`echo 'name = "customized"' > /etc/cleat/conf.d/name.toml; systemctl enable --now ` + rebootTimer)
}

// wantCustomized fails unless the changes of customize are in effect. cleatd must have restarted.
func (m *machine) wantCustomized() {
	m.t.Helper()
	if state := m.timerState(); state != "enabled active" {
		m.t.Errorf("%s is %s", rebootTimer, state)
	}
	wantContains(m.t, m.run("cleatctl", "status"), "customized")
}

func (m *machine) timerState() string {
	m.t.Helper()
	return m.property(rebootTimer, "UnitFileState") + " " + m.property(rebootTimer, "ActiveState")
}

// purgeAndAnswer purges the package on a terminal.
func (m *machine) purgeAndAnswer(response string) {
	m.t.Helper()
	wantContains(m.t, m.sh("echo "+response+" | DEBIAN_FRONTEND=teletype script -qec 'dpkg -P cleat' /dev/null"), "Delete all data of cleat")
}

// TestJournal_IsSearchableByUnitAndField shows that log messages are readable
// text and that their attributes are journal fields.
func TestJournal_IsSearchableByUnitAndField(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "whose-key", "whose-value")
		m.run("systemctl", "stop", "cleatd.service")
		all := m.journal("-u", "cleatd")
		wantContains(t, all, "ready ")
		wantContains(t, all, "stopping ")
		if strings.Contains(all, "whose-") {
			t.Errorf("the journal contains a user's data:\n%s", all)
		}
		var entry map[string]string
		found := m.journal("-o", "json", "--output-fields=MESSAGE,PRIORITY,SYSLOG_IDENTIFIER,_SYSTEMD_UNIT,CLEAT_SOCKET", "CLEAT_CLIENT=127.0.0.1:2379")
		if err := json.Unmarshal([]byte(found), &entry); err != nil {
			t.Fatalf("want one journal entry: %v:\n%s", err, found)
		}
		wantContains(t, entry["MESSAGE"], "ready ")
		for field, value := range map[string]string{
			"PRIORITY": "6", "SYSLOG_IDENTIFIER": "cleatd", "_SYSTEMD_UNIT": "cleatd.service", "CLEAT_SOCKET": "/run/cleat/cleat.sock",
		} {
			if entry[field] != value {
				t.Errorf("%s=%s, want %s", field, entry[field], value)
			}
		}
	})
}

func TestUpgrade_UnderLoadLosesNothing(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(olderPackages)
		was := m.installedVersion()
		m.sh("echo '# by hand' >> /etc/cleat/cleatd.toml")
		m.customize()
		w := startWorkload(t, 8, func(int) *clientv3.Client { return m.socketClient() })

		m.installDeb(newestPackages)
		if is := m.installedVersion(); is <= was {
			t.Fatalf("version %s after the upgrade, was %s", is, was)
		}
		w.awaitPuts()
		wantContains(t, m.run("cleatctl", "status"), "version       "+m.run("sh", "-c", "cleatd --version | cut -d' ' -f3"))
		wantContains(t, m.run("tail", "-n1", "/etc/cleat/cleatd.toml"), "# by hand")
		m.wantCustomized()

		// The older version must read what the newer one wrote, because a new format
		// is used only when all members support it.
		m.installDeb(olderPackages)
		w.awaitPuts()
		if is := m.installedVersion(); is != was {
			t.Errorf("version %s after the downgrade, want %s", is, was)
		}
		t.Logf("%d puts acknowledged", w.checkAcked(m.socketClient()))
		w.wantNoFailures()
	})
}

// TestRPM_InstallUpgradeVerifyErase runs on Debian with its rpm and dnf, and an
// empty package in place of Fedora's systemd. It tests the package and its
// scripts on one release.
func TestRPM_InstallUpgradeVerifyErase(t *testing.T) {
	needMachines(t)
	first, next := rpmPackage(t, olderPackages), rpmPackage(t, newestPackages)
	systemd := singleFile(t, filepath.Join(buildDir, "systemd-*.rpm"))
	for name, tool := range map[string]struct{ install, upgrade, erase func(m *machine) }{
		"by rpm": {
			install: func(m *machine) {
				m.run("rpm", "-U", "repository/"+filepath.Base(systemd), "repository/"+filepath.Base(first))
			},
			upgrade: func(m *machine) { m.run("rpm", "-U", "repository/"+filepath.Base(next)) },
			erase:   func(m *machine) { m.run("rpm", "-e", "cleat", "systemd") },
		},
		"by dnf": {
			install: func(m *machine) { m.runDNF("install", "cleat-0.0.9") },
			upgrade: func(m *machine) { m.runDNF("upgrade", "cleat") },
			erase:   func(m *machine) { m.runDNF("remove", "cleat") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, trixie, "alone")
			m.copyIn(systemd, first, next)
			m.sh("mkdir repository && mv *.rpm repository && createrepo_c --quiet repository")

			tool.install(m)
			was := m.run("rpm", "-q", "cleat")
			m.run("cleatctl", "init")
			if output := m.run("cleatctl", "put", "foo", "bar"); output != "OK" {
				t.Errorf("the first put printed %q", output)
			}
			if output := m.run("rpm", "-V", "cleat"); output != "" {
				t.Errorf("rpm -V reports changes:\n%s", output)
			}
			m.customize()
			w := startWorkload(t, 4, func(int) *clientv3.Client { return m.socketClient() })
			tool.upgrade(m)
			w.awaitPuts()
			w.checkAcked(m.socketClient())
			w.wantNoFailures()
			m.wantCustomized()
			if is := m.run("rpm", "-q", "cleat"); is == was {
				t.Errorf("the version is still %s after the upgrade", is)
			}
			wantContains(t, m.run("cleatctl", "status"), "version       "+m.run("sh", "-c", "cleatd --version | cut -d' ' -f3"))
			if output := m.run("rpm", "-V", "cleat"); output != "" {
				t.Errorf("after the upgrade rpm -V reports changes:\n%s", output)
			}

			tool.erase(m)
			if state := m.property("cleatd.socket", "ActiveState") + " " + m.property("cleatd.service", "LoadState"); state != "inactive not-found" {
				t.Errorf("units after the removal: %s", state)
			}
			m.run("test", "-e", "/var/lib/cleat/member.json")
			tool.install(m)
			if state := m.timerState(); state != "disabled inactive" {
				t.Errorf("after a new installation, %s is %s", rebootTimer, state)
			}
			if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
				t.Errorf("after a new installation: %q", output)
			}
		})
	}
}

// runDNF runs dnf with the machine's local repository only.
func (m *machine) runDNF(args ...string) {
	m.t.Helper()
	m.run(append([]string{"dnf", "-y", "--quiet", "--setopt=reposdir=/dev/null", "--repofrompath=lab,/root/repository",
		"--repo=lab", "--nogpgcheck"}, args...)...)
}
