// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"slices"
	"strings"
	"syscall"
)

// A pod does not own its volume. The mount point belongs to root. With fsGroup, the kubelet
// gives every file to that group with read and write access, and sets the setgid bit of the
// directories; volumes without fsGroup support are open to all. Only the pod mounts them.

// volume describes a data directory that is the mount point of such a volume.
type volume struct {
	gid uint32
}

// findVolume returns nil if dir is an ordinary directory. Outside a pod, a group that has
// a name may have other users.
func (e *examination) findVolume(dir fs.FileInfo) *volume {
	gid, mode := groupOf(dir), dir.Mode()
	_, unnamed := user.LookupGroupId(fmt.Sprint(gid))
	switch fsGroup := mode&fs.ModeSetgid != 0 && mode.Perm()&0o070 == 0o070 && e.memberInGroup(gid); {
	case e.inPod && (fsGroup || ownerOf(dir) == 0 && mode.Perm() == 0o777), fsGroup && unnamed != nil && mode.Perm()&0o002 == 0:
		return &volume{gid}
	}
	return nil
}

// memberInGroup uses this process's groups while the member is down.
func (e *examination) memberInGroup(gid uint32) bool {
	path := "/proc/self/status"
	if e.pid != 0 {
		path = e.proc("status")
	}
	text, _ := os.ReadFile(path) // unreadable: it is in no group
	for line := range strings.Lines(string(text)) {
		if name, ids, _ := strings.Cut(line, ":"); (name == "Gid" || name == "Groups") && slices.Contains(strings.Fields(ids), fmt.Sprint(gid)) {
			return true
		}
	}
	return false
}

// shares reports whether the member may use a file through the volume's group, as it does
// after its uid has changed.
func (v *volume) shares(file fs.FileInfo) bool {
	return v != nil && groupOf(file) == v.gid && file.Mode().Perm()&0o060 == 0o060
}

// exposes reports whether anybody but the member has access to a file.
func (v *volume) exposes(file fs.FileInfo) bool {
	if v != nil && groupOf(file) == v.gid {
		return file.Mode().Perm()&0o007 != 0
	}
	return file.Mode().Perm()&0o077 != 0
}

func groupOf(info fs.FileInfo) uint32 { return info.Sys().(*syscall.Stat_t).Gid }
