// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/binary"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// A member that takes a corrupt manifest for a torn one deletes tables, and whether it
// loses data then depends on its log. So it must refuse all corruption that
// docs/internals/integrity.md does not list as torn.

const ruleManifest = "a member refuses a manifest that no power loss explains"

// A record has a header of checksum (4 bytes), length (2) and type (1).
const (
	recordHeader  = 7
	manifestBlock = 32 << 10 // records are split at its end
	leastSector   = 512
)

// currentManifest returns the path of the store's manifest in the data directory, or "".
func (m *machine) currentManifest() string {
	markers, _ := filepath.Glob(m.path("data/state/marker.manifest.*")) // the pattern is valid
	if len(markers) == 0 {
		return ""
	}
	return "state/" + strings.TrimPrefix(filepath.Ext(markers[len(markers)-1]), ".")
}

// damageManifest flips a bit of a record, overwrites the end with garbage, and cuts the file.
func (t *trial) corruptManifest() {
	path := t.currentManifest()
	intact := t.image[path]
	bounds := recordBounds(intact)
	if len(bounds) < 3 || len(intact) > manifestBlock-recordHeader {
		return
	}
	last := len(bounds) - 2
	from := bounds[pick(t.dice, last, last, t.IntN(last))]
	flipped, garbage := slices.Clone(intact), slices.Clone(intact)
	flipped[from+t.IntN(len(intact)-from)] ^= 1 << t.IntN(8)
	if !hasBlankSector(flipped, bounds[last]) {
		t.requireRefusal(path, flipped)
	}
	copy(garbage[from:], t.noise(len(intact)))
	if possible := garbage[from+recordHeader-1] <= 4; !possible && !hasBlankSector(garbage, from) {
		t.requireRefusal(path, garbage)
	}
	if n := pick(t.dice, 0, 1, 1); path != "state/MANIFEST-000001" {
		t.requireRefusal(path, intact[:bounds[n]+pick(t.dice, 0, t.IntN(bounds[n+1]-bounds[n]))])
	}
	t.writeData(t.image)
}

// recordBounds returns where the records of a block begin, and where the last one ends.
func recordBounds(manifest []byte) []int {
	bounds := []int{0}
	for at := 0; at+recordHeader <= len(manifest); bounds = append(bounds, at) {
		at += recordHeader + int(binary.LittleEndian.Uint16(manifest[at+4:]))
	}
	return bounds
}

// hasBlankSector reports whether a file has only zeros in a sector, from an offset on.
func hasBlankSector(file []byte, from int) bool {
	for end := from; from < len(file); from = end {
		end = min(from-from%leastSector+leastSector, len(file))
		if len(bytes.TrimRight(file[from:end], "\x00")) == 0 {
			return true
		}
	}
	return false
}

// requireRefusal starts the member with other content in a file of its store.
func (t *trial) requireRefusal(path string, content []byte) {
	defer t.allowRefusal()()
	t.logf("%s is corrupt, and has %d of %d bytes", path, len(content), len(t.image[path]))
	t.Disk.WriteFile("data/"+path, string(content))
	before := readFiles(t.path("data/state"))
	t.start()
	if t.awaitReady() || t.refused == nil {
		t.cluster.failf(ruleManifest, "%s accepts %s", t.machine, path)
	} else if !maps.EqualFunc(before, readFiles(t.path("data/state")), bytes.Equal) {
		t.cluster.failf(ruleUntouched, "%s has changed its store after damage to %s: %v", t.machine, path, t.refused)
	}
}
