// SPDX-License-Identifier: Apache-2.0

// Package backupname writes and reads the names of snapshots in a backup target:
//
//	cleat-CLUSTER-TIME[-manual]-rREVISION.db[.age]
//
// Package internal/backup/archive lists and prunes by them, and commands accept one as a moment.
package backupname

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Name is what a name says.
type Name struct {
	Cluster           uint64
	Time              time.Time // to the second
	Revision          int64
	Manual, Encrypted bool
}

const timeFormat = "20060102T150405Z"

func (n Name) String() string {
	kind, suffix := "", ""
	if n.Manual {
		kind = "-manual"
	}
	if n.Encrypted {
		suffix = ".age"
	}
	return fmt.Sprintf("cleat-%016x-%s%s-r%d.db%s", n.Cluster, n.Time.UTC().Format(timeFormat), kind, n.Revision, suffix)
}

var pattern = regexp.MustCompile(`^(?:.*cleat-([0-9a-f]{16})-)?(\d{8}T\d{6}Z)(?:(-manual)?-r(\d+)(\S*))?\s*$`)

// Parse reads a name as a person may give it: with a path, with another extension, or without
// the cluster or the revision, which are then zero. A member has written the name only if
// String returns the text.
func Parse(text string) (n Name, ok bool) {
	found := pattern.FindStringSubmatch(text)
	if found == nil {
		return n, false
	}
	n.Cluster, _ = strconv.ParseUint(found[1], 16, 64) // it fits, or is missing
	if revision, err := strconv.ParseInt(found[4], 10, 64); err == nil {
		n.Revision = revision
	}
	n.Manual, n.Encrypted = found[3] != "", strings.HasSuffix(found[5], ".age")
	var err error
	n.Time, err = time.Parse(timeFormat, found[2])
	return n, err == nil
}
