// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestProgress_IsShownForLongCommands makes commands slow: the network by a
// bandwidth limit, and a restore by a program that waits for a pipe. It runs on
// one release because only cleatctl matters.
func TestProgress_IsShownForLongCommands(t *testing.T) {
	n := newNetwork(t)
	leader, joining := newMachineOn(t, trixie, "host", n.addPort()), newMachineOn(t, trixie, "joining", n.addPort())
	for _, m := range []*machine{leader, joining} {
		m.installDeb(newestPackages)
		m.sh(fmt.Sprintf(`echo 'advertise = %q' > /etc/cleat/cleatd.toml`, m.networkPort.address))
	}
	leader.run("cleatctl", "init")
	putRandom(t, leader.socketClient(), 24<<20)
	leader.sh("cleatctl cert issue root --out root")
	for _, name := range []string{"ca.crt", "root.crt", "root.key"} {
		joining.writeFile("/root/root/"+name, leader.run("cat", "/root/root/"+name)+"\n")
	}
	leader.networkPort.limitBandwidth(t)
	rate := regexp.MustCompile(`: [0-9.]+ [kM]?B of [0-9.]+ [kM]?B \([0-9]+ %\), [0-9.]+ [kM]?B/s, [0-9hms]+ left`)

	saved := joining.runInTerminal("cleatctl --endpoints 10.0.0.1:2379 --cacert root/ca.crt --cert root/root.crt --key root/root.key snapshot save backup.db")
	wantContains(t, saved, "saving")
	if !rate.MatchString(saved) {
		t.Errorf("no rate and remaining time in %q", saved)
	}
	quiet := joining.exec("cleatctl", "--endpoints", "10.0.0.1:2379", "--cacert", "root/ca.crt", "--cert", "root/root.crt", "--key", "root/root.key", "snapshot", "save", "again.db")
	if quiet.code != 0 || strings.Contains(quiet.stdout+quiet.stderr, "saving") {
		t.Errorf("progress shown without a terminal: %v", quiet)
	}

	line := leader.run("cleatctl", "invite")
	wantContains(t, joining.runInTerminal(strings.TrimSpace(line)), "catching up")

	// This cleatd, beside a copy of cleatctl, waits until the pipe is opened.
	joining.writeFile("/root/held/cleatd", "#!/bin/sh\nread -r go < /root/held/gate\nexec /usr/bin/cleatd \"$@\"\n")
	joining.sh("cp /usr/bin/cleatctl held/ && chmod +x held/cleatd && mkfifo held/gate")
	restored := make(chan result, 1)
	go func() {
		restored <- joining.exec("script", "--quiet", "--return", "--flush", "--command", "held/cleatctl snapshot restore backup.db --data-dir restored", "seen")
	}()
	eventually(t, "progress of the restore is shown", func() error {
		seen, err := os.ReadFile(joining.path("/root/seen"))
		if err == nil && !strings.Contains(string(seen), "restoring: ") {
			err = fmt.Errorf("the terminal shows %q", seen)
		}
		return err
	})
	joining.sh("echo go > held/gate")
	if s := <-restored; s.code != 0 {
		t.Errorf("restore: %v", s)
	}
}

// putRandom puts incompressible values.
func putRandom(t *testing.T, c *clientv3.Client, bytes int) {
	t.Helper()
	random := rand.NewChaCha8([32]byte{7})
	value := make([]byte, 512<<10)
	for i := range bytes / len(value) {
		_, _ = random.Read(value) // never fails
		if _, err := c.Put(withTimeout(t), fmt.Sprint("fill/", i), string(value)); err != nil {
			t.Fatal(err)
		}
	}
}

// runInTerminal runs a command in a terminal and returns what it shows.
func (m *machine) runInTerminal(line string) string {
	m.t.Helper()
	return m.run("script", "--quiet", "--return", "--flush", "--command", line, "/dev/null")
}

// limitBandwidth drops what the machine sends above a rate.
func (p *port) limitBandwidth(t *testing.T) {
	t.Helper()
	c := exec.Command("ip", "netns", "exec", p.namespace, "nft", "-f", "-")
	c.Stdin = strings.NewReader(`table inet lab {
	chain out {
		type filter hook output priority 0
		oifname "eth0" limit rate over 3 mbytes/second burst 256 kbytes drop
	}
}
`)
	if said, err := c.CombinedOutput(); err != nil {
		t.Fatalf("nft: %v: %s", err, said)
	}
}
