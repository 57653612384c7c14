// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package lab tests the packages on Debian machines that boot systemd: install,
// start, reload, upgrade, power loss and removal, as administrators do them.
//
// A machine is a systemd-nspawn container with a complete Debian, whose init is
// the release's own systemd; the host needs none. Its root is an overlay over a
// file system that is built once and cached, so that a new machine takes a
// second. It has its own network, alone or on a bridge with others.
//
// `make lab` builds the packages that users get and runs the tests. Most run on
// trixie (systemd 257) and bookworm (252); the others say why one is enough.
//
// The test of the memory limit boots no machine. It runs the packaged programs in
// memory cgroups of the host. Neither does the comparison with etcd in such cgroups,
// which `make compare-memory` runs on the programs in bin and .build/peers.
//
// A power loss is cgroup.kill: no process can react, but the kernel still writes
// its page cache. test/crash and the tests of raft and kv show that fsync is
// called where it must be.
//
// Everything that a run creates outside its directory has "cleat-lab" in its
// name. It is removed at the end, or by the next run. Only one run at a time uses
// a host.
//
// Run one test as root with
//
//	make lab LAB='-run Upgrade'
//	go test -tags integration ./packaging/lab -v -run Upgrade -keep   # packages are built already
//
// A failure logs the units and the journal of its machines; -keep leaves them
// running and prints how to enter them. Without root the tests are skipped. As
// root, a host that cannot boot machines fails the run with the reason.
package lab

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// namePrefix begins the names of everything that a run makes outside its own
// directory.
const namePrefix = "cleat-lab"

// timeout is how long a step may take. It is generous because test machines are
// loaded.
const timeout = 60 * time.Second

var (
	transcriptFile = flag.String("session", "", "write the commands and output of the three-machine cluster to this file")
	keepMachines   = flag.Bool("keep", false, "with -v: leave the machines of a failed test running until Ctrl-C")
)

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(run(m))
}

// run removes leftovers before and after the tests, also when it is
// interrupted.
func run(m *testing.M) int {
	if os.Geteuid() != 0 {
		return m.Run() // each test skips itself with the reason
	}
	if err := checkRequirements(); err != nil {
		fmt.Fprintln(os.Stderr, "lab:", err)
		return 1
	}
	unlock, err := lockHost()
	if err != nil {
		fmt.Fprintln(os.Stderr, "lab:", err)
		return 1
	}
	defer unlock()
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, os.Interrupt, syscall.SIGTERM)
	go func() {
		<-ended
		_ = cleanUp() // the next run removes what is left
		os.Exit(130)
	}()
	if err := cleanUp(); err != nil {
		fmt.Fprintln(os.Stderr, "lab: remove leftovers of an earlier run:", err)
		return 1
	}
	code := m.Run()
	if err := cleanUp(); err != nil {
		fmt.Fprintln(os.Stderr, "lab: clean up:", err)
		return 1
	}
	return code
}

// skipReason says why tests without root are skipped.
const skipReason = "only root may boot machines: sudo make lab"

// checkRequirements returns why this host cannot boot machines, or nil.
func checkRequirements() error {
	if _, err := cgroupRoots(); err != nil {
		return err
	}
	for program, from := range map[string]string{"ip": "iproute2", "nsenter": "util-linux", "nft": "nftables", "perl": "perl", "dpkg": "dpkg"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("machines need %s: apt-get install %s", program, from)
		}
	}
	try := exec.Command("true")
	try.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC}
	if err := try.Run(); err != nil {
		return fmt.Errorf("machines need namespaces, and this root may not make any (%w): run it on a machine of its own, or in a container with docker run --privileged", err)
	}
	return nil
}

// lockHost waits until no other run uses the same names and cache.
func lockHost() (unlock func(), err error) {
	if err := os.MkdirAll("/run/lock", 0o755); err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(filepath.Join("/run/lock", namePrefix), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		fmt.Fprintln(os.Stderr, "lab: waiting for another run on this machine to end")
		err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX)
		if err != nil {
			return nil, fmt.Errorf("lock %s: %w", lock.Name(), err)
		}
	} else if err != nil {
		return nil, fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	return func() { _ = lock.Close() }, nil // which releases the lock
}

// withTimeout returns a context that ends after the timeout.
func withTimeout(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// eventually repeats try until it succeeds, and fails the test with the last
// error after the timeout.
func eventually(t testing.TB, what string, try func() error) {
	t.Helper()
	deadline, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		err := try()
		if err == nil {
			return
		}
		select {
		case <-deadline.Done():
			t.Fatalf("timeout after %v: %s: %v", timeout, what, err)
		case <-tick.C:
		}
	}
}
