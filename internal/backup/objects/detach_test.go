// SPDX-License-Identifier: Apache-2.0

//go:build integration

package objects

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/filesystem"
)

func TestDetach_KeepsTheFileSystemUserOfItsCaller(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const nobody = 65534
	filesystem.AsUser(filesystem.User{User: nobody, Group: nobody}, func() {
		user, err := Detach(t.Context(), "", func(Gate) (int, error) { return unix.SetfsuidRetUid(-1) })
		if err != nil || user != nobody {
			t.Errorf("the operation runs as %d, %v", user, err)
		}
	})
}
