// SPDX-License-Identifier: Apache-2.0

package render

import (
	"bytes"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/durable"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestFile_CheckExecutesTheCandidate(t *testing.T) {
	f := newFixture(t)
	file := f.file(t, "a", "#!/bin/sh\n", "{} --test", "")
	file.Mode = 0o750
	must(t, f.Once(t.Context(), []File{file}))
}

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

func TestFile_KeepsItsACL(t *testing.T) {
	const name, nobody = "system.posix_acl_access", "\xff\xff\xff\xff"
	// user::rw-, user:12:r--, group::---, mask::r--, other::---
	acl := []byte("\x02\x00\x00\x00" + "\x01\x00\x06\x00" + nobody + "\x02\x00\x04\x00\x0c\x00\x00\x00" + "\x04\x00\x00\x00" + nobody + "\x10\x00\x04\x00" + nobody + "\x20\x00\x00\x00" + nobody)
	f := newFixture(t)
	file := f.file(t, "a", "new", "", "")
	save(t, file.Path, "old")
	if err := unix.Setxattr(file.Path, name, acl, 0); err != nil {
		t.Skipf("the file system has no ACLs: %v", err)
	}
	must(t, f.Once(t.Context(), []File{file}))
	got := make([]byte, len(acl))
	if _, err := unix.Getxattr(file.Path, name, got); err != nil || !bytes.Equal(got, acl) {
		t.Errorf("the ACL is %x, %v", got, err)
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
