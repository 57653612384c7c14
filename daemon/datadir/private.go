// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// makePrivate takes the permissions of the group and of others from the directories with data,
// and from everything in them. The directory itself keeps its mode: it may be a mount point,
// or hold the socket. So do the files of another user, which this one may reach only through
// the group, as with Kubernetes' fsGroup.
func (d *Dir) makePrivate() {
	for _, root := range []string{"state", "raft", "pki", agentDir, joiningDir, movingDir, keptDir} {
		_ = fs.WalkDir(os.DirFS(d.path), root, func(name string, entry fs.DirEntry, err error) error {
			if err != nil || entry.Type() == fs.ModeSymlink {
				return nil // whoever needs the file has better advice
			}
			info, err := entry.Info()
			if err == nil && info.Mode()&0o077 != 0 && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() {
				_ = os.Chmod(filepath.Join(d.path, name), info.Mode()&^0o077) // some file systems have no modes
			}
			return nil
		})
	}
}
