// SPDX-License-Identifier: Apache-2.0

//go:build integration && linux

package render

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/durable"
)

func TestFile_KeepsItsGroupUnlessOneIsNamed(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can change the owner of a file")
	}
	f := newFixture(t)
	file := f.file(t, "a", "new", "", "")
	for owner, want := range map[string]durable.Owner{"root": {GID: 34}, "root:root": {}, "54321": {UID: 54321, GID: 34}, "54321:54322": {UID: 54321, GID: 54322}} {
		save(t, file.Path, "old")
		must(t, os.Chown(file.Path, 12, 34))
		must(t, file.SetAccess(owner, "0640"))
		must(t, f.Once(t.Context(), []File{file}))
		info, err := os.Stat(file.Path)
		must(t, err)
		if got := durable.OwnerOf(info); got != want || !file.holds([]byte("new")) {
			t.Errorf("%s: %v, want %v", owner, got, want)
		}
	}
}

func TestFile_IsOverwrittenIfItIsAMountPoint(t *testing.T) {
	f := newFixture(t)
	file := f.file(t, "a", `{{getv "/a"}}`, "", "echo >> DIR/runs")
	file.Mode = 0o640
	save(t, file.Path, "")
	save(t, f.dir+"/host", "old")
	runtime.LockOSThread() // the thread exits with the test, and its namespace with it
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Skipf("only root can mount a file: %v", err)
	}
	must(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	must(t, unix.Mount(f.dir+"/host", file.Path, "", unix.MS_BIND, ""))
	defer func() { must(t, unix.Unmount(file.Path, 0)) }()
	for _, text := range []string{"longer", "s"} {
		f.store.put("/a", text)
		must(t, f.Once(t.Context(), []File{file}))
		f.want(t, "host", text)
	}
	if !file.holds([]byte("s")) {
		t.Error("the file has another mode")
	}

	must(t, unix.Mount("", file.Path, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	f.store.put("/a", "refused")
	if err := f.Once(t.Context(), []File{file}); err == nil || !strings.Contains(err.Error(), "write into the mounted file") {
		t.Errorf("a read-only mount: %v", err)
	}
	f.want(t, "runs", "\n\n") // not after the failure
}

func TestFile_IsWrittenWithoutRoot(t *testing.T) {
	const user = 54321
	f := newFixture(t)
	own, mounted := f.file(t, "own", "new", "", ""), f.file(t, "mounted", "new", "", "")
	own.Owner, own.keepGroup = durable.Owner{UID: user, GID: user}, true
	mounted.Mode = 0o666
	for _, path := range []string{own.Path, mounted.Path, f.dir + "/host"} {
		save(t, path, "old")
	}
	runtime.LockOSThread() // the thread exits with the test, and its namespace and IDs with it
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil || os.Getuid() != 0 {
		t.Skipf("only root can mount a file: %v", err)
	}
	must(t, errors.Join(os.Chmod(filepath.Dir(f.dir), 0o755), os.Chmod(f.dir, 0o777), os.Chmod(f.dir+"/host", 0o666), os.Chown(own.Path, user, 34)))
	must(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	must(t, unix.Mount(f.dir+"/host", mounted.Path, "", unix.MS_BIND, ""))
	defer func() { must(t, unix.Unmount(mounted.Path, 0)) }()
	become := func(id uintptr) { // syscall.Seteuid would change all threads
		for _, call := range []uintptr{unix.SYS_SETRESGID, unix.SYS_SETRESUID} {
			if _, _, errno := unix.RawSyscall(call, ^uintptr(0), id, ^uintptr(0)); errno != 0 {
				t.Fatal(errno)
			}
		}
	}
	become(user)
	defer become(0)
	for _, file := range []File{own, mounted} {
		if _, err := file.replace(t.Context(), []byte("new")); err != nil || !file.holds([]byte("new")) {
			t.Errorf("%s: %v", file.Path, err)
		}
	}
}
