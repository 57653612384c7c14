// SPDX-License-Identifier: Apache-2.0

// Package isolate runs a test program as root in network and mount namespaces of
// its own: every port is free there, and nothing leaves the machine.
package isolate

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// inside marks the process that runs in the new namespaces.
const inside = "CLEAT_TEST_ISOLATED"

// Main is for TestMain and does not return. Root's tests run in new namespaces,
// after prepare, which may be nil. Others run where they are; their tests skip
// what needs a namespace.
func Main(m *testing.M, prepare func() error) {
	if os.Getuid() != 0 {
		os.Exit(m.Run())
	}
	if os.Getenv(inside) == "" {
		os.Exit(again())
	}
	err := settle()
	if err == nil && prepare != nil {
		err = prepare()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "prepare the test's namespaces:", err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func again() int {
	c := exec.Command("/proc/self/exe", os.Args[1:]...)
	c.Env = append(os.Environ(), inside+"=1")
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := c.Run(); err != nil && c.ProcessState == nil {
		fmt.Fprintln(os.Stderr, "make namespaces for the test:", err)
		return 1
	}
	return c.ProcessState.ExitCode()
}

func settle() error {
	if text, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		return fmt.Errorf("ip link set lo up: %w: %s", err, text)
	}
	return syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "")
}
