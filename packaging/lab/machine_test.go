// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// machine is a Debian system with its own disk. It is on or off.
type machine struct {
	t           *testing.T
	name        string
	dir         string // directory with its disk, mount point and console log
	baseRoot    string // lower directories of its overlay, separated by colons
	networkPort *port  // nil: it has only a loopback interface
	shared      string // directory of the host that it mounts at /mnt/shared, or ""

	process *exec.Cmd     // systemd-nspawn of the last start
	exited  chan struct{} // closed when the process has exited
	initPID atomic.Int64  // process id of the machine's init on the host
}

// newMachine creates a machine without a network and starts it. The end of the
// test removes it; if the test failed, its journal is logged first.
func newMachine(t *testing.T, r *release, name string) *machine { return newMachineOn(t, r, name, nil) }

// newMachineOn creates a machine on a port of a network and starts it.
func newMachineOn(t *testing.T, r *release, name string, at *port) *machine {
	t.Helper()
	m := newDisk(t, r, name, at)
	t.Cleanup(m.remove)
	m.start()
	if state := m.exec("systemctl", "is-system-running").stdout; state != "running" {
		t.Fatalf("a new machine is %s:\n%s", state, m.exec("systemctl", "--failed", "--no-pager").stdout)
	}
	return m
}

// newDisk creates a machine that is off. The caller removes it.
func newDisk(t *testing.T, r *release, name string, at *port) *machine {
	t.Helper()
	needMachines(t)
	return newDiskOver(t, r.unpackedRoot(t), name, at)
}

// clone creates a machine that is off, with the files of m. That must be off, and stay so. The
// caller removes the clone.
func (m *machine) clone(name string, at *port) *machine {
	m.t.Helper()
	return newDiskOver(m.t, filepath.Join(m.dir, "disk")+":"+m.baseRoot, name, at)
}

func newDiskOver(t *testing.T, baseRoot, name string, at *port) *machine {
	t.Helper()
	m := &machine{t: t, name: name, dir: filepath.Join(workDir(), name), baseRoot: baseRoot, networkPort: at}
	for _, dir := range []string{"disk", "work", "root"} {
		if err := os.MkdirAll(filepath.Join(m.dir, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	how := fmt.Sprintf("lowerdir=%s,upperdir=%s/disk,workdir=%s/work", m.baseRoot, m.dir, m.dir)
	if err := syscall.Mount(namePrefix, m.root(), "overlay", 0, how); err != nil {
		t.Fatalf("mount an overlay on %s: %v", m.root(), err)
	}
	return m
}

// root returns the host's path of the machine's root. It does not have what the
// machine has mounted, such as /run.
func (m *machine) root() string { return filepath.Join(m.dir, "root") }

// path returns the host's path of a file of the machine.
func (m *machine) path(inside string) string { return filepath.Join(m.root(), inside) }

// start turns the machine on and waits until it has booted.
func (m *machine) start() {
	m.t.Helper()
	m.launch()
	eventually(m.t, m.name+" has started init", func() error {
		select {
		case <-m.exited:
			m.t.Fatalf("%s exited instead of booting:\n%s", m.name, m.console())
		default:
		}
		return m.findInit()
	})
	eventually(m.t, m.name+" has booted", func() error {
		switch s := m.exec("systemctl", "is-system-running"); s.stdout {
		case "running", "degraded": // a test may have made a unit fail
			return nil
		default:
			return fmt.Errorf("it is %q %s", s.stdout, s.stderr)
		}
	})
}

// launch starts systemd-nspawn in its own control groups.
func (m *machine) launch() {
	m.t.Helper()
	tools, err := tools()
	if err != nil {
		m.t.Fatal(err)
	}
	libraries, err := filepath.Glob(filepath.Join(tools, "usr/lib/*-linux-*"))
	if err != nil || len(libraries) != 1 {
		m.t.Fatalf("libraries of the tools: %v %v", libraries, err)
	}
	console, err := os.OpenFile(filepath.Join(m.dir, "console"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		m.t.Fatal(err)
	}
	defer console.Close()
	network := "--private-network"
	if m.networkPort != nil {
		network = "--network-namespace-path=/run/netns/" + m.networkPort.namespace
	}
	// IPAddressDeny= needs the capabilities and bpf.
	c := exec.Command("sh", "-ec", `for group in $GROUPS_OF_IT; do echo $$ >"$group/cgroup.procs"; done; exec "$@"`, "sh",
		filepath.Join(tools, "usr/bin/systemd-nspawn"), "--quiet", "--boot", "--directory="+m.root(), "--machine="+namePrefix+"-"+m.name,
		"--hostname="+m.name, "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off", "--timezone=off", "--console=read-only",
		"--capability=CAP_BPF,CAP_PERFMON,CAP_NET_ADMIN,CAP_IPC_LOCK", "--system-call-filter=bpf", network)
	if m.shared != "" {
		c.Args = append(c.Args, "--bind="+m.shared+":/mnt/shared")
	}
	c.Env = append(os.Environ(), "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "LD_LIBRARY_PATH="+libraries[0]+"/systemd:"+libraries[0],
		"GROUPS_OF_IT="+strings.Join(m.cgroups(), " "))
	c.Stdout, c.Stderr = console, console
	// The machine ends with the test, even if the test is killed.
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	for _, group := range m.cgroups() {
		if err := os.MkdirAll(group, 0o755); err != nil {
			m.t.Fatal(err)
		}
	}
	if err := c.Start(); err != nil {
		m.t.Fatal(err)
	}
	off := make(chan struct{})
	go func() {
		_ = c.Wait() // ProcessState has the result
		close(off)
	}()
	m.process, m.exited = c, off
}

// cgroups returns the machine's control groups, the one of version 2 first.
func (m *machine) cgroups() []string {
	groups, err := cgroupRoots()
	if err != nil {
		m.t.Fatal(err)
	}
	for i, h := range groups {
		groups[i] = filepath.Join(h, namePrefix, m.name)
	}
	return groups
}

// findInit looks for the child of systemd-nspawn that runs systemd.
func (m *machine) findInit() error {
	lists, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", m.process.Process.Pid))
	if err != nil {
		return err
	}
	for _, list := range lists {
		text, err := os.ReadFile(list)
		if err != nil {
			return err
		}
		for pid := range strings.FieldsSeq(string(text)) {
			comm, err := os.ReadFile("/proc/" + pid + "/comm")
			if err == nil && strings.TrimSpace(string(comm)) == "systemd" {
				number, err := strconv.Atoi(pid)
				m.initPID.Store(int64(number))
				return err
			}
		}
	}
	return errors.New("systemd-nspawn has no child that runs systemd")
}

// running reports whether the machine is on.
func (m *machine) running() bool {
	select {
	case <-m.exited:
		return false
	default:
		return m.initPID.Load() != 0
	}
}

// awaitOff waits until the machine is off, and removes its control groups.
func (m *machine) awaitOff() {
	m.t.Helper()
	select {
	case <-m.exited:
	case <-time.After(timeout):
		m.t.Errorf("%s does not shut down", m.name)
	}
	m.initPID.Store(0)
	for _, group := range m.cgroups() {
		if err := killCgroup(group); err != nil {
			m.t.Errorf("%s: %v", m.name, err)
		}
	}
}

// cutPower kills all processes of the machine at once.
func (m *machine) cutPower() {
	m.t.Helper()
	if err := os.WriteFile(filepath.Join(m.cgroups()[0], "cgroup.kill"), []byte("1"), 0); err != nil {
		m.t.Fatal(err)
	}
	m.awaitOff()
}

// powerOff shuts the machine down.
func (m *machine) powerOff() {
	m.t.Helper()
	const poweroff = 34 + 4 // SIGRTMIN+4
	if err := syscall.Kill(int(m.initPID.Load()), syscall.Signal(poweroff)); err != nil {
		m.t.Fatal(err)
	}
	m.awaitOff()
}

// reboot shuts the machine down and starts it again, because systemd-nspawn
// does not restart it.
func (m *machine) reboot() {
	m.t.Helper()
	m.run("systemctl", "reboot")
	m.awaitOff()
	m.start()
}

// remove turns the machine off and deletes it.
func (m *machine) remove() {
	if m.t.Failed() {
		m.logState()
		m.waitForInspection()
	}
	if m.running() {
		m.cutPower()
	}
	m.deleteDisk()
}

func (m *machine) deleteDisk() {
	if err := unmount(m.root()); err != nil {
		m.t.Error(err)
	}
	if err := os.RemoveAll(m.dir); err != nil {
		m.t.Error(err)
	}
}

// logState logs the state and the journal of a failed test's machine.
func (m *machine) logState() {
	journal := []string{"journalctl", "--no-pager", "--quiet", "-n", "120", "-o", "short-precise"}
	if m.running() {
		m.t.Logf("units of %s:\n%s", m.name, m.exec("systemctl", "--no-pager", "--full", "-n", "0", "status", "cleat*").stdout)
		m.t.Logf("journal of %s:\n%s", m.name, m.exec(append(journal, "-u", "cleat*", "-u", "patroni*", "-u", "haproxy*")...).stdout)
		return
	}
	output, err := exec.Command("chroot", append([]string{m.root()}, journal...)...).CombinedOutput()
	m.t.Logf("%s is off; its console:\n%s\nits journal (%v):\n%s", m.name, m.console(), err, output)
}

// waitForInspection keeps the machine of a failed test running if -keep is set.
func (m *machine) waitForInspection() {
	if !*keepMachines || !m.running() {
		return
	}
	fmt.Fprintf(os.Stderr, "lab: %s is up until Ctrl-C: nsenter -at %d\n", m.name, m.initPID.Load())
	select {} // the signal handler cleans up
}

func (m *machine) console() string {
	text, err := os.ReadFile(filepath.Join(m.dir, "console"))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// onEachRelease runs a test on a new machine of each Debian release.
func onEachRelease(t *testing.T, test func(t *testing.T, m *machine)) {
	t.Helper()
	for _, r := range []*release{trixie, bookworm} {
		t.Run(r.name, func(t *testing.T) { test(t, newMachine(t, r, "alone")) })
	}
}

// TestMachine_KeepsDiskAndJournal tests the machines that the other tests rely
// on.
func TestMachine_KeepsDiskAndJournal(t *testing.T) {
	onEachRelease(t, func(t *testing.T, m *machine) {
		id := m.run("cat", "/etc/machine-id")
		for n, end := range []func(){m.reboot, func() { m.powerOff(); m.start() }, func() { m.cutPower(); m.start() }} {
			m.sh("echo one >> /etc/boots; systemd-cat echo booted; journalctl --sync")
			end()
			if got := strings.Count(m.run("cat", "/etc/boots"), "one"); got != n+1 {
				t.Errorf("%d lines in the file after %d boots", got, n+1)
			}
			if got := strings.Count(m.run("journalctl", "--quiet", "-o", "cat"), "booted"); got != n+1 {
				t.Errorf("%d journal entries after %d boots", got, n+1)
			}
		}
		if again := m.run("cat", "/etc/machine-id"); len(id) != 32 || again != id {
			t.Errorf("the machine id was %q and is %q", id, again)
		}
	})
}
