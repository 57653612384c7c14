// SPDX-License-Identifier: Apache-2.0

package files

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/durable"
)

// applyRecord keeps a [plan.Applied] in the user's configuration directory. It cannot be in the
// applied file, where a revert would take it back with the edit.
//
// Without the record, a merge compares with the export alone, and takes the file's own writes for
// those of others. That is usable, so no failure of the record fails the command. The zero value is
// a record that is never saved.
type applyRecord struct {
	plan.Applied
	path  string // empty: it is not saved
	saved []byte // the content of the file at path
}

// openRecord returns the record of the command's file, which was exported at a revision.
func openRecord(c *cli.Context, now *plan.Content, exported int64) *applyRecord {
	r := new(applyRecord)
	source, named := canonicalPath(c.Args().First())
	if exported == 0 || !named { // a file without a revision always wins
		return r
	}
	dir, err := ownConfigDir()
	if err != nil {
		terminal.Note(c, "cannot record what this file writes: %v", err)
		return r
	}
	// The name omits the export's revision, because a revert can bring back an earlier export.
	name := sha256.Sum256(fmt.Appendf(nil, "%x %q %q", now.Cluster, now.Prefix, source))
	r.path = filepath.Join(dir, "cleat", "applied", fmt.Sprintf("%x.json", name[:16]))
	r.saved, err = os.ReadFile(r.path)
	if err == nil {
		r.Applied, err = plan.DecodeApplied(r.saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		terminal.Note(c, "ignored the record of earlier applies in %s: %v", r.path, err)
	}
	r.Reconcile(now)
	return r
}

// ownConfigDir refuses another user's directory, as root gets it under "sudo -E". What root
// creates there would lock that user out of their contexts.
func ownConfigDir() (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil || os.Geteuid() != 0 {
		return dir, err
	}
	info, err := os.Stat(dir)
	if err != nil {
		info, err = os.Stat(filepath.Dir(dir))
	}
	if err == nil && durable.OwnerOf(info).UID > 0 {
		return "", fmt.Errorf("%s belongs to another user", dir)
	}
	return dir, nil
}

// canonicalPath returns the one name of a file or directory. A pipe has none: if all pipes shared
// a record, two scripts that edit the same export would revert each other's changes.
func canonicalPath(path string) (canonical string, named bool) {
	info, err := os.Stat(path)
	if path == "-" || err != nil || !info.Mode().IsRegular() && !info.IsDir() {
		return "", false
	}
	canonical, err = filepath.Abs(path)
	if err == nil {
		canonical, err = filepath.EvalSymlinks(canonical)
	}
	return canonical, err == nil
}

// save writes the record if it has changed. After a failure it no longer persists.
func (r *applyRecord) save(c *cli.Context) {
	if !r.persists() || r.Empty() && r.saved == nil {
		return
	}
	data := r.Encode()
	if bytes.Equal(data, r.saved) {
		return
	}
	err := durable.MkdirAll(filepath.Dir(r.path))
	if err == nil {
		err = output.WritePrivateFile(nil, r.path, data)
	}
	if err != nil {
		terminal.Note(c, "cannot record what this file writes, so the next apply takes it for a change of others: %v", err)
		r.path = ""
		return
	}
	r.saved = data
}

func (r *applyRecord) persists() bool { return r.path != "" }
