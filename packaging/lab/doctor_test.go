// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// finding is a result of cleatctl doctor.
type finding struct{ Check, Grade, What, Mend string }

// doctorFindings returns the warnings and faults that cleatctl doctor reports.
func (m *machine) doctorFindings() (found []finding) {
	m.t.Helper()
	s := m.exec("cleatctl", "doctor", "--json")
	var report struct{ Findings []finding }
	if err := json.Unmarshal([]byte(s.stdout), &report); err != nil {
		m.t.Fatalf("%s: %v: %v", m.name, err, s)
	}
	for _, f := range report.Findings {
		if f.Grade == "warning" || f.Grade == "fault" {
			found = append(found, f)
		}
	}
	if faulty := slices.ContainsFunc(found, func(f finding) bool { return f.Grade == "fault" }); faulty != (s.code == 1) {
		m.t.Errorf("exit code %d with findings %v", s.code, found)
	}
	return found
}

// serviceFindings returns the findings about the service. A container shares
// its clock and disk with the host.
func (m *machine) serviceFindings() []finding {
	m.t.Helper()
	return slices.DeleteFunc(m.doctorFindings(), func(f finding) bool { return f.Check == "clock" || f.Check == "disk" })
}

// TestDoctor_FindsFaultsAndItsAdviceHelps causes one fault after another. The
// doctor must find each, and its advice must fix it.
func TestDoctor_FindsFaultsAndItsAdviceHelps(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		if found := m.serviceFindings(); len(found) != 1 || found[0].Check != "cluster key" {
			t.Fatalf("findings after the installation: %v, want only the advice to export the cluster key", found)
		}
		m.sh("echo six words that nobody else knows > pass; cleatctl ca key export key.age --passphrase-file pass")
		if found := m.serviceFindings(); len(found) > 0 {
			t.Fatalf("findings after the export of the cluster key: %v", found)
		}
		wantContains(t, m.exec("cleatd", "check").stderr, "add --config /etc/cleat/cleatd.toml")
		const dropIn = "/run/systemd/system/cleatd.service.d/lab.conf"
		for _, c := range []struct {
			harm, check, what string
			mend              string // commands for advice that is a sentence; empty: the advice is a command
		}{
			{"systemctl disable cleatd.service; systemctl enable cleatd.socket", "systemd", "cleatd.service is disabled", ""},
			{"systemctl disable cleatd.socket", "systemd", "cleatd.socket is disabled", ""},
			{"chmod o+rw /run/cleat/cleat.sock", "socket", "every user can connect to /run/cleat/cleat.sock (mode 0666)", ""},
			{"chgrp root /run/cleat/cleat.sock", "socket", "/run/cleat/cleat.sock belongs to group root", ""},
			{"chmod 0755 /var/lib/cleat", "directory", "(mode 0755), which contains private keys", ""},
			{"chown root /var/lib/cleat/LOCK", "directory", "files in the data directory that do not belong to", ""},
			{"chmod o+r /var/lib/cleat/pki/cluster.key", "certificates", "/var/lib/cleat/pki/cluster.key (mode 0604)", "chmod 0600 /var/lib/cleat/pki/cluster.key"},
			{"chmod g+w /etc/cleat/cleatd.toml", "configuration", "other users can change /etc/cleat/cleatd.toml", ""},
			{"echo 'quota = 7' >> /etc/cleat/cleatd.toml", "configuration", "cleatd rejects its settings", "sed -i '$d' /etc/cleat/cleatd.toml; cleatd check --config /etc/cleat/cleatd.toml"},
			{writeFileCommand(dropIn, "[Service]\nType=exec\n") + "; systemctl daemon-reload", "systemd", "cleatd.service has type exec", "rm " + dropIn + "; systemctl daemon-reload"},
			{writeFileCommand(dropIn, "[Service]\nWatchdogSec=0\n") + "; systemctl daemon-reload; systemctl restart cleatd", "systemd", "cleatd.service has no watchdog", "rm " + dropIn + "; systemctl daemon-reload; systemctl restart cleatd"},
			{writeFileCommand(dropIn, "[Service]\nLimitNOFILE=1000\n") + "; systemctl daemon-reload; systemctl restart cleatd", "files", "of at most 1000 files", "rm " + dropIn + "; systemctl daemon-reload; systemctl restart cleatd"},
			{"echo 'quota = 7' >> /etc/cleat/cleatd.toml; ! systemctl restart cleatd", "systemd", "cleatd.service has failed",
				"sed -i '$d' /etc/cleat/cleatd.toml; systemctl reset-failed cleatd.service cleatd.socket; systemctl start cleatd"},
		} {
			m.exec("systemctl", "reset-failed", "cleatd.service") // otherwise systemd refuses so many starts
			m.sh(c.harm)
			is := func(f finding) bool { return f.Check == c.check && strings.Contains(f.What, c.what) }
			found := m.serviceFindings()
			at := slices.IndexFunc(found, is)
			if at < 0 {
				t.Errorf("findings after %q: %v", c.harm, found)
				continue
			}
			fix := c.mend
			if fix == "" {
				fix = found[at].Mend
			}
			m.sh(fix)
			if left := m.serviceFindings(); len(left) > 0 {
				t.Errorf("findings after %q and the fix %q: %v", c.harm, fix, left)
			}
		}
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("got %q", output)
		}
	})
}

// TestDoctor_ExplainsAKeyThatCannotBeDecrypted loses systemd's secret, which has the effect of a
// cleared TPM, and follows the advice: first beside the running member, then after a failed start.
func TestDoctor_ExplainsAKeyThatCannotBeDecrypted(t *testing.T) {
	const loseSecret = "rm /var/lib/systemd/credential.secret"
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		m.sh("echo six words that nobody else knows > pass; cleatctl ca key export key.age --passphrase-file pass")
		m.sh("cleatctl ca key seal; " + loseSecret)
		wantContains(t, fmt.Sprint(m.serviceFindings()), "next start will fail")

		m.sh("cleatctl ca key seal; " + loseSecret + "; ! systemctl restart cleatd")
		wantContains(t, fmt.Sprint(m.serviceFindings()), "move the file away")
		m.sh(`mv /etc/credstore.encrypted/cleatd.cluster.key /root/
			systemctl reset-failed cleatd.service cleatd.socket; systemctl start cleatd.socket cleatd.service`)
		wantContains(t, m.run("cleatctl", "get", "foo"), "bar")
		m.sh("cleatctl ca unlock key.age --passphrase-file pass; cleatctl ca key seal")
		if found := m.serviceFindings(); len(found) > 0 {
			t.Errorf("findings after the advice: %v", found)
		}
	})
}

// writeFileCommand returns a shell command that writes a file.
func writeFileCommand(path, text string) string {
	return fmt.Sprintf("mkdir -p $(dirname %[1]s); printf %[2]q > %[1]s", path, text)
}
