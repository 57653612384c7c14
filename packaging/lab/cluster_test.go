// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestThreeMachines_FormAClusterAndSurviveFailures forms the cluster of the
// README. Then members are upgraded, lose power, are cut off and corrupted while clients
// write, the cluster is restored and recovered, and no acknowledged write may be lost. It
// runs on one release because the version of systemd does not matter here.
func TestThreeMachines_FormAClusterAndSurviveFailures(t *testing.T) {
	n := newNetwork(t)
	members := make([]*machine, 3)
	for i, name := range []string{"one", "two", "three"} {
		members[i] = newMachineOn(t, trixie, name, n.addPort())
		members[i].copyIn(debPackage(t, newestPackages))
	}
	client := newMachineOn(t, trixie, "client", n.addPort())
	s := newRecording(t)
	formCluster(s, members)
	readFromOtherMachine(s, members, client)
	s.save()

	endpoints := make([]string, len(members))
	for i, m := range members {
		endpoints[i] = "https://" + m.networkPort.address + ":2379"
	}
	bundle := loadClientTLS(t, client, "app")
	start := func(t *testing.T) *workload {
		return startWorkload(t, 8, func(int) *clientv3.Client { return client.networkClient(bundle, endpoints...) })
	}
	t.Run("no request fails during rolling restarts, upgrades and downgrades", func(t *testing.T) {
		w := start(t)
		for _, change := range []func(m *machine){
			func(m *machine) { m.run("systemctl", "restart", "cleatd") },
			func(m *machine) { m.installDeb(olderPackages) },
			func(m *machine) { m.installDeb(newestPackages) },
		} {
			for _, m := range members {
				change(m)
				awaitHealthy(t, members)
				w.awaitPuts()
			}
		}
		t.Logf("%d puts acknowledged", w.checkAcked(client.networkClient(bundle, endpoints...)))
		w.wantNoFailures()
	})
	t.Run("no write is lost when the leader loses power", func(t *testing.T) {
		w := start(t)
		leader := findLeader(t, members)
		leader.cutPower()
		w.awaitPuts()
		leader.start()
		awaitHealthy(t, members)
		w.awaitPuts()
		w.checkAcked(client.networkClient(bundle, endpoints...))
	})
	t.Run("no write is lost when the leader is cut off", func(t *testing.T) {
		w := start(t)
		heal := findLeader(t, members).networkPort.cut()
		w.awaitPuts()
		heal()
		awaitHealthy(t, members)
		w.awaitPuts()
		w.checkAcked(client.networkClient(bundle, endpoints...))
	})
	t.Run("a corrupt member repairs itself", func(t *testing.T) {
		w := start(t)
		corruptMember(t, members)
		w.awaitPuts()
		w.checkAcked(client.networkClient(bundle, endpoints[2]))
	})
	for _, c := range []struct {
		name string
		run  func(*testing.T, []*machine)
	}{
		{"the documented commands restore a backup", restoreCluster},
		{"the documented commands recover a member", recoverCluster},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := start(t)
			w.stop()
			c.run(t, members)
			w.checkAcked(client.networkClient(bundle, endpoints...)) // with the old certificate
		})
	}
}

// formCluster forms a cluster of machines that have only the package file.
func formCluster(s *recording, members []*machine) {
	s.t.Helper()
	for _, m := range members {
		m.run("dpkg", "-i", filepath.Base(debPackage(s.t, newestPackages)))
		fmt.Fprintf(&s.text, "%s# dpkg -i %s\n", m.name, filepath.Base(debPackage(s.t, newestPackages)))
		s.run(m, fmt.Sprintf(`sed -i 's/^#* *advertise = .*/advertise = "%s"/' /etc/cleat/cleatd.toml`, m.networkPort.address))
	}
	s.run(members[0], "cleatctl init")
	line := strings.Fields(s.run(members[0], "cleatctl invite --uses 2"))
	for _, m := range members[1:] {
		s.run(m, strings.Join(line, " "))
	}
	awaitHealthy(s.t, members)
	s.run(members[2], "cleatctl member list")
	s.run(members[1], "cleatctl put foo bar")
}

// readFromOtherMachine copies a client's three certificate files to another
// machine and reads from the cluster there.
func readFromOtherMachine(s *recording, members []*machine, client *machine) {
	s.t.Helper()
	s.run(members[0], "cleatctl cert issue app --out app")
	for _, name := range []string{"ca.crt", "app.crt", "app.key"} {
		text, err := os.ReadFile(members[0].path("/root/app/" + name))
		if err != nil {
			s.t.Fatal(err)
		}
		client.writeFile("/root/app/"+name, string(text))
	}
	fmt.Fprintln(&s.text, "\n# Copy the directory to a machine that has only Debian's etcdctl.")
	s.run(client, "etcdctl --endpoints https://10.0.0.3:2379 --cacert app/ca.crt --cert app/app.crt --key app/app.key get foo")
}

// loadClientTLS loads the TLS configuration of a client certificate on a
// machine.
func loadClientTLS(t *testing.T, m *machine, name string) *tls.Config {
	t.Helper()
	dir := m.path("/root/"+name) + "/"
	pair, err := tls.LoadX509KeyPair(dir+name+".crt", dir+name+".key")
	if err != nil {
		t.Fatal(err)
	}
	roots, err := os.ReadFile(dir + "ca.crt")
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(roots) {
		t.Fatalf("%sca.crt has no certificate", dir)
	}
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: pool}
}

// awaitHealthy waits until every member votes and answers.
func awaitHealthy(t *testing.T, members []*machine) {
	t.Helper()
	for _, m := range members {
		eventually(t, m.name+" votes", func() error {
			list, status := m.exec("cleatctl", "member", "list"), m.exec("cleatctl", "status")
			votes := strings.Contains(status.stdout, "  leader, ") || strings.Contains(status.stdout, "  follower of ")
			if strings.Count(list.stdout, ", started, ") != len(members) || strings.Contains(list.stdout, ", true") || !votes {
				return fmt.Errorf("members %v\nstatus %v", list, status)
			}
			return nil
		})
		eventually(t, m.name+" answers", func() error {
			if s := m.exec("cleatctl", "endpoint", "health"); s.code != 0 {
				return fmt.Errorf("%v", s)
			}
			return nil
		})
	}
}

// findLeader returns the machine of the leader.
func findLeader(t *testing.T, members []*machine) *machine {
	t.Helper()
	var leader *machine
	eventually(t, "the cluster has a leader", func() error {
		for _, m := range members {
			if strings.Contains(m.run("cleatctl", "status"), "  leader, ") {
				leader = m
				return nil
			}
		}
		return errors.New("no member leads")
	})
	return leader
}

// recording is the commands of an administrator with their output, for the
// README.
type recording struct {
	t     *testing.T
	began time.Time
	text  strings.Builder
}

func newRecording(t *testing.T) *recording { return &recording{t: t, began: time.Now()} }

// run runs a shell command on a machine and records it with its output.
func (s *recording) run(m *machine, line string) string {
	s.t.Helper()
	fmt.Fprintf(&s.text, "%s# %s\n", m.name, line)
	r := m.exec("sh", "-c", line)
	if r.code != 0 {
		s.t.Fatalf("%s# %s: %v", m.name, line, r)
	}
	for line := range strings.Lines(r.stdout) {
		fmt.Fprintln(&s.text, strings.TrimSpace(line))
	}
	for line := range strings.Lines(r.stderr) {
		fmt.Fprintln(&s.text, strings.TrimSpace(line))
	}
	return r.stdout
}

// tokenPattern matches join tokens, which are left out of the transcript.
var tokenPattern = regexp.MustCompile(`cleat1\.\S*`)

// save logs the transcript and writes it to the file of -session.
func (s *recording) save() {
	s.t.Helper()
	fmt.Fprintf(&s.text, "\n%.1f seconds from the first line to the last.\n", time.Since(s.began).Seconds())
	text := tokenPattern.ReplaceAllString(s.text.String(), "cleat1.…")
	s.t.Log(text)
	if *transcriptFile == "" {
		return
	}
	if err := os.WriteFile(*transcriptFile, []byte(text), 0o644); err != nil {
		s.t.Fatal(err)
	}
}

// TestSocketActivation_AdvertisesAReachableAddress lets systemd hold the
// network sockets without a configured address to advertise. Members and
// clients must still get an address that they can reach and that the
// certificate covers. It runs on one release because both pass the sockets in
// the same way.
func TestSocketActivation_AdvertisesAReachableAddress(t *testing.T) {
	n := newNetwork(t)
	leader, joining := newMachineOn(t, trixie, "host", n.addPort()), newMachineOn(t, trixie, "joining", n.addPort())
	for _, m := range []*machine{leader, joining} {
		m.installDeb(newestPackages)
		m.run("systemctl", "enable", "--now", "cleatd-net.socket")
	}
	leader.run("cleatctl", "init")
	line := leader.run("cleatctl", "invite")
	if !strings.HasSuffix(line, " 10.0.0.1:2380") {
		t.Errorf("cleatctl invite printed %q", line)
	}
	joining.sh(line)
	members := []*machine{leader, joining}
	awaitHealthy(t, members)
	list := joining.run("cleatctl", "member", "list")
	for _, m := range members {
		wantContains(t, list, "https://"+m.networkPort.address+":2380, https://"+m.networkPort.address+":2379")
	}
	leader.run("cleatctl", "put", "foo", "bar")
	joining.sh("cleatctl cert issue app --out app")
	if output := joining.run("etcdctl", "--endpoints", "https://10.0.0.1:2379", "--cacert", "app/ca.crt", "--cert", "app/app.crt", "--key", "app/app.key", "get", "foo"); output != "foo\nbar" {
		t.Errorf("got %q", output)
	}
	leader.reboot()
	awaitHealthy(t, members)
}

// TestMemberRemoval_JoinSaysWhatToDo removes a machine and follows what cleatctl
// join says there until the machine has joined again. It runs on one release
// because only systemd's status text matters, which all of them keep.
func TestMemberRemoval_JoinSaysWhatToDo(t *testing.T) {
	n := newNetwork(t)
	stays, leaves := newMachineOn(t, trixie, "stays", n.addPort()), newMachineOn(t, trixie, "leaves", n.addPort())
	for _, m := range []*machine{stays, leaves} {
		m.installDeb(newestPackages)
		m.sh(`echo 'advertise = "` + m.networkPort.address + `"' > /etc/cleat/cleatd.toml; systemctl restart cleatd`)
	}
	stays.run("cleatctl", "init")
	leaves.sh(stays.run("cleatctl", "invite"))
	awaitHealthy(t, []*machine{stays, leaves})
	leaves.sh(`cleatctl member remove $(cleatctl member list | grep ', leaves, ' | cut -d, -f1)`)

	eventually(t, "the removed member has ended", func() error {
		if state := leaves.property("cleatd.service", "ActiveState"); state != "failed" {
			return errors.New(state)
		}
		return nil
	})

	again := stays.run("cleatctl", "invite")
	said := leaves.mustFail("sh", "-c", again)
	wantContains(t, said, "was removed from cluster")
	wantContains(t, said, "to join again, run cleatctl invite on a member")
	const next = "systemctl reset-failed cleatd.service cleatd.socket && systemctl start cleatd"
	wantContains(t, said, next)
	leaves.sh("find /var/lib/cleat -mindepth 1 -delete; " + next)
	leaves.sh(again)
	awaitHealthy(t, []*machine{stays, leaves})
}

// TestJoin_WithATokenFromACredential lets a machine join at its first start,
// with a token from a systemd credential: in plain text, or encrypted with the
// machine's own key.
func TestJoin_WithATokenFromACredential(t *testing.T) {
	for _, r := range []*release{trixie, bookworm} {
		t.Run(r.name, func(t *testing.T) {
			n := newNetwork(t)
			leader := newMachineOn(t, r, "host", n.addPort())
			leader.installDeb(newestPackages)
			leader.sh(`echo 'advertise = "10.0.0.1"' > /etc/cleat/cleatd.toml; cleatctl init`)
			for i, c := range []struct{ name, store string }{
				{"plain", `install -D -m 600 token /etc/credstore/cleatd.join-token`},
				{"sealed", `systemd-creds setup
					systemd-creds encrypt --with-key=host --name=join-token token /etc/cleat/join-token.cred
					mkdir -p /etc/systemd/system/cleatd.service.d
					printf '[Service]\nLoadCredentialEncrypted=join-token:/etc/cleat/join-token.cred\n' > /etc/systemd/system/cleatd.service.d/token.conf
					systemctl daemon-reload`},
			} {
				line := strings.Fields(leader.run("cleatctl", "invite"))
				joining := newMachineOn(t, r, c.name, n.addPort())
				joining.installDeb(newestPackages)
				joining.writeFile("/etc/cleat/cleatd.toml", fmt.Sprintf("advertise = %q\njoin = %q\n", joining.networkPort.address, line[4]))
				joining.writeFile("/root/token", line[3]+"\n")
				joining.sh(c.store + "\nrm token")
				joining.run("systemctl", "start", "cleatd")
				eventually(t, c.name+" is a member", func() error {
					if list := joining.exec("cleatctl", "member", "list"); strings.Count(list.stdout, ", started, ") != i+2 {
						return fmt.Errorf("%v", list)
					}
					return nil
				})
				secrets := joining.sh("grep -rlF '" + line[3] + "' /etc /var/lib/cleat || true")
				if c.name == "sealed" && secrets != "" {
					t.Errorf("the token is in plain text in %s", secrets)
				}
			}
		})
	}
}
