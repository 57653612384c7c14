// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestFleet_SurvivesReplacementsAndReboots treats a cluster as an autoscaling group and unattended
// upgrades do. Three machines boot from one image, each is replaced twice, and then all ask for a
// reboot at once. No acknowledged write may be lost. It runs on one release, because most of its time
// is the 30 election timeouts for which each old machine must be silent.
//
// The test shows that the quorum is never lost without measuring time. A member goes down only by a
// power loss or a reboot, and never two at once. Whenever one is down, the test withholds its
// successor's or its own boot until the others have acknowledged more writes.
func TestFleet_SurvivesReplacementsAndReboots(t *testing.T) {
	f := newFleet(t)
	var longest time.Duration
	step := func(what string, do func()) {
		do()
		f.awaitThreeVoters()
		f.load.awaitPuts()
		pause := f.load.takePause()
		longest = max(longest, pause)
		t.Logf("%s: writes paused for at most %v", what, pause)
	}
	for range 3 {
		step("replacing "+f.machines[0].name+", new machine first", f.replaceNewFirst)
	}
	for range 3 {
		step("replacing "+f.machines[0].name+", old machine first", f.replaceOldFirst)
	}
	step("rebooting all", f.rebootAll)

	for _, m := range f.machines {
		f.load.checkAcked(f.client(m))
		m.wantNoCrash()
	}
	t.Logf("%d puts acknowledged; the longest pause of writes was %v", f.load.ackedCount(), longest)
}

const fleetName = "cleat.example.test"

// fleet is machines from one image, which a DNS name lists. A client writes at each of them, so a pause
// is that of the cluster, and not the time in which a client notices a dead connection.
type fleet struct {
	t        *testing.T
	network  *network
	outside  *port // of the name server and the clients
	dns      *nameServer
	image    *machine
	created  int
	machines []*machine // those that are on, the oldest first
	trust    *tls.Config
	load     *workload
}

// newFleet boots three machines, waits for their cluster, and begins to write.
func newFleet(t *testing.T) *fleet {
	t.Helper()
	f := &fleet{t: t, network: newNetwork(t)}
	f.outside = f.network.addPort()
	f.dns = newNameServer(t, f.outside, fleetName)
	f.image = newFleetImage(t, f.outside.address)
	for range 3 {
		f.boot()
	}
	f.awaitThreeVoters()
	f.machines[0].sh("cleatctl cert issue app --out app")
	f.trust = loadClientTLS(t, f.machines[0], "app")
	f.load = startWorkload(t, 3, func(n int) *clientv3.Client { return f.client(f.machines[n]) })
	return f
}

// newFleetImage returns a machine that is off, and has all the configuration. cleatd has run on it.
func newFleetImage(t *testing.T, nameServer string) *machine {
	t.Helper()
	m := newMachine(t, trixie, "image")
	m.installDeb(newestPackages)
	m.writeFile("/etc/resolv.conf", "nameserver "+nameServer+"\n")
	m.writeFile("/etc/cleat/conf.d/fleet.toml", fmt.Sprintf("join = %q\nvoters = 3\n", fleetName+":2380"))
	m.sh("umask 077; mkdir -p /etc/credstore; echo " + rand.Text() + rand.Text() + " > /etc/credstore/cleatd.cluster-token")
	m.run("systemctl", "enable", "--now", "cleatd.service", rebootTimer)
	wantContains(t, m.exec("cleatctl", "status").stdout, "image, waiting")
	m.powerOff()
	if err := resetIdentity(m.root()); err != nil {
		t.Fatal(err)
	}
	return m
}

// boot adds a machine with a new name and address.
func (f *fleet) boot() *machine {
	f.t.Helper()
	f.created++
	m := f.image.clone(fmt.Sprint("m", f.created), f.network.addPort())
	f.t.Cleanup(m.remove)
	f.dns.add(m.networkPort)
	m.start()
	f.machines = append(f.machines, m)
	return m
}

// loseOldest cuts a machine's network and then its power, so that not even its kernel closes a
// connection. The name still has its address.
func (f *fleet) loseOldest() *machine {
	f.t.Helper()
	m := f.machines[0]
	f.machines = f.machines[1:]
	m.wantNoCrash()
	m.networkPort.cut()
	m.cutPower()
	f.load.awaitPuts()
	return m
}

func (f *fleet) replaceNewFirst() {
	successor := f.boot()
	f.load.add(f.client(successor))
	eventually(f.t, successor.name+" is a standby", func() error {
		list := successor.exec("cleatctl", "member", "list")
		if strings.Count(list.stdout, ", started, ") != 4 || strings.Count(list.stdout, ", true") != 1 {
			return fmt.Errorf("%v", list)
		}
		return nil
	})
	f.dns.remove(f.loseOldest().networkPort)
}

func (f *fleet) replaceOldFirst() {
	old := f.loseOldest()
	f.load.add(f.client(f.boot()))
	f.awaitThreeVoters()
	f.dns.remove(old.networkPort)
}

// rebootAll does on all machines at once what the timer does, and boots each when it has shut down.
func (f *fleet) rebootAll() {
	const unit = "cleatctl-reboot.service"
	var asking sync.WaitGroup
	for _, m := range f.machines {
		m.run("touch", "/run/reboot-required")
	}
	for _, m := range f.machines {
		asking.Go(func() { m.exec("systemctl", "start", "--no-block", unit) }) // the reboot may kill it
	}
	asking.Wait()
	for waiting := slices.Clone(f.machines); len(waiting) > 0; {
		down := awaitReboot(f.t, waiting)
		waiting = slices.DeleteFunc(waiting, func(m *machine) bool { return m == down })
		for _, m := range waiting {
			eventually(f.t, m.name+" waits for "+down.name, func() error {
				if last := m.journal("-t", "cleatctl", "-n", "1"); !strings.Contains(last, down.name+" has the turn") {
					return fmt.Errorf("its last message is %q", last)
				}
				return nil
			})
		}
		f.load.awaitPuts()
		down.start()
	}
	f.awaitThreeVoters()
	f.wantOneDownAtATime()
}

// awaitReboot returns the first of the machines that shuts down for a reboot.
func awaitReboot(t *testing.T, machines []*machine) (down *machine) {
	t.Helper()
	eventually(t, "a machine reboots", func() error {
		at := slices.IndexFunc(machines, func(m *machine) bool { return !m.running() })
		if at < 0 {
			return errors.New("all are running")
		}
		down = machines[at]
		return nil
	})
	down.awaitOff()
	const rebooted = 133 // the exit code of systemd-nspawn
	if code := down.process.ProcessState.ExitCode(); code != rebooted {
		t.Fatalf("%s has stopped with exit code %d, and not for a reboot", down.name, code)
	}
	return down
}

// wantOneDownAtATime fails if a member began to stop before another one was back. All machines
// have the host's clock.
func (f *fleet) wantOneDownAtATime() {
	f.t.Helper()
	type downtime struct {
		name     string
		from, to time.Time
	}
	var all []downtime
	for _, m := range f.machines {
		all = append(all, downtime{m.name, m.lastLogged("-1", "^stopping "), m.lastLogged("0", "^ready ")})
	}
	slices.SortFunc(all, func(a, b downtime) int { return a.from.Compare(b.from) })
	for i := 1; i < len(all); i++ {
		if all[i].from.Before(all[i-1].to) {
			f.t.Errorf("two members were down at once: %v and %v", all[i-1], all[i])
		}
	}
}

// awaitThreeVoters waits until the machines are the only members, and any of them may fail.
func (f *fleet) awaitThreeVoters() {
	f.t.Helper()
	awaitHealthy(f.t, f.machines)
	eventually(f.t, "the cluster can spare a member", func() error {
		if s := f.machines[0].exec("cleatctl", "status"); !strings.Contains(s.stdout, "3 of 3 voters ready; 1 more may fail") {
			return fmt.Errorf("%v", s)
		}
		return nil
	})
}

// client returns a client that uses only one machine.
func (f *fleet) client(m *machine) *clientv3.Client {
	f.t.Helper()
	config := clientv3.Config{Endpoints: []string{"https://" + m.networkPort.address + ":2379"}, TLS: f.trust}
	return newClient(f.t, config, f.outside.dial)
}

// lastLogged returns when cleatd last logged a message with a pattern in a boot, which is an offset.
func (m *machine) lastLogged(boot, pattern string) time.Time {
	m.t.Helper()
	entry := m.run("journalctl", "--quiet", "--boot="+boot, "-t", "cleatd", "--grep", pattern, "-n", "1", "-o", "short-unix")
	stamp, _, _ := strings.Cut(entry, " ")
	micros, err := strconv.ParseInt(strings.Replace(stamp, ".", "", 1), 10, 64)
	if err != nil {
		m.t.Fatalf("%s: no time in %q", m.name, entry)
	}
	return time.UnixMicro(micros)
}

// wantNoCrash fails if systemd has restarted cleatd since the boot.
func (m *machine) wantNoCrash() {
	m.t.Helper()
	if n := m.property("cleatd.service", "NRestarts"); n != "0" {
		m.t.Errorf("systemd has restarted cleatd on %s %s times", m.name, n)
	}
}
