// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package packages checks the files of the deb and rpm packages in dist: contents,
// programs, licences, units, manual pages and shell completion. packaging/lab
// installs and upgrades the packages on booted machines.
//
// Build the packages first, then run one test:
//
//	make packages && go test -tags integration ./test/packages -v -run Units
//
// A missing package or program fails the test with the command that brings it.
package packages

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// dist is the directory of the packages.
const dist = "../../dist"

// packagePath returns this architecture's package: "deb" or "rpm".
func packagePath(t *testing.T, kind string) string {
	t.Helper()
	arch := map[string]string{"deb": runtime.GOARCH, "rpm": map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]}[kind]
	found, err := filepath.Glob(filepath.Join(dist, "cleat*"+arch+"."+kind))
	if err != nil || len(found) != 1 {
		t.Fatalf("%d packages in dist for %s: make %s", len(found), arch, kind)
	}
	return found[0]
}

// needProgram skips the test if a program is missing. As root, make setup
// installs it, so that the test fails.
func needProgram(t *testing.T, program, from string) {
	t.Helper()
	_, err := exec.LookPath(program)
	if err != nil && os.Geteuid() == 0 {
		t.Fatalf("%s is not installed: apt-get install %s", program, from)
	}
	if err != nil {
		t.Skipf("%s is not installed: apt-get install %s", program, from)
	}
}

// runCommand runs a command that must succeed, and returns its stdout and stderr.
func runCommand(t *testing.T, name string, args ...string) (string, string) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s %s: %v\n%s%s", name, strings.Join(args, " "), err, &stdout, &stderr)
	}
	return stdout.String(), stderr.String()
}

// unpackedDeb returns the directory with the unpacked deb package, which all
// tests share.
func unpackedDeb(t *testing.T) string {
	t.Helper()
	needProgram(t, "dpkg-deb", "dpkg")
	unpackOnce.Do(func() { runCommand(t, "dpkg-deb", "-x", packagePath(t, "deb"), unpackRoot) })
	return unpackRoot
}

var (
	unpackOnce sync.Once
	unpackRoot string
)

func TestMain(m *testing.M) {
	var err error
	unpackRoot, err = os.MkdirTemp("", "cleat-packages-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	code := m.Run()
	_ = os.RemoveAll(unpackRoot) // leftovers stay with other temporary files
	os.Exit(code)
}
