// SPDX-License-Identifier: Apache-2.0

package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"strconv"
)

// Owner is a user ID and a group ID, as for os.Chown.
type Owner struct{ UID, GID int }

// KeepOwner leaves a replaced file with its owner, and a new one with the caller.
var KeepOwner = Owner{-1, -1}

// LookupOwner finds a user, by name or ID, with the user's primary group.
func LookupOwner(name string) (Owner, error) {
	found, err := user.Lookup(name)
	if err != nil {
		found, err = user.LookupId(name)
		if err != nil {
			return KeepOwner, fmt.Errorf("user %q does not exist on this machine", name)
		}
	}
	uid, uidErr := strconv.Atoi(found.Uid)
	gid, gidErr := strconv.Atoi(found.Gid)
	return Owner{uid, gid}, errors.Join(uidErr, gidErr)
}

// SetAccess gives the file an owner, and the mode and ACL of the file that it replaces.
// The given mode is that of a new file. A pipe or a device keeps its own.
func (f *File) SetAccess(mode fs.FileMode, owner Owner) error {
	if f.direct {
		return nil
	}
	if old, err := os.Stat(f.path); err == nil {
		mode = old.Mode().Perm()
		if owner == KeepOwner {
			owner = OwnerOf(old)
		}
	}
	created, err := f.Stat()
	if err != nil {
		return err
	}
	if owner != KeepOwner && owner != OwnerOf(created) {
		if err := f.Chown(owner.UID, owner.GID); err != nil {
			return fmt.Errorf("set the owner to user %d and group %d: %w: run the command as root", owner.UID, owner.GID, err)
		}
	}
	if err := copyACL(f.path, f.File); err != nil {
		return err
	}
	return f.Chmod(mode) // after Chown: the new owner's group must not read it before
}
