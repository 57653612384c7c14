// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/duration"
)

func TestDirectory_OwnerAndMode(t *testing.T) {
	dir := t.TempDir()
	p := &examination{Status: &admin.StatusResponse{}, root: "/", dataDir: filepath.Join(dir, "data"), pid: os.Getpid()}
	p.directory()
	p.expect(t, "one that is gone", "skipped directory: stat "+p.dataDir)
	writeFile(t, p.dataDir, "", 0o600)
	p.directory()
	p.expect(t, "a file", "fault directory: "+p.dataDir+" is not a directory: set data-dir")
	if err := os.Remove(p.dataDir); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(p.dataDir, "state", "1"), "", 0o600)
	p.directory()
	p.expect(t, "a good one", "ok directory: ")
	if err := os.Chmod(p.dataDir, 0o750); err != nil {
		t.Fatal(err)
	}
	p.directory()
	p.expect(t, "an open one", "fault directory: other users can access "+p.dataDir+" (mode 0750), which contains private keys: chmod 0700 "+p.dataDir)
	fresh := &examination{dataDir: filepath.Join(dir, "none")}
	fresh.directory()
	fresh.disk()
	fresh.expect(t, "before the first start", "the first start creates it", "skipped disk: ")
}

func TestDisk_IsMeasuredWithoutLeavingFiles(t *testing.T) {
	p := &examination{dataDir: t.TempDir(), settings: map[string]string{"reserve-bytes": "0"}}
	p.disk()
	if findings := findingsText(p.Findings); !strings.Contains(findings, " free; fsync takes ") || !strings.Contains(findings, "warning disk: no disk space is reserved") {
		t.Error(findings)
	}
	if left, err := os.ReadDir(p.dataDir); err != nil || len(left) > 0 {
		t.Errorf("%v, %v", left, err)
	}
	for d, want := range map[time.Duration]string{1234567: "1.23ms", 987: "987ns", 12345678901: "12.3s", 0: "0s"} {
		if got := duration.Round(d).String(); got != want {
			t.Errorf("%v is shown as %s, want %s", d, got, want)
		}
	}
}

func TestLimits_OfMemoryAndOpenFiles(t *testing.T) {
	p := &examination{root: t.TempDir(), pid: 7, settings: map[string]string{}}
	writeFile(t, filepath.Join(p.root, "proc/meminfo"), "MemFree: 1 kB\nMemTotal:        8388608 kB\n", 0o600)
	writeFile(t, filepath.Join(p.root, "proc/7/status"), "VmRSS:	   2048 kB\n", 0o600)
	writeFile(t, filepath.Join(p.root, "proc/7/limits"), "Limit  Soft  Hard\nMax open files            5000                 6000                 files\n", 0o600)
	writeFile(t, filepath.Join(p.root, "proc/7/fd/0"), "", 0o600)
	p.memory()
	p.openFiles()
	p.expect(t, "alone", "ok memory: the machine has 8.0 GiB, the member uses 2.0 MiB", "ok files: 1 of at most 5000 files and connections are open")
	writeFile(t, filepath.Join(p.root, "proc/7/cgroup"), "0::/system.slice/cleatd.service\n", 0o600)
	writeFile(t, filepath.Join(p.root, "sys/fs/cgroup/system.slice/cleatd.service/memory.max"), "max\n", 0o600)
	writeFile(t, filepath.Join(p.root, "sys/fs/cgroup/system.slice/memory.max"), fmt.Sprintln(1<<30), 0o600)
	p.settings["memory-bytes"] = fmt.Sprint(1 << 30)
	p.memory()
	p.expect(t, "in a group", "ok memory: the cgroup is limited to 1.0 GiB")
	p.settings["memory-bytes"] = fmt.Sprint(2 << 30)
	p.memory()
	p.expect(t, "more than there is", "fault memory: memory-bytes is 2.0 GiB, but the cgroup is limited to 1.0 GiB")
	writeFile(t, filepath.Join(p.root, "sys/fs/cgroup/system.slice/cleatd.service/memory.high"), fmt.Sprintln(512<<20), 0o600)
	p.memory()
	p.expect(t, "MemoryHigh=", "fault memory: memory-bytes is 2.0 GiB, but the cgroup is limited to 512 MiB")
	writeFile(t, filepath.Join(p.root, "proc/7/limits"), "Max open files            1024                 6000                 files\n", 0o600)
	p.openFiles()
	p.expect(t, "few files", "warning files: 1 of at most 1024 files and connections are open: raise LimitNOFILE")
	p.pid = 0
	p.openFiles()
	p.expect(t, "a member that is down", "skipped files: ")
}
