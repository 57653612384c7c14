// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package upgrade opens what released versions have written with the present
// programs: data directories with either kind of raft log, a backup, a client's
// context, an exported cluster key and a configuration file.
//
// testdata has folders for data formats, named by their numbers. testdata/1 was
// written by commit 31eb6d5, testdata/3 by cbde841, testdata/4 by 913e5f9, testdata/5
// by 2cc0430, testdata/6 by e4b014e, testdata/7 by bc2e46b4, testdata/8 by cf12ff6c,
// testdata/9 by a4aa3df7, testdata/10 by 7cc5b9c7, testdata/11 by 8705b00a, testdata/12 by
// efbbce89 and testdata/13 by 77cc9e35. A new format gets a folder in the same way:
//
//	bash testdata/write.sh BIN FORMAT
//
// Two scripts have made the archives beside these folders. Those of testdata/write-waiting.sh are
// data directories of 0.1.0 that now wait for a cluster. Those of testdata/write-clusters.sh are
// clusters of three members with format 1, written by 31eb6d5 and 0.1.0.
//
// Certificates, tokens and audit records end at some date. A cleatd that starts
// later issues itself a new certificate and forgets what has ended, so the tests
// expect only what must still be there. With the program of the fault tests, whose
// clock can be moved (make faulty), they also look at all of it, as on the day when
// it was written. The CA itself ends after ten years, and no client connects then:
// the data of format 1 can be opened at today's date until December 2036.
package upgrade

import (
	"os"
	"strings"
	"testing"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/daemon/command"
)

// asProgram has the test binary be cleatd or cleatctl, so that the tests run the
// present source without a build of their own.
const asProgram = "CLEAT_TEST_PROGRAM"

func TestMain(m *testing.M) {
	name := os.Getenv(asProgram)
	_ = os.Unsetenv(asProgram)
	for _, variable := range os.Environ() { // the programs take nothing from who runs the tests
		name, _, _ := strings.Cut(variable, "=")
		if strings.HasPrefix(name, "ETCDCTL_") || strings.HasPrefix(name, "CLEATCTL_") || strings.HasPrefix(name, "CLEATD_") {
			_ = os.Unsetenv(name)
		}
	}
	switch name {
	case "cleatd":
		os.Exit(command.Build{Version: "upgraded"}.Main(os.Args, os.Stderr))
	case "cleatctl":
		os.Exit(ctl.Main(os.Args, os.Stdin, os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}
