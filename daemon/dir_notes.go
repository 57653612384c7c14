// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cleatd/cleat/internal/durable"
)

// A note is a file with a fact about the member. Its first line has the cluster and the
// member ID, so it ends with a recovery or a join.
const (
	startedNote    = "started"    // it has had a raft log
	removedNote    = "removed"    // the cluster has removed it; see removal
	outdatedNote   = "outdated"   // it has newer data elsewhere; the text says why
	supersededNote = "superseded" // another member was recovered without it; the text says which
	recoveredNote  = "recovered"  // it began its cluster by a recovery; the addresses of the former members
	namesakeNote   = "namesake"   // a running member had its name, which is the text
)

var notes = []string{startedNote, removedNote, outdatedNote, supersededNote, recoveredNote, namesakeNote}

func (d *dataDir) noteHeading() string { return d.member.Cluster + " " + d.member.Member + "\n" }

func (d *dataDir) writeNote(name, text string) error {
	if text != "" {
		text += "\n"
	}
	return durable.WriteFile(filepath.Join(d.path, name), []byte(d.noteHeading()+text))
}

// readNote returns the text of a note, if there is one about this member.
func (d *dataDir) readNote(name string) (text string, found bool, err error) {
	raw, err := os.ReadFile(filepath.Join(d.path, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", false, fmt.Errorf("%w: %v", ErrConfig, err)
	}
	if text, found = strings.CutPrefix(string(raw), d.noteHeading()); !found {
		return "", false, nil
	}
	return strings.TrimSpace(text), true, nil
}

// removal is the text of removedNote, in JSON. Older versions wrote none.
type removal struct {
	Addresses []string `json:"addresses,omitempty"` // of the other members

	// Revision is set if the member followed the leader until its removal. Then the
	// cluster has all of its data, which ends there.
	Revision int64 `json:"revision,omitempty"`
}

func (d *dataDir) noteRemoval(r removal) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return d.writeNote(removedNote, string(text))
}

// readRemoval returns nil if the cluster has not removed this member.
func (d *dataDir) readRemoval() (*removal, error) {
	text, found, err := d.readNote(removedNote)
	if !found {
		return nil, err
	}
	var r removal
	if json.Unmarshal([]byte(text), &r) != nil {
		return new(removal), nil
	}
	return &r, nil
}

func (d *dataDir) removedError() error {
	return fmt.Errorf("%w: member %s was removed from cluster %s; to join again, empty %s and use a new token",
		ErrConfig, hexID(d.memberID()), hexID(d.clusterID()), d.path)
}

// checkOutdated refuses to start with data that has an outdatedNote.
func (d *dataDir) checkOutdated() error {
	why, found, err := d.readNote(outdatedNote)
	if !found {
		return err
	}
	return fmt.Errorf("%w: %s", ErrConfig, why)
}

// checkLogPresent refuses a member that has lost its raft log. A founder would begin its
// cluster a second time, and any other member would vote again in past terms.
func (d *dataDir) checkLogPresent() error {
	if files, err := os.ReadDir(filepath.Join(d.path, "raft")); len(files) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil // raft checks them
	}
	_, started, err := d.readNote(startedNote)
	if err != nil {
		return err
	}
	// Older versions wrote no note. A founder gets its certificates after its log.
	if _, err := os.Stat(filepath.Join(d.path, "pki", "ca.json")); started || err == nil && d.member.Joined == nil {
		return fmt.Errorf("the log %s is missing, but the member has had one", filepath.Join(d.path, "raft"))
	}
	return nil
}

// noteStart records that the member has a raft log.
func (d *dataDir) noteStart() error {
	if _, found, err := d.readNote(startedNote); found || err != nil {
		return err
	}
	return d.writeNote(startedNote, "")
}
