// SPDX-License-Identifier: Apache-2.0

package codec

import "sort"

// Version is one version of a key. Its record is nil if the key is deleted or
// does not exist at that revision.
type Version struct {
	Main   int64
	Record Stored
}

// Deleted reports whether the key is missing at this version.
func (v Version) Deleted() bool { return v.Record == nil }

// Versions are the versions of one key in an open batch, usually only
// one.
type Versions struct {
	Newest Version
	older  []Version // oldest first
}

// With returns the versions with v as the newest. v replaces a version of its own revision.
func (p Versions) With(v Version) Versions {
	if p.Newest.Main != 0 && p.Newest.Main != v.Main {
		p.older = append(p.older, p.Newest)
	}
	p.Newest = v
	return p
}

// At returns the newest version at or below revision main.
func (p Versions) At(main int64) (Version, bool) {
	if p.Newest.Main <= main {
		return p.Newest, true
	}
	if i := sort.Search(len(p.older), func(i int) bool { return p.older[i].Main > main }); i > 0 {
		return p.older[i-1], true
	}
	return Version{}, false
}
