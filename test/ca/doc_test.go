// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package ca uses a cluster's CA with other vendors' clients: smallstep's step, and the
// ACME clients lego and certbot. The cluster has three members, which answer in turn.
//
// ACME's http-01 connects to port 80, so for root the tests run in a network of their
// own with their own /etc/hosts. Without root, the tests that need it are skipped. The
// programs come from make build, make tools and make setup.
package ca

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/isolate"
)

// acmeNames are the host names in ACME requests, with their addresses.
var acmeNames = map[string]string{"lego.example.internal": "127.0.0.21", "certbot.example.internal": "127.0.0.22"}

func TestMain(m *testing.M) {
	if address := os.Getenv(handshakeAddress); address != "" {
		if err := runHandshakes(address); err != nil {
			fmt.Fprintln(os.Stderr, "ca: handshakes:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	isolate.Main(m, mountHosts)
}

// mountHosts replaces /etc/hosts in the tests' namespace.
func mountHosts() error {
	dir, err := os.MkdirTemp("", "cleat")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // the mount keeps the file alive
	text := "127.0.0.1 localhost\n"
	for name, address := range acmeNames {
		text += address + " " + name + "\n"
	}
	hosts := filepath.Join(dir, "hosts")
	if err := os.WriteFile(hosts, []byte(text), 0o644); err != nil {
		return err
	}
	return syscall.Mount(hosts, "/etc/hosts", "", syscall.MS_BIND, "")
}

// installed returns the path of a program from a Debian package.
func installed(t testing.TB, program string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root has a network of its own, where port 80 is free")
	}
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatalf("%v: run make setup", err)
	}
	return path
}

// run runs a program and returns its output.
func run(t testing.TB, env []string, path string, args ...string) (string, error) {
	t.Helper()
	c := exec.CommandContext(t.Context(), path, args...)
	c.Env = append(os.Environ(), env...)
	text, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", filepath.Base(path), strings.Join(args, " "), err, text)
	}
	return string(text), err
}
