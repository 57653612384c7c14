// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package session runs the command-line clients as users do, with the built programs.
// The scripts in testdata run with cleatctl, with etcdctl 3.7 and with Debian's
// etcdctl 3.4, against cleatd over its socket and over mutual TLS. They also run
// against etcd, to show that they expect what etcd does. The tests named TestEtcdctl
// compare the output of cleatctl and etcdctl byte for byte; the others are user
// stories of several commands, such as a login or a restore.
//
// The programs come from make build and make peers. One test runs with
//
//	go test -tags integration ./test/session -run TestEtcdctl_SameOutputOfWatch
package session

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

var (
	longLeases = flag.Bool("long-leases", false, "run the scripts with leases of 10 and 60 seconds instead of 5, and etcdctl's check perf, which takes a minute")
	allForms   = flag.Bool("all-forms", false, "read from cleatd in every output form")
	renewals   = flag.Int("renewals", 3, "how often the renewal test renews a certificate")
)

// The programs, relative to the module's root.
const (
	cleatd    = "bin/cleatd"
	cleatctl  = "bin/cleatctl"
	etcd      = ".build/peers/server"
	etcdctl   = ".build/peers/etcdctl"
	etcdutl   = ".build/peers/etcdutl"
	debianCtl = "/usr/bin/etcdctl"

	debianEtcd = ".build/peers/etcd-debian"
)

// TestMain removes the settings and contexts of the user who runs the tests.
func TestMain(m *testing.M) {
	for _, variable := range os.Environ() {
		if strings.HasPrefix(variable, "ETCDCTL_") || strings.HasPrefix(variable, "CLEATCTL_") {
			name, _, _ := strings.Cut(variable, "=")
			_ = os.Unsetenv(name)
		}
	}
	_ = os.Setenv("XDG_CONFIG_HOME", "/nonexistent")
	os.Exit(m.Run())
}

// program returns the path of a program. Without root a test skips itself if
// Debian's etcdctl is missing, which make setup installs for root.
func program(t testing.TB, name string) string {
	t.Helper()
	if !filepath.IsAbs(name) {
		return testprocess.Program(t, name)
	}
	if _, err := os.Stat(name); err != nil && os.Geteuid() != 0 {
		t.Skip("Debian's etcdctl is missing: apt-get install etcd-client")
	} else if err != nil {
		t.Fatalf("%v: apt-get install etcd-client", err)
	}
	return name
}
