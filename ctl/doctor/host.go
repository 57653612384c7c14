// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/internal/cgroup"
	"github.com/cleatd/cleat/internal/duration"
	"github.com/cleatd/cleat/internal/filesystem"
)

const (
	fsyncs       = 48                     // measured writes
	fsyncBytes   = 4 << 10                // the size of a typical log entry
	slowFsync    = 10 * time.Millisecond  // median
	stalledFsync = 500 * time.Millisecond // maximum; a leader that stalls for longer is replaced
	minOpenFiles = 4096
	minMemory    = 256 << 20
)

func (e *examination) directory() {
	if e.dataDir == "" {
		e.add(Skipped, "directory", "", "the data directory is unknown")
		return
	}
	info, err := os.Stat(e.dataDir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && e.Status == nil:
		e.add(OK, "directory", "", "%s does not exist yet; the first start creates it", e.dataDir)
		e.dataDir = ""
		return
	case err != nil:
		e.noPermission("directory", err)
		return
	case !info.IsDir():
		e.add(Fault, "directory", "set data-dir to a directory", "%s is not a directory", e.dataDir)
		return
	}
	before, owner := len(e.Findings), ownerOf(info)
	uid, known := e.memberUID()
	access := fmt.Sprintf("is accessible only to its owner, uid %d", owner)
	e.volume = e.findVolume(info)
	if e.volume != nil {
		owner = uid
		if !known {
			owner = uint32(os.Getuid())
		}
		access = fmt.Sprintf("is a volume that uid %d and group %d can use", owner, e.volume.gid)
	} else if info.Mode().Perm()&0o077 != 0 {
		e.add(Fault, "directory", "chmod 0700 "+e.dataDir, "other users can access %s (mode %04o), which contains private keys", e.dataDir, info.Mode().Perm())
	}
	if known && owner != uid {
		e.add(Fault, "directory", fmt.Sprintf("chown -R %d %s", uid, e.dataDir), "%s belongs to uid %d, but the member runs as uid %d", e.dataDir, owner, uid)
	}
	if err := e.foreignFiles(owner); err != nil {
		e.noPermission("directory", err)
		return
	}
	if len(e.Findings) == before {
		e.add(OK, "directory", "", "%s %s", e.dataDir, access)
	}
}

// foreignFiles finds files of other users, which remain when cleatd was started
// or a snapshot was restored as another user.
func (e *examination) foreignFiles(owner uint32) error {
	first, n := "", 0
	err := filepath.WalkDir(e.dataDir, func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed in the meantime
		}
		if err != nil {
			return err
		}
		if entry.IsDir() && entry.Name() == "lost+found" { // the file system's own
			return fs.SkipDir
		}
		if info, err := entry.Info(); err == nil && path != e.dataDir && ownerOf(info) != owner && !e.volume.shares(info) {
			n++
			if first == "" {
				first = path
			}
		}
		return nil
	})
	if n > 0 {
		e.add(Fault, "directory", fmt.Sprintf("chown -R %d %s", owner, e.dataDir), "files in the data directory that do not belong to uid %d: %d, such as %s", owner, n, first)
	}
	return err
}

func ownerOf(info fs.FileInfo) uint32 { return info.Sys().(*syscall.Stat_t).Uid }

func (e *examination) memberUID() (uint32, bool) {
	info, err := os.Stat(e.proc(""))
	if e.pid == 0 || err != nil {
		return 0, false
	}
	return ownerOf(info), true
}

func (e *examination) disk() {
	if e.dataDir == "" {
		e.add(Skipped, "disk", "", "the data directory is unknown")
		return
	}
	free, _, err := filesystem.Space(e.dataDir)
	if err != nil {
		e.noPermission("disk", err)
		return
	}
	if e.settings["reserve-bytes"] == "0" {
		e.add(Warning, "disk", "remove reserve-bytes from the settings", "no disk space is reserved (reserve-bytes = 0), so the member stops when the disk is full")
	}
	took, err := measureFsync(e.dataDir)
	if err != nil {
		e.noPermission("disk", err)
		return
	}
	median, worst := took[len(took)/2], took[len(took)-1]
	const advice = "use a local SSD that is not shared with other programs: every write waits for the disks of a majority"
	measured := fmt.Sprintf("%s free; fsync takes %s (median), %s (maximum)", humanize.Bytes(uint64(free)), duration.Round(median), duration.Round(worst))
	switch {
	case worst > stalledFsync:
		e.add(Warning, "disk", advice, "%s, long enough to cause a leader election", measured)
	case median > slowFsync:
		e.add(Warning, "disk", advice, "%s, which is slow", measured)
	default:
		e.add(OK, "disk", "", "%s", measured)
	}
}

// measureFsync returns the sorted latencies of some synced writes.
func measureFsync(dir string) (took []time.Duration, err error) {
	f, err := os.CreateTemp(dir, ".doctor")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := os.Remove(f.Name()); err != nil { // now, so that nothing is left if this program is killed
		return nil, err
	}
	block := make([]byte, fsyncBytes)
	for range fsyncs {
		start := time.Now()
		if _, err := f.Write(block); err != nil {
			return nil, err
		}
		if err := f.Sync(); err != nil {
			return nil, err
		}
		took = append(took, time.Since(start))
	}
	slices.Sort(took)
	return took, nil
}

func (e *examination) memory() {
	machine := e.readNumber("proc/meminfo", "MemTotal:") << 10
	limit, source := machine, "the machine has"
	if group := cgroup.MemoryLimit(e.root, strconv.Itoa(e.pid)); group > 0 && group < machine {
		limit, source = group, "the cgroup is limited to"
	}
	set, _ := strconv.ParseInt(e.settings["memory-bytes"], 10, 64) // zero if unknown
	measured := fmt.Sprintf("%s %s", source, humanize.IBytes(uint64(limit)))
	if e.pid > 0 {
		measured += fmt.Sprintf(", the member uses %s", humanize.IBytes(uint64(e.readNumber(filepath.Join("proc", fmt.Sprint(e.pid), "status"), "VmRSS:")<<10)))
	}
	switch {
	case machine == 0:
		e.add(Skipped, "memory", "", "/proc/meminfo does not show the total memory")
	case set > limit:
		e.add(Fault, "memory", "lower memory-bytes, or remove it from the settings", "memory-bytes is %s, but %s: the kernel would throttle or kill the member", humanize.IBytes(uint64(set)), measured)
	case limit < minMemory:
		e.add(Warning, "memory", "add memory, or raise the limit", "%s, which is little", measured)
	default:
		e.add(OK, "memory", "", "%s", measured)
	}
}

// readNumber returns the first number in the line that begins with a word, zero
// if there is none.
func (e *examination) readNumber(path, word string) int64 {
	text, _ := os.ReadFile(filepath.Join(e.root, path))
	for line := range strings.Lines(string(text)) {
		if rest, found := strings.CutPrefix(line, word); found && len(strings.Fields(rest)) > 0 {
			n, _ := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
			return n
		}
	}
	return 0
}

func (e *examination) openFiles() {
	if e.pid == 0 {
		e.add(Skipped, "files", "", "the limit of open files is only known while the member runs")
		return
	}
	limit := e.readNumber(filepath.Join("proc", fmt.Sprint(e.pid), "limits"), "Max open files")
	open, err := os.ReadDir(e.proc("fd"))
	switch {
	case limit == 0 || err != nil:
		e.add(Skipped, "files", "", "the open files of process %d are not readable: run as root", e.pid)
	case limit < minOpenFiles || int64(len(open)) > limit/5*4:
		e.add(Warning, "files", "raise LimitNOFILE in cleatd.service", "%d of at most %d files and connections are open", len(open), limit)
	default:
		e.add(OK, "files", "", "%d of at most %d files and connections are open", len(open), limit)
	}
}
