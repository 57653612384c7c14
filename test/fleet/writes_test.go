// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// holder is a directory that holds a write.
type holder struct {
	cluster string
	name    string // of its member; "" for a kept directory
}

// A condition tells whether the holders of a write suffice. More holders never make
// it false.
type condition func([]holder) bool

func isHeld(holders []holder) bool { return len(holders) > 0 }

// survivesRollback is the condition under which raft cannot overwrite a write after a
// member of the cluster has forgotten what it confirmed.
func survivesRollback(cluster string) condition {
	return func(holders []holder) bool {
		names := map[string]bool{}
		for _, h := range holders {
			if h.cluster != cluster {
				return true
			}
			if h.name != "" {
				names[h.name] = true
			}
		}
		return len(names) > len(founders)/2
	}
}

// checkWrites checks rule 1.
func (f *fleet) checkWrites() {
	if lost := f.failing(isHeld); len(lost) > 0 {
		f.t.Fatalf("rule 1: no directory holds %v", lost)
	}
}

// excuse ends the protection of the writes that fail a condition.
func (f *fleet) excuse(c condition) {
	if excused := f.failing(c); len(excused) > 0 {
		f.note("no longer protected: %v", excused)
		f.protected = slices.DeleteFunc(f.protected, func(key string) bool { return slices.Contains(excused, key) })
	}
}

// failing returns the protected writes that fail a condition. It asks the running
// members first, and reads copies of the disks only while some remain.
func (f *fleet) failing(c condition) []string {
	remaining := slices.Clone(f.protected)
	holders := map[string][]holder{}
	add := func(h holder, keys map[string]bool) {
		remaining = slices.DeleteFunc(remaining, func(key string) bool {
			if keys[key] {
				holders[key] = append(holders[key], h)
			}
			return c(holders[key])
		})
	}
	for _, m := range f.running() {
		if len(remaining) == 0 {
			break
		}
		if found, err := m.read(true); err == nil {
			add(holder{found.Cluster, m.name}, found.keys)
		}
	}
	if len(remaining) == 0 {
		return nil
	}
	f.copyDisks()
	for _, m := range f.all() {
		if len(remaining) == 0 {
			break
		}
		for _, d := range f.readDisk(m) {
			add(d.holder, d.keys)
		}
	}
	return remaining
}

// copyDisks copies all disks at one instant, so that it misses no write that moves
// from one to another.
func (f *fleet) copyDisks() {
	for _, m := range f.all() {
		defer m.freeze()()
	}
	for _, m := range f.all() {
		f.copyDir(m.dataDir(), m.path(".copy"))
	}
}

// directory is a holder with its keys.
type directory struct {
	holder
	keys map[string]bool
}

// readDisk reads the directories on the copy of a machine's disk. It has a cache,
// because most disks do not change between two checks.
func (f *fleet) readDisk(m *machine) []directory {
	disk := m.path(".copy")
	if !exists(disk) {
		return nil
	}
	hash := f.hash(disk)
	if found, cached := f.disks[hash]; cached {
		return found
	}
	reader := &machine{fleet: f, label: "reader", name: "reader"}
	found := []directory{{holder{identityOf(disk).Cluster, m.name}, reader.readCopy(disk)}}
	// The reader's copy has kept/ as it is after an interrupted move was finished.
	f.copyDir(filepath.Join(reader.dataDir(), "kept"), reader.path(".kept"))
	kept, _ := filepath.Glob(reader.path(".kept/*")) // the pattern is valid
	for _, dir := range kept {
		if !strings.HasSuffix(dir, ".deleting") {
			found = append(found, directory{holder{cluster: identityOf(dir).Cluster}, reader.readCopy(dir)})
		}
	}
	f.disks[hash] = found
	return found
}

func (f *fleet) hash(dir string) string {
	sum := sha256.New()
	f.must(filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		fmt.Fprintln(sum, path)
		_, err = io.Copy(sum, io.LimitReader(file, 1<<20)) // the rest is preallocated
		return err
	}))
	return string(sum.Sum(nil))
}

// readCopy recovers a copy of a directory on this machine, and returns its keys.
func (m *machine) readCopy(dir string) map[string]bool {
	f := m.fleet
	f.copyDir(dir, m.dataDir())
	// The test asks whether the data exists, even if this version refuses to recover it.
	for _, marker := range []string{"removed", "outdated"} {
		f.must(os.RemoveAll(filepath.Join(m.dataDir(), marker)))
	}
	if err := m.cleatd("recover", "--force-new-cluster"); err != nil {
		f.note("%s has no readable data: %v", dir, err)
		return nil
	}
	f.must(os.RemoveAll(m.path(".log")))
	m.launch()
	defer m.kill()
	var found content
	testprocess.Eventually(f.t, fmt.Sprint("a copy of ", dir, " serves"), func() (err error) {
		if !m.runs() {
			f.note("%s is unreadable: %s", dir, m.log())
			return nil
		}
		found, err = m.read(false)
		return err
	})
	f.checkPanic("a copy of "+dir, m.log())
	return found.keys
}
