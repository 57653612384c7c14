// SPDX-License-Identifier: Apache-2.0

//go:build integration

package main

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
)

// activate starts cleatd by socket activation, with systemd-socket-activate.
func activate(t *testing.T, dir, names string, listen ...string) *process {
	t.Helper()
	if _, err := exec.LookPath("systemd-socket-activate"); err != nil && os.Geteuid() != 0 {
		t.Skip("there is no systemd-socket-activate: apt-get install systemd") // as root `make test-all` has installed it
	}
	args := []string{"--fdname=" + names, "--setenv=CLEAT_TEST_MAIN", "--setenv=CLEATD_INIT_IF_EMPTY"}
	for _, l := range listen {
		args = append(args, "-l", l)
	}
	args = append(args, os.Args[0], "--data-dir", filepath.Join(dir, "data"), "--socket", filepath.Join(dir, "own.sock"))
	p := launch(t, nil, "systemd-socket-activate", args...)
	p.socket = listen[0]
	p.await("Listening on " + regexp.QuoteMeta(listen[len(listen)-1]))
	caller, err := net.Dial("unix", p.socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = caller.Close() })
	return p
}

func TestSocketActivation_RefusesUnknownNames(t *testing.T) {
	dir := t.TempDir()
	p := activate(t, dir, "cellar", filepath.Join(dir, "s.sock"))
	p.await(`inherited socket "cellar"`)
	if got := p.code(); got != 2 {
		t.Errorf("exit code %d, want 2", got)
	}
}

func TestSocketActivation_ServesInheritedSockets(t *testing.T) {
	dir := t.TempDir()
	socket := filepath.Join(dir, "inherited.sock")
	address := freeAddress(t)
	p := activate(t, dir, "socket:client", socket, address).ready()
	p.await(`client=` + regexp.QuoteMeta(address))
	if _, err := p.client().Put(limited(t), "foo", "bar"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "own.sock")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("cleatd opened a socket beside the inherited one: %v", err)
	}
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
	if _, err := os.Stat(socket); err != nil {
		t.Errorf("the inherited socket does not exist: %v", err)
	}
}

// All sockets of a unit have the same name, so their order identifies them.
func TestSocketActivation_OneUnitHoldsAllNetworkListeners(t *testing.T) {
	dir := t.TempDir()
	client, peer := freeAddress(t), freeAddress(t)
	p := activate(t, dir, "socket:net:net", filepath.Join(dir, "s.sock"), client, peer).ready()
	p.await(`peer=` + regexp.QuoteMeta(peer) + ` .*client=` + regexp.QuoteMeta(client))
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
	ca := freeAddress(t)
	three := activate(t, dir, "socket:net:net:net", filepath.Join(dir, "t.sock"), client, peer, ca).ready()
	three.await(`peer=` + regexp.QuoteMeta(peer) + ` .*ca=` + regexp.QuoteMeta(ca) + ` .*client=` + regexp.QuoteMeta(client))
	if code := three.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
	four := activate(t, dir, "socket:net:net:net:net", filepath.Join(dir, "u.sock"), freeAddress(t), freeAddress(t), freeAddress(t), freeAddress(t))
	four.await(`4 inherited sockets are called "net", but it stands for the client, the peer and the CA listener`)
	if code := four.code(); code != 2 {
		t.Errorf("exit code %d, want 2", code)
	}
}
