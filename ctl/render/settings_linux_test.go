// SPDX-License-Identifier: Apache-2.0

package render

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// A reload would take a folder without files and without an error for an empty one, and
// stop rendering.
func TestDir_ReportsMissingPermissions(t *testing.T) {
	dir := t.TempDir()
	save(t, filepath.Join(dir, "a.toml"), "")
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	defer os.Chmod(dir, 0o700) // for its removal
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for _, mode := range []fs.FileMode{0o644, 0o311, 0} { // not searchable, not listable, neither
		if err := os.Chmod(dir, mode); err != nil {
			t.Fatal(err)
		}
		const nobody = 65534
		_ = unix.Setfsuid(nobody) // changes this thread, and only for root, which could read anything
		files, err := ReadFolder(dir)
		_ = unix.Setfsuid(os.Geteuid())
		if !errors.Is(err, fs.ErrPermission) {
			t.Errorf("mode %04o: got %v, %v", mode, files, err)
		}
	}
}
