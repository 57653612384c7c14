// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// TestFollow_SecondSiteSurvivesAReboot runs the commands of docs/operate/second-site.md. The
// second site has the older systemd. It boots before it has a cluster, and while the first one is down.
func TestFollow_SecondSiteSurvivesAReboot(t *testing.T) {
	const unit, config = "cleatctl-follow.service", "XDG_CONFIG_HOME=/etc/cleat/follow "
	n := newNetwork(t)
	one, two := newMachineOn(t, trixie, "one", n.addPort()), newMachineOn(t, bookworm, "two", n.addPort())
	for _, m := range []*machine{one, two} {
		m.installDeb(newestPackages)
		m.sh(fmt.Sprintf(`sed -i 's/^#* *advertise = .*/advertise = "%s"/' /etc/cleat/cleatd.toml`, m.networkPort.address))
	}
	await := func(line, want string) {
		t.Helper()
		eventually(t, line+" prints "+want, func() error {
			if r := two.exec("sh", "-c", line); !strings.Contains(r.stdout, want) {
				return fmt.Errorf("%s", r)
			}
			return nil
		})
	}
	one.sh("cleatctl init && cleatctl role add root && cleatctl put k first")
	two.sh(config + strings.TrimSpace(one.sh("cleatctl token create --client follower --role root --cert-ttl 10m")) + " --context source")
	two.run("systemctl", "enable", unit)
	two.reboot()
	await("journalctl -b -u "+unit+" | grep 'trying again' | sed -n 2p", "cleatctl init")
	two.wantNoCluster()
	two.run("cleatctl", "init", "--second-site")
	await("cleatctl get k", "first")
	await("cleatctl status", "with a lag of at most")
	// A renewal must be able to write its files.
	two.sh("nsenter -m -t " + two.property(unit, "MainPID") + " env " + config + "cleatctl renew --force")

	one.powerOff()
	two.reboot()
	await("journalctl -b -u "+unit, "trying again")
	one.start()
	one.run("cleatctl", "put", "k", "second")
	await("cleatctl get k", "second")

	two.sh(config + "cleatctl follow --context source --take-over")
	two.awaitProperty(unit, "ActiveState", "inactive")
	two.run("systemctl", "start", unit) // it is refused, and must not try again
	two.awaitProperty(unit, "ActiveState", "failed")
	await("cleatctl status", "No problems found")
}
