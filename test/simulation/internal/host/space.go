// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
)

const (
	// largeDisk is the size of a disk that never fills.
	largeDisk = 1 << 30
	// smallDiskRate is the bytes a second that a small disk writes. It is scaled down like
	// its size, or the disk would fill between two of a member's checks.
	smallDiskRate = 8 << 20
)

// space counts the blocks of a small disk. Files may be sparse.
type space struct {
	// OnRefusal is called with a write that does not fit, and OnPreallocation before each
	// fallocate. They may be nil.
	OnRefusal, OnPreallocation func(path string, bytes int64)
	// OnMeasurement is called with each statfs. It may be nil.
	OnMeasurement func()

	size     int64 // zero: it never fills
	foreign  int64 // what other programs take
	used     int64 // by the machine's files
	measured bool  // nothing was freed since used was counted
}

// Resize gives the disk a size in bytes. With zero it never fills.
func (d *Disk) Resize(bytes int64) { d.size, d.used, d.measured = roundUp(bytes), d.Used(""), true }

// Size returns the size in bytes.
func (d *Disk) Size() int64 {
	if d.size == 0 {
		return largeDisk
	}
	return d.size
}

// Free returns how many bytes can be written.
func (d *Disk) Free() int64 {
	if d.size == 0 {
		return largeDisk * 9 / 10
	}
	if !d.measured {
		d.used, d.measured = d.Used(""), true
	}
	return max(0, d.size-d.foreign-d.used)
}

// measure is Free for a process.
func (d *Disk) measure() int64 {
	if d.OnMeasurement != nil {
		d.OnMeasurement()
	}
	return d.Free()
}

// Used returns the bytes that the files below a directory take.
func (d *Disk) Used(dir string) (bytes int64) {
	found, _ := os.ReadDir(filepath.Join(d.Dir, dir)) // it may be missing
	for _, f := range found {
		if path := filepath.Join(dir, f.Name()); f.IsDir() {
			bytes += d.Used(path)
		} else {
			bytes += d.allocatedBy(path)
		}
	}
	return bytes
}

// Files returns the total length of the files that match a pattern, and how many they are.
func (d *Disk) Files(pattern string) (bytes int64, count int) {
	paths, err := filepath.Glob(filepath.Join(d.Dir, pattern))
	must(err)
	for _, path := range paths {
		info, err := os.Lstat(path)
		must(err)
		bytes += info.Size()
	}
	return bytes, len(paths)
}

// Fill lets another program take all but some bytes of a small disk, until heal is first called.
func (d *Disk) Fill(leave int64) (heal func()) {
	taken := max(0, d.Free()-roundUp(leave))
	d.foreign += taken
	return func() { d.foreign, taken = d.foreign-taken, 0 }
}

// allocate reports whether a file can grow to an end. It takes a sparse file to have
// its hole at the end.
func (d *Disk) allocate(fd int, end int64) bool {
	if d.size == 0 {
		return true
	}
	more := growth(fd, end)
	if more > max(0, d.size-d.foreign-d.used) && more > d.Free() { // used is never too small, and counting is slow
		if d.OnRefusal != nil {
			d.OnRefusal(descriptorOf(uintptr(fd)).inode.name(), more)
		}
		return false
	}
	d.used += more
	return true
}

func (d *Disk) notePreallocation(fd int, end int64) {
	if d.size > 0 && d.OnPreallocation != nil {
		d.OnPreallocation(descriptorOf(uintptr(fd)).inode.name(), growth(fd, end))
	}
}

func growth(fd int, end int64) int64 {
	var s syscall.Stat_t
	must(syscall.Fstat(fd, &s))
	return max(0, roundUp(end)-s.Blocks*512)
}

// allocatedBy returns a file's share of the blocks, which it has with its other names.
func (d *Disk) allocatedBy(path string) int64 {
	var s syscall.Stat_t
	must(syscall.Lstat(filepath.Join(d.Dir, path), &s))
	return s.Blocks * 512 / int64(s.Nlink)
}

// writeTo creates the file anew, as sparse as it was.
func (n *inode) writeTo(path string) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, n.mode.Perm())
	must(err)
	defer f.Close()
	data, zeros := n.synced, make([]byte, sectorBytes)
	for bytes.HasSuffix(data, zeros) {
		data = data[:len(data)-sectorBytes]
	}
	_, err = f.Write(data)
	must(err)
	must(f.Truncate(int64(len(n.synced))))
	if allocated := min(n.allocated, int64(len(n.synced))); allocated > 0 {
		must(syscall.Fallocate(int(f.Fd()), 0, 0, allocated))
	}
}

func roundUp(bytes int64) int64 { return (bytes + sectorBytes - 1) / sectorBytes * sectorBytes }
