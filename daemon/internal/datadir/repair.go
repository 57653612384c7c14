// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"encoding/json"
	"path/filepath"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// Repair is the text of RepairNote, in JSON. The note alone changes no state: a member that
// can still start does, so that a false alarm never takes a quorum away.
type Repair struct {
	Cause string `json:"cause"`

	// Applied is the last entry that the member had applied when the corruption stopped it.
	// It is zero if that is unknown, or if the member has run since.
	Applied raft.LogEnd `json:"applied,omitzero"`

	// Token admits the successor. It is stored before the removal, which revokes the
	// member's certificate.
	Token string `json:"token,omitempty"`
}

// NoteRepair replaces the note.
func (d *Dir) NoteRepair(r Repair) error { return d.writeJSONNote(RepairNote, r) }

// ReadRepair returns the zero value if there is no note.
func (d *Dir) ReadRepair() (r Repair, err error) {
	text, _, err := d.ReadNote(RepairNote)
	if json.Unmarshal([]byte(text), &r) != nil {
		return Repair{}, err
	}
	return r, nil
}

// ResumeDespiteRepair is called before the member applies further entries. It returns the
// recorded cause, if any, and keeps the note only for its token.
func (d *Dir) ResumeDespiteRepair() (cause string, err error) {
	r, err := d.ReadRepair()
	switch {
	case r == Repair{}:
		return "", err
	case r.Token == "":
		return r.Cause, durable.Remove(filepath.Join(d.path, RepairNote))
	}
	return r.Cause, d.NoteRepair(Repair{Cause: r.Cause, Token: r.Token})
}

// MayRepair reports whether the member has its identity, and no marker file says that its
// data may be a last copy. It tests the files, because a corrupt store cannot be asked.
func (d *Dir) MayRepair() bool {
	for _, name := range []string{RemovedNote, OutdatedNote, SupersededNote} {
		if _, found, err := d.ReadNote(name); found || err != nil {
			return false
		}
	}
	return d.hasMember() && exists(filepath.Join(d.path, "pki", "ca.json")) &&
		!exists(filepath.Join(d.path, "state", kv.SalvageFile)) && !raft.IsRecovering(filepath.Join(d.path, "raft"))
}

// NotePeers records the peer addresses of the other members in StartedNote, where a member
// finds them without its store and its log.
func (d *Dir) NotePeers(addresses []string) error {
	return d.writeJSONNote(StartedNote, append([]string{}, addresses...))
}

// ReadPeers returns what NotePeers has recorded. Older versions recorded nothing.
func (d *Dir) ReadPeers() (addresses []string, known bool) {
	text, _, _ := d.ReadNote(StartedNote) // an unreadable note has no addresses
	err := json.Unmarshal([]byte(text), &addresses)
	return addresses, err == nil
}

// KeptRepair returns the member of a kept directory and the token of its repair, or "" if no
// repair in this cluster has replaced that member.
func (d *Dir) KeptRepair(name string) (member uint64, token string) {
	kept, removal := d.keptRemoval(name)
	if removal == nil {
		return 0, ""
	}
	r, _ := kept.ReadRepair() // without a token, the directory stays
	return kept.MemberID(), r.Token
}
