// SPDX-License-Identifier: Apache-2.0

package host

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// descriptor is an open file or Unix socket of a process.
type descriptor struct {
	process *Process
	inode   *inode // nil: it is not on the machine's disk
	created bool   // it is a file beside all disks, as on a file server
}

var descriptors []descriptor // by number

func descriptorOf(fd uintptr) descriptor {
	if fd >= uintptr(len(descriptors)) {
		return descriptor{}
	}
	return descriptors[fd]
}

// beforeSyscall takes the time of the disk, and returns its error.
func beforeSyscall(trap uintptr, args [4]uintptr) syscall.Errno {
	if trap == unix.SYS_CLOSE {
		if args[0] < uintptr(len(descriptors)) {
			descriptors[args[0]] = descriptor{}
		}
		return 0
	}
	p := kernel.enter(nil)
	defer kernel.enter(p)
	d, fd, file := p.Machine.Disk, int(args[0]), descriptorOf(args[0]).inode
	switch trap {
	case unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2, unix.SYS_UNLINKAT, unix.SYS_LINKAT, unix.SYS_MKDIRAT:
		return d.change(p, nil)
	case unix.SYS_COPY_FILE_RANGE, unix.SYS_SENDFILE, unix.SYS_SPLICE:
		return unix.ENOSYS // Go then reads and writes
	}
	if trap == unix.SYS_BIND || trap == unix.SYS_OPENAT && args[2]&unix.O_CREAT != 0 {
		return d.create()
	}
	if file == nil {
		return 0
	}
	switch trap {
	case unix.SYS_READ, unix.SYS_PREAD64:
		d.read(file, int(args[2]))
	case unix.SYS_LSEEK:
		if d.HidesHoles && args[2] >= unix.SEEK_DATA {
			return unix.EINVAL
		}
	case unix.SYS_WRITE:
		return d.write(p, file, fd, position(fd)+int64(args[2]))
	case unix.SYS_PWRITE64:
		return d.write(p, file, fd, int64(args[3]+args[2]))
	case unix.SYS_FALLOCATE:
		d.notePreallocation(fd, int64(args[2]+args[3]))
		return d.write(p, file, fd, int64(args[2]+args[3]))
	case unix.SYS_FTRUNCATE:
		if cut := len(file.synced) - int(args[1]); cut > 0 {
			defer file.wrote(int64(args[1]), cut) // the file may grow again before its next sync
		}
		return d.change(p, file)
	case unix.SYS_FSYNC, unix.SYS_FDATASYNC:
		return d.sync(p, file, fd)
	}
	return 0
}

// afterSyscall records what a successful call has opened or written.
func afterSyscall(trap uintptr, args [4]uintptr, result uintptr) {
	p := kernel.enter(nil)
	defer kernel.enter(p)
	switch file := descriptorOf(args[0]).inode; {
	case trap == unix.SYS_OPENAT:
		file = p.Machine.Disk.opened(int(result))
		open(result, descriptor{p, file, file == nil && args[2]&unix.O_CREAT != 0 && isSimulated(int(result))})
		if file != nil && file.countOpen() > maxOpens {
			p.end(fmt.Errorf("it spins: it has opened %s %d times without waiting", file.path, maxOpens))
		}
		touch(result)
	case trap == unix.SYS_UNLINKAT, trap == unix.SYS_RENAMEAT, trap == unix.SYS_RENAMEAT2, trap == unix.SYS_TRUNCATE, trap == unix.SYS_FTRUNCATE:
		p.Machine.Disk.measured = false
	case trap == unix.SYS_ACCEPT4, trap == unix.SYS_CONNECT, trap == unix.SYS_BIND:
		if trap != unix.SYS_ACCEPT4 {
			result = args[0]
		}
		open(result, descriptor{process: p})
	case file == nil && (trap == unix.SYS_WRITE || trap == unix.SYS_PWRITE64):
		touch(args[0])
	case file == nil:
	case trap == unix.SYS_FCHMOD:
		file.mode = file.mode&^fs.ModePerm | fs.FileMode(args[1]).Perm()
	case trap == unix.SYS_WRITE:
		file.wrote(position(int(args[0]))-int64(result), int(result))
	case trap == unix.SYS_PWRITE64:
		file.wrote(int64(args[3]), int(result))
	}
}

// isSimulated reports whether a descriptor is that of a file on the simulation's file system.
func isSimulated(fd int) bool {
	var s unix.Stat_t
	must(unix.Fstat(fd, &s))
	return s.Dev == device && s.Mode&unix.S_IFMT == unix.S_IFREG
}

// touch dates a file beside the disks by the true clock. By the real machine's, a backup in
// progress would look abandoned. Nothing reads the times of the files on a disk.
func touch(fd uintptr) {
	if descriptorOf(fd).created {
		now := unix.NsecToTimespec(time.Now().UnixNano())
		must(unix.UtimesNano(fmt.Sprint("/proc/self/fd/", fd), []unix.Timespec{now, now}))
	}
}

// maxOpens is how often a file may be opened in one instant. A loop that retries without
// a pause would stop the clock.
const maxOpens = 5000

// countOpen returns how often the file has been opened since the clock last advanced.
func (n *inode) countOpen() int {
	if now := Now(); now != n.openedAt {
		n.openedAt, n.opens = now, 0
	}
	n.opens++
	return n.opens
}

func open(fd uintptr, d descriptor) {
	for uintptr(len(descriptors)) <= fd {
		descriptors = append(descriptors, descriptor{})
	}
	descriptors[fd] = d
}

func position(fd int) int64 {
	at, err := unix.Seek(fd, 0, io.SeekCurrent)
	must(err)
	return at
}

func statfs(s *syscall.Statfs_t) {
	p := kernel.enter(nil)
	defer kernel.enter(p)
	size, free := uint64(p.Machine.Disk.Size())/sectorBytes, uint64(p.Machine.Disk.measure())/sectorBytes
	s.Bsize, s.Frsize, s.Blocks, s.Bfree, s.Bavail = sectorBytes, sectorBytes, size, free, free
}

// closeFiles closes what a process has open. The numbers stay in use, because the
// finalizers of its files may close them later.
func closeFiles(p *Process) {
	for fd, d := range descriptors {
		if d.process == p {
			_ = unix.Flock(fd, unix.LOCK_UN) // a mapping would keep the lock; most files have none
			blank(fd)
			descriptors[fd] = descriptor{}
		}
	}
}

// blank replaces what a descriptor has open by the null device.
func blank(fd int) {
	null, err := unix.Open(os.DevNull, unix.O_RDONLY, 0)
	must(err)
	must(unix.Dup3(null, fd, unix.O_CLOEXEC))
	must(unix.Close(null))
}
