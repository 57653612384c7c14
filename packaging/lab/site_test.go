// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// hosts are the machines that the manual names. The first has the address 10.0.0.1.
var hosts = []string{"db1", "db2", "db3", "db4", "app1", "laptop", "spare", "dr1"}

// site is the machines of the manual's reader. Each boots when a step first names it, without
// cleat. The user admin has the package in ~/dist, may use sudo, and reaches the others with
// ssh. All machines mount the same /mnt/shared, as they would a network file system.
type site struct {
	t         *testing.T
	shared    string // the host's directory
	ports     map[string]*port
	machines  map[string]*machine
	terminals map[string]*terminal
}

func newSite(t *testing.T) *site {
	t.Helper()
	n := newNetwork(t)
	s := &site{
		t:         t,
		shared:    t.TempDir(),
		ports:     map[string]*port{},
		machines:  map[string]*machine{},
		terminals: map[string]*terminal{},
	}
	if err := os.Chmod(s.shared, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range hosts {
		s.ports[name] = n.addPort()
	}
	t.Cleanup(func() {
		for name := range s.machines {
			s.remove(name)
		}
	})
	return s
}

// prepareMachine is the script that makes a new machine one of the site. The first machine
// creates the ssh key that all share.
const prepareMachine = `
echo 'debconf debconf/frontend select Teletype' | debconf-set-selections
useradd --create-home --shell /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
install -d -o admin -g admin /home/admin/dist /home/admin/.ssh
mv /root/*.deb /home/admin/dist
chmod 755 /home/admin
key=/mnt/shared/.ssh-key
[ -e $key ] || ssh-keygen -q -t ed25519 -N '' -f $key
install -o admin -m 600 $key /home/admin/.ssh/id_ed25519
install -o admin -m 600 $key.pub /home/admin/.ssh/authorized_keys
printf 'StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n' >/etc/ssh/ssh_config.d/lab.conf
`

func (s *site) machine(name string) *machine {
	s.t.Helper()
	if m := s.machines[name]; m != nil {
		return m
	}
	m := s.addDisk(withUserTools, name)
	s.bootFirst(m)
	return m
}

// onlyLocalSeed keeps cloud-init from probing any metadata service, and from configuring the network.
const onlyLocalSeed = `datasource_list: [NoCloud]
network: {config: disabled}
`

// fleetHosts stands for the DNS name by which launched machines find each other.
const fleetHosts = `10.0.0.1 cleat.example.internal
10.0.0.2 cleat.example.internal
10.0.0.3 cleat.example.internal
`

// launch boots a new machine on which cloud-init runs the user data in a file, such as
// laptop:user-data.yaml in the home directory on laptop.
func (s *site) launch(name, file string) {
	s.t.Helper()
	host, path, _ := strings.Cut(file, ":")
	userData := s.machine(host).run("cat", "/home/admin/"+path) + "\n"
	m := s.addDisk(withCloudInit, name)
	m.writeFile("/etc/hosts", s.hostsFile()+fleetHosts)
	m.writeFile("/etc/cloud/cloud.cfg.d/99-lab.cfg", onlyLocalSeed)
	m.writeFile("/var/lib/cloud/seed/nocloud/meta-data", fmt.Sprintf("instance-id: %s\nlocal-hostname: %[1]s\n", name))
	m.writeFile("/var/lib/cloud/seed/nocloud/user-data", userData)
	s.bootFirst(m)
	m.run("cloud-init", "schema", "--system")
	m.sh("cloud-init status --wait --long || { tail -n 50 /var/log/cloud-init-output.log; exit 1; }")
}

// addDisk adds a machine that is off.
func (s *site) addDisk(r *release, name string) *machine {
	s.t.Helper()
	if !slices.Contains(hosts, name) {
		s.t.Fatalf("the site has no machine %q, only %s", name, hosts)
	}
	m := newDisk(s.t, r, name, s.ports[name])
	m.shared = s.shared
	s.machines[name] = m
	// A page that needs one of these services enables it.
	for _, unit := range []string{"etcd", "prometheus"} {
		if err := os.Remove(m.path("/etc/systemd/system/multi-user.target.wants/" + unit + ".service")); err != nil {
			s.t.Fatal(err)
		}
	}
	m.writeFile("/etc/hosts", s.hostsFile())
	return m
}

func (s *site) hostsFile() string {
	names := "127.0.0.1 localhost\n"
	for _, host := range hosts {
		names += s.ports[host].address + " " + host + "\n"
	}
	return names
}

func (s *site) bootFirst(m *machine) {
	s.t.Helper()
	m.start()
	m.copyIn(debPackage(s.t, newestPackages))
	m.sh(prepareMachine)
}

// terminal returns the terminal of a name such as db1 or db1:2.
func (s *site) terminal(name string) *terminal {
	s.t.Helper()
	if s.terminals[name] == nil {
		host, _, _ := strings.Cut(name, ":")
		s.terminals[name] = s.machine(host).openTerminal(filepath.Base(name))
	}
	return s.terminals[name]
}

// cause makes events happen, each a line with a verb and a machine.
func (s *site) cause(events string) error {
	for line := range strings.Lines(events) {
		verb, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch verb {
		case "cut-power":
			s.cutPower(name)
		case "boot":
			s.machine(name).start()
		case "replace": // by a new machine with the same name and address
			s.remove(name)
			s.machine(name)
		case "launch": // the machine is followed by the file with its user data
			name, file, _ := strings.Cut(name, " ")
			s.launch(name, file)
		default:
			return fmt.Errorf("there is no event %q", verb)
		}
	}
	return nil
}

func (s *site) cutPower(name string) {
	m := s.machine(name)
	if m.running() {
		m.cutPower()
	}
	for key, term := range s.terminals {
		if term.machine == m {
			<-term.closed
			delete(s.terminals, key)
		}
	}
}

func (s *site) remove(name string) {
	m := s.machine(name)
	if s.t.Failed() {
		m.logState()
		m.waitForInspection()
	}
	s.cutPower(name)
	m.deleteDisk()
	delete(s.machines, name)
}
