// SPDX-License-Identifier: Apache-2.0

//go:build integration

package systemd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestAsOwner_HasNoRightsOfRoot(t *testing.T) {
	const nobody = 65534
	dir := t.TempDir()
	if err := errors.Join(os.Chown(dir, nobody, nobody), syscall.Setgroups([]int{0})); err != nil { // as under sudo
		t.Skipf("the test needs root: %v", err)
	}
	secret := filepath.Join(dir, "secret")
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.WriteFile(secret, nil, 0o640)); err != nil {
		t.Fatal(err)
	}
	read := func() error { _, err := os.ReadFile(secret); return err }
	err := AsOwner(dir, func() error {
		err := errors.Join(os.WriteFile(filepath.Join(dir, "new"), nil, 0o600), AsCaller(read))
		err = errors.Join(err, AsReader(func() error {
			beside := make(chan error)
			go func() { beside <- read() }()
			if err := <-beside; !errors.Is(err, fs.ErrPermission) {
				t.Errorf("reading it on another goroutine: %v", err)
			}
			return read()
		}))
		if err := read(); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("reading a file of the group root: %v", err)
		}
		return err
	})
	if groups, _ := os.Getgroups(); err != nil || os.Geteuid() != 0 || !slices.Equal(groups, []int{0}) {
		t.Errorf("%v; afterwards it is user %d in the groups %v", err, os.Geteuid(), groups)
	}
}

// readSquashed fails for root as NFS does, and succeeds for any other user.
func readSquashed() error {
	if user, _ := unix.SetfsuidRetUid(-1); user == 0 {
		return fs.ErrPermission
	}
	return nil
}

func TestAsReader_ReadsWhatOnlyTheOwnerCan(t *testing.T) {
	const nobody = 65534
	dir := t.TempDir()
	if err := os.Chown(dir, nobody, nobody); err != nil {
		t.Skipf("the test needs root: %v", err)
	}
	read := func() error { return AsReader(readSquashed) }
	if err := AsOwner(dir, func() error { return errors.Join(read(), AsCaller(read)) }); err != nil {
		t.Errorf("in a restore: %v", err)
	}
	if err := read(); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("without sudo: %v", err)
	}

	ReadAlsoAsOwner(dir)
	defer func() { secondReader.User = 0 }()
	if err := read(); err != nil {
		t.Errorf("with --output: %v", err)
	}
	if readSquashed() == nil {
		t.Error("the thread has kept the owner")
	}
}
