// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// network is a bridge in its own namespace that connects machines.
type network struct {
	t               *testing.T
	bridgeNamespace string
	ports           int
}

// port is a machine's connection to the network. Its interface is in a
// namespace that outlives the machine's reboots.
type port struct {
	network    *network
	namespace  string
	bridgeSide string // interface on the bridge
	address    string
}

func newNetwork(t *testing.T) *network {
	t.Helper()
	needMachines(t)
	n := &network{t: t, bridgeNamespace: namePrefix + "-hub"}
	n.addNamespace(n.bridgeNamespace)
	n.ip("-n", n.bridgeNamespace, "link", "add", "bridge", "type", "bridge")
	n.ip("-n", n.bridgeNamespace, "link", "set", "bridge", "up")
	return n
}

// addPort adds a port. The first machine gets 10.0.0.1.
func (n *network) addPort() *port {
	n.t.Helper()
	n.ports++
	p := &port{n, fmt.Sprint(namePrefix, "-", n.ports), fmt.Sprint("port", n.ports), fmt.Sprint("10.0.0.", n.ports)}
	n.addNamespace(p.namespace)
	n.ip("-n", n.bridgeNamespace, "link", "add", p.bridgeSide, "type", "veth", "peer", "name", "eth0", "netns", p.namespace)
	n.ip("-n", n.bridgeNamespace, "link", "set", p.bridgeSide, "master", "bridge", "up")
	n.ip("-n", p.namespace, "link", "set", "lo", "up")
	n.ip("-n", p.namespace, "addr", "add", p.address+"/24", "dev", "eth0")
	n.ip("-n", p.namespace, "link", "set", "eth0", "up")
	return p
}

// cut disconnects the port until heal.
func (p *port) cut() (heal func()) {
	p.network.t.Helper()
	p.network.ip("-n", p.network.bridgeNamespace, "link", "set", p.bridgeSide, "down")
	return func() { p.network.ip("-n", p.network.bridgeNamespace, "link", "set", p.bridgeSide, "up") }
}

func (n *network) addNamespace(space string) {
	n.t.Helper()
	n.ip("netns", "add", space)
	n.t.Cleanup(func() { n.ip("netns", "del", space) })
}

func (n *network) ip(args ...string) {
	n.t.Helper()
	if output, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		n.t.Errorf("ip %s: %v: %s", strings.Join(args, " "), err, output)
	}
}

// dialUnix connects to a Unix socket of the machine, as root.
func (m *machine) dialUnix(ctx context.Context, path string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", fmt.Sprintf("/proc/%d/root%s", m.initPID.Load(), path))
}

// dialTCP connects to an address from the machine's network namespace.
func (m *machine) dialTCP(ctx context.Context, address string) (net.Conn, error) {
	return inNamespace(fmt.Sprintf("/proc/%d/ns/net", m.initPID.Load()), func() (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
}

// dial connects from the port's address, which needs no machine.
func (p *port) dial(ctx context.Context, address string) (net.Conn, error) {
	return inNamespace("/run/netns/"+p.namespace, func() (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
}

// listen accepts connections to a TCP port at the port's address.
func (p *port) listen(number int) net.Listener {
	p.network.t.Helper()
	l, err := inNamespace("/run/netns/"+p.namespace, func() (net.Listener, error) {
		return net.Listen("tcp", fmt.Sprint(p.address, ":", number))
	})
	if err != nil {
		p.network.t.Fatal(err)
	}
	return l
}

// inNamespace opens a socket in a network namespace. The socket stays in the
// namespace of the thread that opened it.
func inNamespace[S any](path string, open func() (S, error)) (socket S, err error) {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return socket, err
	}
	defer home.Close()
	away, err := os.Open(path)
	if err != nil {
		runtime.UnlockOSThread()
		return socket, err
	}
	defer away.Close()
	if err := unix.Setns(int(away.Fd()), unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return socket, err
	}
	socket, err = open()
	if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back != nil {
		return socket, errors.Join(err, back) // the locked thread ends with its goroutine
	}
	runtime.UnlockOSThread()
	return socket, err
}

func TestNetwork_CutAndReconnect(t *testing.T) {
	n := newNetwork(t)
	a, b := newMachineOn(t, trixie, "a", n.addPort()), newMachineOn(t, bookworm, "b", n.addPort())
	b.run("systemd-run", "--unit=echo", "-p", "Type=exec", "systemd-socket-activate", "-l", "10.0.0.2:7", "--inetd", "-a", "cat")
	connect := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		conn, err := a.dialTCP(ctx, "10.0.0.2:7")
		if err == nil {
			err = conn.Close()
		}
		return err
	}
	eventually(t, "a connects to b", connect)
	heal := b.networkPort.cut()
	if err := connect(); err == nil {
		t.Error("a connects to b over a cut port")
	}
	heal()
	eventually(t, "a connects to b again", connect)
}
