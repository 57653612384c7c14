// SPDX-License-Identifier: Apache-2.0

package members_test

import (
	"os"
	"testing"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// TestMain lets the test binary run as cleatctl, for tests that set CLEATCTL_TEST_MAIN=1.
func TestMain(m *testing.M) {
	if os.Getenv("CLEATCTL_TEST_MAIN") == "1" {
		os.Exit(ctl.Main(append([]string{"cleatctl"}, os.Args[1:]...), os.Stdin, os.Stdout, os.Stderr))
	}
	os.Exit(ctltest.Suite{M: m, Main: ctl.Main}.Run())
}
