// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"strings"
	"testing"
)

// TestCorruptData_StopsRestarts removes parts of the data directory. The member
// must not start, systemd must not retry, and the last log line must have the
// reason. It runs on one release because only the exit code matters.
func TestCorruptData_StopsRestarts(t *testing.T) {
	m := newMachine(t, trixie, "alone")
	m.installMember(newestPackages)
	m.run("cleatctl", "put", "foo", "bar")
	for part, says := range map[string]string{
		"raft/wal":         "the log /var/lib/cleat/raft/wal is missing",
		"raft/stable.db":   "the member has lost its vote",
		"state/MANIFEST-*": "MANIFEST-",
	} {
		t.Run(part, func(t *testing.T) { checkMissingPart(t, m, part, says) })
	}
	if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
		t.Errorf("with the complete data: %q", output)
	}
}

// checkMissingPart removes a part of the data directory, tries to start the
// member, and restores the part.
func checkMissingPart(t *testing.T, m *machine, part, says string) {
	m.sh("systemctl stop cleatd.socket cleatd.service; cp -a /var/lib/cleat /root/whole; rm -r /var/lib/cleat/" + part)
	m.mustFail("systemctl", "start", "cleatd.service")
	if state := m.property("cleatd.service", "ActiveState") + " " + m.property("cleatd.service", "ExecMainStatus") + " " + m.property("cleatd.service", "NRestarts"); state != "failed 2 0" {
		t.Errorf("without %s cleatd is %s, want failed with code 2 and no restart", part, state)
	}
	wantContains(t, m.journal("-t", "cleatd", "-n", "1"), says)
	m.sh("rm -r /var/lib/cleat; mv /root/whole /var/lib/cleat; systemctl reset-failed cleatd.service cleatd.socket; systemctl start cleatd.socket")
}

// TestClusterKey_MissingKeyLeavesTheMemberServing removes the cluster key. The
// member must serve requests but issue no certificates until it has the key
// again.
func TestClusterKey_MissingKeyLeavesTheMemberServing(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		m.sh("echo six words that nobody else knows > pass; cleatctl ca key export key.age --passphrase-file pass")
		m.sh("systemctl stop cleatd.socket cleatd.service; mv /var/lib/cleat/pki/cluster.key /root/; systemctl start cleatd.socket")
		if output := m.run("cleatctl", "get", "foo"); output != "foo\nbar" {
			t.Errorf("got %q", output)
		}
		wantContains(t, m.run("cleatctl", "status"), "LOCKED")
		wantContains(t, m.mustFail("cleatctl", "cert", "issue", "alice"), "cluster.key")
		m.run("cleatctl", "ca", "unlock", "key.age", "--passphrase-file", "pass")
		m.run("cleatctl", "cert", "issue", "alice")

		key := strings.TrimSpace(m.sh("grep -v -e --- /var/lib/cleat/pki/cluster.key"))
		m.sh("rm /root/cluster.key")
		wantContains(t, m.run("cleatctl", "ca", "key", "seal"), "/etc/credstore.encrypted/cleatd.cluster.key")
		wantContains(t, m.run("cleatctl", "status"), "systemd credential")
		m.run("cleatctl", "cert", "issue", "bob")
		if found := m.sh("grep -rlF '" + key + "' /etc /var/lib/cleat /root || true"); found != "" {
			t.Errorf("the key is in plain text in %s", found)
		}

		// The new key is on the disk, sealed with the old one, until it is sealed too.
		// A restore needs both for the CA.
		m.sh("cleatctl ca key rotate; cleatctl snapshot save backup.db; " + stopMember)
		wantContains(t, m.run("cleatd", "restore", "backup.db", "--discard"), "The CA is kept")
		m.sh("cleatctl ca key export new.age --passphrase-file pass")
		wantContains(t, m.run("cleatctl", "status"), "contains an old cluster key")
		m.run("cleatctl", "ca", "key", "seal")
		if output := m.run("cleatctl", "status"); strings.Contains(output, "old cluster key") || strings.Contains(output, "LOCKED") {
			t.Errorf("after the renewal of the credential: %s", output)
		}
		m.run("cleatctl", "cert", "issue", "carol")

		m.sh(stopMember + "; cleatctl snapshot restore backup.db --discard")
		m.wantServiceOwnsData()
	})
}

// TestClusterKey_AsAPlainCredential moves the key to /etc/credstore, and then seals it.
func TestClusterKey_AsAPlainCredential(t *testing.T) {
	const plain = "/etc/credstore/cleatd.cluster.key"
	onEachRelease(t, func(t *testing.T, m *machine) {
		m.installMember(newestPackages)
		m.run("cleatctl", "put", "foo", "bar")
		m.sh("echo six words that nobody else knows > pass; cleatctl ca key export key.age --passphrase-file pass")
		m.sh("mkdir -p /etc/credstore; mv /var/lib/cleat/pki/cluster.key " + plain + "; systemctl restart cleatd")
		wantContains(t, m.run("cleatctl", "status"), "systemd credential")
		m.run("cleatctl", "cert", "issue", "alice")

		wantContains(t, m.sh("cleatctl ca key seal 2>&1"), plain+" still has")
		m.sh("rm " + plain + "; systemctl restart cleatd")
		m.run("cleatctl", "cert", "issue", "bob")
	})
}
