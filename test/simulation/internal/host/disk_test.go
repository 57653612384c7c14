// SPDX-License-Identifier: Apache-2.0

package host

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/durable"
)

func create(p *Process, name, text string) *os.File {
	path := filepath.Join(p.Dir, name)
	must(durable.WriteFile(path, []byte(text)))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(err)
	return f
}

// outcomes counts what a file contains after main and a power loss.
func outcomes(name string, main func(*Process) error) map[string]int {
	found := map[string]int{}
	for range 20 {
		m := newTestMachine()
		must(run(m, main))
		m.PowerOff()
		text, err := os.ReadFile(filepath.Join(m.Disk.Dir, name))
		if err != nil {
			text = []byte("missing")
		}
		found[string(text)]++
	}
	return found
}

func TestDisk_ARepeatedSyncDoesNotSaveWhatTheFailedOneLost(t *testing.T) {
	found := outcomes("file", func(p *Process) error {
		f := create(p, "file", "old")
		_, err := f.WriteAt([]byte("new"), 0)
		heal := p.Machine.Disk.Inject(DiskFault{Fails: syscall.EIO, SyncsOnly: true})
		_ = f.Sync() // it fails
		heal()
		return errors.Join(err, f.Sync())
	})
	if found["old"] == 0 {
		t.Errorf("found %v", found)
	}
}

func TestDisk_ASyncedTruncationStays(t *testing.T) {
	found := outcomes("file", func(p *Process) error {
		f := create(p, "file", "old")
		return errors.Join(f.Truncate(0), f.Truncate(3), f.Sync())
	})
	if found["old"] > 0 {
		t.Errorf("found %v", found)
	}
}

func TestDisk_ASecondSyncWaitsForTheFirst(t *testing.T) {
	found := outcomes("file", func(p *Process) error {
		f := create(p, "file", "old")
		_, err := f.WriteAt([]byte("new"), 0)
		go f.Sync()
		time.Sleep(time.Microsecond)
		return errors.Join(err, f.Sync())
	})
	if found["old"] > 0 {
		t.Errorf("found %v", found)
	}
}

func TestDisk_AFailedSyncLosesTheWritesOfAWriteOnlyFile(t *testing.T) {
	found := outcomes("file", func(p *Process) error {
		f, err := os.OpenFile(create(p, "file", "old.").Name(), os.O_WRONLY, 0)
		must(err)
		_, first := f.WriteAt([]byte("new"), 0)
		heal := p.Machine.Disk.Inject(DiskFault{Fails: syscall.EIO, SyncsOnly: true})
		_ = f.Sync() // it fails
		heal()
		_, second := f.WriteAt([]byte("!"), 3)
		return errors.Join(first, second, f.Sync())
	})
	if found["old!"] == 0 || found["old."] > 0 {
		t.Errorf("found %v", found)
	}
}

func TestFile_BesideTheDisksHasTheSimulatedTime(t *testing.T) {
	path := filepath.Join(Root, "backup")
	must(run(newTestMachine(), func(p *Process) error {
		return errors.Join(create(p, "file", "").Close(), os.WriteFile(path, []byte("data"), 0o600))
	}))
	info, err := os.Stat(path)
	must(err)
	if age := time.Since(info.ModTime()); age.Abs() > time.Second {
		t.Errorf("a new file is %s old", age)
	}
}
