// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/daemon/settings"
)

// CheckForeignFiles refuses a data directory without a member that holds files of
// another program. A new cluster among them would hide a wrong data-dir, above all
// one with etcd's data. Errors wrap ErrConfig.
func CheckForeignFiles(c *settings.Config) error {
	if _, err := os.Lstat(filepath.Join(c.DataDir, "member.json")); err == nil {
		return nil // a member may have any neighbours
	}
	entries, err := os.ReadDir(c.DataDir)
	if err != nil {
		return nil // it does not exist yet, or Open reports why it cannot be used
	}
	for _, dir := range []string{"snap", "wal"} {
		if _, err := os.Stat(filepath.Join(c.DataDir, "member", dir)); err == nil {
			return settings.Refusef("data directory %s holds etcd's data: "+
				"choose an empty data-dir and restore a snapshot of etcd into it with cleatd restore (man cleatd-restore)",
				c.DataDir)
		}
	}
	for _, e := range entries {
		if isForeign(c, e) {
			return settings.Refusef("data directory %s has no member but holds %s: "+
				"choose an empty data-dir; to restore a snapshot into it, run cleatd restore",
				c.DataDir, e.Name())
		}
	}
	return nil
}

// isForeign reports whether an entry of a data directory is neither cleat's nor
// one that a new data directory may have: hidden files, because the directory is
// the home of the user cleat, and files that the settings name.
func isForeign(c *settings.Config, e fs.DirEntry) bool {
	name := e.Name()
	own := []string{
		"LOCK", "state", "raft", "pki", joiningDir, restoringDir, restoredDir, agentDir, keptDir, "lost+found",
		rulesFile,
	}
	if slices.Contains(slices.Concat(own, notes), name) ||
		slices.Contains([]string{".tmp", ".new", ".toml"}, filepath.Ext(name)) ||
		strings.HasPrefix(name, ".") || e.Type() == fs.ModeSocket {
		return false
	}
	path := filepath.Join(c.DataDir, name)
	return !slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return strings.Contains(s.Text(c), path) })
}
