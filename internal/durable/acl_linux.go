// SPDX-License-Identifier: Apache-2.0

package durable

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// copyACL gives a file the POSIX ACL of the one at path. If that has none, the file
// loses the one that it inherited from its directory.
func copyACL(path string, to *os.File) error {
	const name, largest = "system.posix_acl_access", 64 << 10
	acl := make([]byte, largest)
	size, err := unix.Getxattr(path, name, acl)
	if errors.Is(err, unix.ENODATA) {
		if err := unix.Fremovexattr(int(to.Fd()), name); err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.ENOTSUP) {
			return fmt.Errorf("remove the inherited ACL of %s: %w", path, err)
		}
	}
	if err != nil {
		return nil // no file, no ACL, or a file system without them
	}
	if err := unix.Fsetxattr(int(to.Fd()), name, acl[:size], 0); err != nil {
		return fmt.Errorf("copy the ACL of %s: %w", path, err)
	}
	return nil
}
