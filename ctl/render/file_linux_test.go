// SPDX-License-Identifier: Apache-2.0

package render

import (
	"bytes"
	"errors"
	"testing"

	"golang.org/x/sys/unix"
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

	old, fresh := f.file(t, "old", "new", "", ""), f.file(t, "fresh", "new", "", "")
	save(t, old.Path, "old")
	must(t, unix.Setxattr(f.dir, "system.posix_acl_default", acl, 0))
	must(t, f.Once(t.Context(), []File{old, fresh}))
	for path, want := range map[string]error{old.Path: unix.ENODATA, fresh.Path: nil} {
		if _, err := unix.Getxattr(path, name, got); !errors.Is(err, want) {
			t.Errorf("with a default ACL, reading that of %s: %v, want %v", path, err, want)
		}
	}
}
