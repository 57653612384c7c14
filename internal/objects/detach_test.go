// SPDX-License-Identifier: Apache-2.0

//go:build integration

package objects

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

func TestDetach_KeepsTheFileSystemUserOfItsCaller(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const nobody = 65534
	runtime.LockOSThread() // the thread exits with the test
	if err := unix.Setfsuid(nobody); err != nil {
		t.Fatal(err)
	}
	if user, err := Detach(t.Context(), "", func(Gate) (int, error) { return unix.SetfsuidRetUid(-1) }); err != nil || user != nobody {
		t.Errorf("the operation runs as %d, %v", user, err)
	}
}
