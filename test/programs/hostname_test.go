// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Debian's installer maps the host name to 127.0.1.1.
func TestHostName_OnLoopbackIsReported(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root has mounts of its own")
	}
	dir := testprocess.TempDir(t)
	if err := os.WriteFile(dir+"/hosts", []byte("127.0.0.1 localhost\n127.0.1.1 store1\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount(dir+"/hosts", "/etc/hosts", "", syscall.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Unmount("/etc/hosts", 0) }) // the namespace is the test program's
	const warning = "resolves to the loopback address 127.0.1.1"
	cleatd, cleatctl := testprocess.Program(t, "bin/cleatd"), testprocess.Program(t, "bin/cleatctl")
	m := start(t, "--advertise=store1")
	m.Await(t, warning, 1)
	for _, args := range [][]string{
		{cleatd, "check", "--data-dir", m.DataDir(), "--socket", m.Socket(), "--advertise", "store1"},
		{cleatctl, "--socket", m.Socket(), "status"},
		{cleatctl, "--socket", m.Socket(), "invite"},
	} {
		testprocess.Eventually(t, fmt.Sprint(args, " warns"), func() error {
			if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil || !strings.Contains(string(out), warning) {
				return fmt.Errorf("%v: %s", err, out)
			}
			return nil
		})
	}
}
