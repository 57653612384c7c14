// SPDX-License-Identifier: Apache-2.0

package filesystem

import (
	"cmp"
	"fmt"
	"syscall"
)

// [Space] measures a file system as df does. Package disk of the daemon decides
// what follows from the result.

// Space returns the bytes that an unprivileged user can still write to the file system
// at path, and its size.
func Space(path string) (free, total int64, err error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		return 0, 0, fmt.Errorf("free disk space of %s: %w", path, err)
	}
	free, total = inBytes(&st)
	return free, total, nil
}

// inBytes converts blocks, whose size is Frsize. Bsize is the best size of a transfer,
// which is 256 blocks on virtiofs.
func inBytes(st *syscall.Statfs_t) (free, total int64) {
	block := int64(cmp.Or(st.Frsize, st.Bsize))
	return int64(st.Bavail) * block, int64(st.Blocks) * block
}
