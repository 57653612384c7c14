// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"net"
	"slices"
	"syscall"
)

// [IsTransient] decides whether waiting may cure the error of a file or an address.
// Such an error never wraps ErrConfig, after which systemd does not restart cleatd.
//

// IsTransient reports whether a host name does not resolve, or a system call has failed for another
// reason than the name or the permissions.
func IsTransient(err error) bool {
	errno, failedCall := errors.AsType[syscall.Errno](err)
	_, unresolved := errors.AsType[*net.DNSError](err)
	return unresolved || failedCall && !slices.Contains(wrongName, errno)
}

// wrongName has the errors that waiting does not cure. A path that is read-only from the
// start is more likely outside the unit's writable paths than on a failed disk.
var wrongName = []syscall.Errno{
	syscall.ENOENT, syscall.ENOTDIR, syscall.EISDIR, syscall.EEXIST, syscall.ELOOP, syscall.ENAMETOOLONG,
	syscall.EACCES, syscall.EPERM, syscall.EROFS, syscall.EINVAL, syscall.EAFNOSUPPORT,
}
