// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"os"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/cleatd/cleat/test/support/ctltest"
)

// TestMain lets the test binary run as cleatctl in the scripts.
func TestMain(m *testing.M) {
	testscript.Main(ctltest.Suite{M: m, Main: Main}, map[string]func(){
		"cleatctl": func() { os.Exit(Main(os.Args, os.Stdin, os.Stdout, os.Stderr)) },
	})
}

// These scripts test what needs a shell but no member. Those that need a member
// are in test/session.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{Dir: "testdata", RequireExplicitExec: true})
}
