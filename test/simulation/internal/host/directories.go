// SPDX-License-Identifier: Apache-2.0

package host

import (
	"math/rand/v2"
	"path"
	"slices"
	"strings"
)

// dirent is a name in a directory.
type dirent struct {
	file   *inode
	parent *inode // nil: the disk's directory
	name   string
}

// nameChange is the creation or removal of a name, and is not durable yet.
type nameChange struct {
	dirent
	removes bool
	moves   bool   // the file has lost one name and got another
	path    string // of a new name
}

// direntsOf returns the names of a sorted list.
func direntsOf(entries []entry) []dirent {
	all := make([]dirent, len(entries))
	for i, e := range entries {
		all[i] = dirent{file: e.inode, name: path.Base(e.path)}
		if at, found := slices.BinarySearchFunc(entries, entry{path: path.Dir(e.path)}, byPath); found {
			all[i].parent = entries[at].inode
		}
	}
	return all
}

func byPath(a, b entry) int { return strings.Compare(a.path, b.path) }

// persistAllNames makes the names of a list durable, and no others.
func (d *Disk) persistAllNames(now []entry) { d.entries, d.dirents = now, direntsOf(now) }

// persistNames makes the names in one directory durable, with what they depend on.
func (d *Disk) persistNames(dir *inode, now []entry) {
	if dir.name() == "" {
		dir = nil
	}
	var due []nameChange
	pending := d.pendingNames(now)
	take := func(wanted func(nameChange) bool) {
		pending = slices.DeleteFunc(pending, func(c nameChange) bool {
			if !wanted(c) {
				return false
			}
			due = append(due, c)
			return true
		})
	}
	take(func(c nameChange) bool { return c.parent == dir })
	for i := 0; i < len(due); i++ {
		c := due[i]
		take(c.needs)
		if c.removes {
			d.dirents = slices.DeleteFunc(d.dirents, func(e dirent) bool { return e == c.dirent })
		} else {
			d.dirents = append(d.dirents, c.dirent)
		}
	}
	d.entries = d.appendDurable(nil, nil, "")
	slices.SortFunc(d.entries, byPath)
	d.forgetOrphans(now)
}

// forgetOrphans drops the names in directories that have no name, durable or not.
func (d *Disk) forgetOrphans(now []entry) {
	d.dirents = slices.DeleteFunc(slices.Clone(d.dirents), func(e dirent) bool {
		return e.parent != nil &&
			!slices.ContainsFunc(now, func(o entry) bool { return o.inode == e.parent }) &&
			!slices.ContainsFunc(d.dirents, func(o dirent) bool { return o.file == e.parent })
	})
}

func (d *Disk) pendingNames(now []entry) (changes []nameChange) {
	before, after := d.dirents, direntsOf(now)
	for _, e := range before {
		if !slices.Contains(after, e) {
			changes = append(changes, nameChange{dirent: e, removes: true})
		}
	}
	for i, e := range after {
		if !slices.Contains(before, e) {
			changes = append(changes, nameChange{dirent: e, path: now[i].path})
		}
	}
	for i, c := range changes {
		changes[i].moves = slices.ContainsFunc(changes, c.pairsWith)
	}
	return changes
}

// WatchNames notes the names that a power loss could undo now. unsynced returns the paths of
// those for which that is still so.
func (d *Disk) WatchNames() (unsynced func() []string) {
	before := slices.DeleteFunc(d.pendingNames(d.list()), func(c nameChange) bool { return c.removes })
	return func() (paths []string) {
		if len(before) == 0 {
			return nil
		}
		for _, c := range d.pendingNames(d.list()) {
			if slices.Contains(before, c) {
				paths = append(paths, c.path)
			}
		}
		return paths
	}
}

// pairsWith reports whether the changes are the two halves of a rename.
func (c nameChange) pairsWith(o nameChange) bool { return c.file == o.file && c.removes != o.removes }

// needs reports whether a file system stores c only together with o.
func (c nameChange) needs(o nameChange) bool {
	switch {
	case c.pairsWith(o), c.parent == o.parent && c.name == o.name: // a rename is atomic
		return true
	case c.removes: // only an empty directory is removed
		return !c.moves && o.parent == c.file
	default: // a renamed file stays reachable
		return c.moves && !o.removes && strings.HasPrefix(c.path, o.path+"/")
	}
}

// appendDurable appends the durable names below a directory, whose own path is prefix.
func (d *Disk) appendDurable(all []entry, dir *inode, prefix string) []entry {
	for _, e := range d.dirents {
		if e.parent != dir {
			continue
		}
		all = append(all, entry{prefix + e.name, e.file})
		if e.file.mode.IsDir() {
			all = d.appendDurable(all, e.file, prefix+e.name+"/")
		}
	}
	return all
}

func (d *Disk) syncDirectory(dir *inode) {
	if d.ordered {
		d.persistAllNames(d.list())
	} else {
		d.persistNames(dir, d.list())
	}
}

// persistSomeNames makes the unsynced names durable, with a chance in percent.
func (d *Disk) persistSomeNames(now []entry, chance int) {
	if d.ordered {
		if rand.IntN(100) < chance {
			d.persistAllNames(now)
		}
		return
	}
	for _, e := range append([]entry{{}}, now...) { // the first is the disk's directory
		if (e.inode == nil || e.mode.IsDir()) && rand.IntN(100) < chance {
			d.persistNames(e.inode, now)
		}
	}
}
