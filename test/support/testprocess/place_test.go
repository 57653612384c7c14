// SPDX-License-Identifier: Apache-2.0

package testprocess

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
)

// A member's port is unbound while the member is down, and other test processes run meanwhile.
func TestFreeAddress_IsReservedInOtherProcesses(t *testing.T) {
	const variable = "CLEAT_TEST_RESERVED"
	if address := os.Getenv(variable); address != "" {
		if reserve(address) {
			t.Errorf("a second process has reserved %s", address)
		}
		return
	}
	other := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	other.Env = append(os.Environ(), variable+"="+FreeAddress(t))
	runtime.GC()
	if output, err := other.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, output)
	}
}
