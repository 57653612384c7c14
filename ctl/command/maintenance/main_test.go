// SPDX-License-Identifier: Apache-2.0

package maintenance_test

import (
	"os"
	"testing"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestMain(m *testing.M) {
	os.Exit(ctltest.Suite{M: m, Main: ctl.Main}.Run())
}
