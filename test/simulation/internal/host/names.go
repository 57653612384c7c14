// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// opened returns the inode of a descriptor, or nil if it is not on this disk.
func (d *Disk) opened(fd int) *inode {
	var s unix.Stat_t
	must(unix.Fstat(fd, &s))
	if at, known := d.find(s.Ino); known && s.Dev == device {
		return d.inodes[at]
	}
	path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
	must(err)
	if strings.HasPrefix(path, "/proc/") { // it tells of the real machine, and differs from run to run
		blank(fd)
	}
	_, path, found := strings.Cut(path+"/", "/"+filepath.Base(d.Dir)+"/")
	if !found {
		return nil
	}
	return d.add(strings.TrimSuffix(path, "/"), &s)
}

// device is the file system of all disks.
var device uint64

func (d *Disk) find(number uint64) (at int, known bool) {
	return slices.BinarySearchFunc(d.inodes, number, func(n *inode, number uint64) int { return cmp.Compare(n.number, number) })
}

func (d *Disk) add(path string, s *unix.Stat_t) *inode {
	n := &inode{number: s.Ino, path: path, mode: fs.FileMode(s.Mode).Perm()}
	if s.Mode&unix.S_IFMT == unix.S_IFDIR {
		n.mode |= fs.ModeDir
	}
	at, _ := d.find(s.Ino)
	d.inodes, device = slices.Insert(d.inodes, at, n), s.Dev
	return n
}

// list returns the files and directories that exist now, parents first. It is called at
// each sync of a directory, and package os would take a tenth of a run's time for it.
func (d *Disk) list() []entry {
	all := d.appendEntries(make([]entry, 0, len(d.entries)+8), unix.AT_FDCWD, filepath.Base(d.Dir), "")
	slices.SortFunc(all, byPath)
	return all
}

// appendEntries appends what is below a directory, whose own path ends in prefix.
func (d *Disk) appendEntries(all []entry, parent int, name, prefix string) []entry {
	dir, err := unix.Openat(parent, name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(err)
	defer unix.Close(dir)
	var buffer [4096]byte
	for {
		n, err := unix.Getdents(dir, buffer[:])
		must(err)
		if n == 0 {
			return all
		}
		// A record: inode number (8 bytes), offset (8), length (2), type (1), name and zeros.
		for rest := buffer[:n]; len(rest) > 0; rest = rest[binary.NativeEndian.Uint16(rest[16:]):] {
			name, kind := rest[19:19+bytes.IndexByte(rest[19:], 0)], rest[18]
			if kind != unix.DT_REG && kind != unix.DT_DIR || string(name) == "." || string(name) == ".." {
				continue
			}
			n := d.named(dir, prefix, name, binary.NativeEndian.Uint64(rest))
			all = append(all, entry{n.path, n})
			if kind == unix.DT_DIR {
				all = d.appendEntries(all, dir, string(name), n.path+"/")
			}
		}
	}
}

// named returns the inode of a directory's entry, and notes its path.
func (d *Disk) named(dir int, prefix string, name []byte, number uint64) *inode {
	at, known := d.find(number)
	if !known {
		var s unix.Stat_t
		must(unix.Fstatat(dir, string(name), &s, 0))
		return d.add(prefix+string(name), &s)
	}
	n := d.inodes[at]
	if rest, same := strings.CutPrefix(n.path, prefix); !same || rest != string(name) {
		n.path = prefix + string(name)
	}
	return n
}
