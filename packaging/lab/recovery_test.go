// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// stopMember is the manual's command. Like the others it lacks sudo, which the machines do
// not have.
const stopMember = "systemctl stop cleatd.service 'cleatd*.socket'"

// restoreCluster saves a backup, writes once more, and restores the backup. The first two
// members have sealed their cluster keys.
func restoreCluster(t *testing.T, members []*machine) {
	first, sealed := members[0], members[:2]
	for _, m := range sealed {
		m.run("cleatctl", "ca", "key", "seal")
		awaitHealthy(t, members)
	}
	first.sh("cleatctl snapshot save backup.db; cleatctl put later value")
	wantContains(t, first.mustFail("cleatd", "restore", "backup.db"), stopMember)
	for _, m := range members {
		m.sh(stopMember)
	}
	said := first.runAndConfirm("cleatd restore - < backup.db")
	wantContains(t, said, "The CA is kept")
	joinAsPrinted(t, said, members)
	for _, m := range members {
		if got := m.run("cleatctl", "get", "later"); got != "" {
			t.Errorf("%s has %q, which the backup lacks", m.name, got)
		}
		m.sh("ls /var/lib/cleat/kept/*/member.json")
	}
	for _, m := range sealed {
		if files := m.sh("find /var/lib/cleat/pki -name cluster.key"); files != "" {
			t.Errorf("%s has its sealed key in %s", m.name, files)
		}
	}
}

// recoverCluster turns the first member into a new cluster, which the others join.
func recoverCluster(t *testing.T, members []*machine) {
	members[0].run("cleatctl", "get", "foo") // it has applied all acknowledged writes
	for _, m := range members {
		m.sh(stopMember)
	}
	joinAsPrinted(t, members[0].run("cleatd", "recover", "--force-new-cluster"), members)
}

// joinAsPrinted runs the command that the first member has printed on the others.
func joinAsPrinted(t *testing.T, said string, members []*machine) {
	t.Helper()
	t.Log(tokenPattern.ReplaceAllString(said, "cleat1.…"))
	_, arguments, found := strings.Cut(said, "sudo cleatd join ")
	if !found {
		t.Fatal("the output has no join command")
	}
	for _, m := range members[1:] {
		m.runAndConfirm("cleatd join " + strings.TrimSpace(arguments))
	}
	awaitHealthy(t, members)
	for _, m := range members {
		m.wantServiceOwnsData()
	}
}

// wantServiceOwnsData fails if the data directory has a file of another user or group.
func (m *machine) wantServiceOwnsData() {
	m.t.Helper()
	if files := m.sh("find /var/lib/cleat -ignore_readdir_race ! -user cleat -o ! -group cleat"); files != "" {
		m.t.Errorf("on %s the service does not own:\n%s", m.name, files)
	}
}

// runAndConfirm runs a shell command on a terminal, and answers its question with yes.
func (m *machine) runAndConfirm(line string) string {
	m.t.Helper()
	r := m.execWithInput("y\n", "script", "-qec", line, "/dev/null")
	if r.code != 0 || !strings.Contains(r.stdout, "Continue? [y/N]") {
		m.t.Fatalf("%s# %s: %v", m.name, line, r)
	}
	return r.stdout
}

// corruptMember overwrites the start of a member's log, and waits until a new member has
// replaced it.
func corruptMember(t *testing.T, members []*machine) {
	m := members[2]
	old := m.sh("cleatctl member list | grep ', " + m.name + ", '")
	id, rest, _ := strings.Cut(old, ",")
	m.sh(stopMember + `
		for segment in /var/lib/cleat/raft/wal/*.wal; do
			printf corrupt | dd of="$segment" conv=notrunc status=none
		done
		systemctl start --no-block cleatd`)
	eventually(t, "a new member has the name and the addresses", func() error {
		if list := members[0].exec("cleatctl", "member", "list").stdout; strings.Contains(list, id) || !strings.Contains(list, rest) {
			return fmt.Errorf("the members are\n%s", list)
		}
		return nil
	})
	awaitHealthy(t, members)
}
