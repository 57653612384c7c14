// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// A note is a file with a fact about the member. Its first line has the cluster and the
// member ID, so it ends with a recovery or a join. That of recoveredNote has no cluster.
const (
	startedNote    = "started"    // it has had a raft log
	removedNote    = "removed"    // the cluster has removed it; see removal
	outdatedNote   = "outdated"   // it has newer data elsewhere, or has diverged; the text says why
	supersededNote = "superseded" // another member was recovered without it; the text says which
	recoveredNote  = "recovered"  // it has been recovered; see recovery
	namesakeNote   = "namesake"   // a running member had its name, which is the text
)

var notes = []string{startedNote, removedNote, outdatedNote, supersededNote, recoveredNote, namesakeNote}

func (d *dataDir) noteHeading(name string) string {
	if name == recoveredNote {
		return d.member.Member + "\n"
	}
	return d.member.Cluster + " " + d.member.Member + "\n"
}

func (d *dataDir) writeNote(name, text string) error {
	if text != "" {
		text += "\n"
	}
	return durable.WriteFile(filepath.Join(d.path, name), []byte(d.noteHeading(name)+text))
}

// readNote returns the text of a note, if there is one about this member.
func (d *dataDir) readNote(name string) (text string, found bool, err error) {
	raw, err := os.ReadFile(filepath.Join(d.path, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", false, dataDirError(err)
	}
	if text, found = strings.CutPrefix(string(raw), d.noteHeading(name)); !found {
		return "", false, nil
	}
	return strings.TrimSpace(text), true, nil
}

// removal is the text of removedNote, in JSON. Older versions wrote none.
type removal struct {
	Addresses []string `json:"addresses,omitempty"` // of the other members

	// Receipt is set if the member followed the leader until its removal. A cluster
	// that has the same receipt has the member's whole history; see receiptBucket.
	Receipt []byte `json:"receipt,omitempty"`

	// Recovering is set once a recovery has begun: this may be the last copy, so the
	// member does not rejoin. The recovery's last step, setCluster, ends the note.
	Recovering bool `json:"recovering,omitempty"`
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

// suspendRemoval sets Recovering if the cluster has removed this member.
func (d *dataDir) suspendRemoval() error {
	r, err := d.readRemoval()
	if r == nil || r.Recovering {
		return err
	}
	r.Recovering = true
	return d.noteRemoval(*r)
}

func (d *dataDir) removedError() error {
	return fmt.Errorf("%w: member %s was removed from cluster %s; to join again, empty %s and use a new token",
		ErrConfig, hexID(d.memberID()), hexID(d.clusterID()), d.pathExceptKept())
}

// recovery is the text of recoveredNote, in JSON.
type recovery struct {
	Addresses []string `json:"addresses,omitempty"` // of all members before any recovery

	// WasRemoved is set if the member had left its cluster before. That cluster
	// was not declared lost, and need not stop.
	WasRemoved bool `json:"was_removed,omitempty"`
}

// readRecovery returns the zero value if the member was never recovered.
func (d *dataDir) readRecovery() (r recovery, err error) {
	text, _, err := d.readNote(recoveredNote)
	if json.Unmarshal([]byte(text), &r) != nil {
		return recovery{}, err
	}
	return r, nil
}

// noteRecovery adds the addresses of the members that a recovery replaces.
func (d *dataDir) noteRecovery(members []state.Member) error {
	r, err := d.readRecovery()
	if err != nil || len(members) == 0 {
		return err
	}
	for _, m := range members {
		if address, err := peerHost(m.PeerURLs); err == nil && !slices.Contains(r.Addresses, address) {
			r.Addresses = append(r.Addresses, address)
		}
		if m.ID != d.memberID() { // otherwise the recovery is a repetition
			if _, r.WasRemoved, err = d.readNote(removedNote); err != nil {
				return err
			}
		}
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return d.writeNote(recoveredNote, string(text))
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
	if raft.HasFiles(filepath.Join(d.path, "raft")) {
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
