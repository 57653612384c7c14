// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"encoding/json"
	"path/filepath"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// Repair is the text of RepairNote, in JSON: what a corrupt member must remember across restarts
// until package repair has replaced it. The note moves to the kept directory with the data.
//
// The note alone keeps no member from starting. If it did, false findings on two of three members
// would take the quorum, and neither could then be repaired.
type Repair struct {
	// Cause describes the corruption.
	Cause string `json:"cause"`

	// Applied is the last entry that the member had applied when the corruption stopped it. It
	// tells the leader where the member's history ends, even if the log is unreadable. It is zero
	// if that is unknown, or if the member has run since; see ResumeDespiteRepair.
	Applied raft.LogEnd `json:"applied,omitzero"`

	// Token is the join token of the member's successor. It is stored before the removal, which
	// revokes the member's certificate. Later it ties the kept directory to the leader's record
	// of this repair.
	Token string `json:"token,omitempty"`
}

// NoteRepair replaces the note.
func (d *Dir) NoteRepair(r Repair) error { return d.writeJSONNote(RepairNote, r) }

// ReadRepair returns the zero value if there is no note, or if its text is not valid.
func (d *Dir) ReadRepair() (Repair, error) {
	text, _, err := d.ReadNote(RepairNote)
	if err != nil {
		return Repair{}, err
	}
	var r Repair
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return Repair{}, nil
	}
	return r, nil
}

// ResumeDespiteRepair prepares a member that has found corruption earlier, and can run after all.
// It returns the recorded cause, if any. It must be called before the member connects to others.
//
// It erases Applied, because the member's history is about to grow. With the old value, a later
// repair would prove only that the cluster has the entries up to there, and then delete the newer
// ones too. It keeps a token, because the leader may already be removing the member.
func (d *Dir) ResumeDespiteRepair() (cause string, err error) {
	r, err := d.ReadRepair()
	if err != nil || r == (Repair{}) {
		return "", err
	}
	if r.Token == "" {
		return r.Cause, durable.Remove(filepath.Join(d.path, RepairNote))
	}
	return r.Cause, d.NoteRepair(Repair{Cause: r.Cause, Token: r.Token})
}

// MayRepair reports whether the directory permits the repair of a member that cannot run. It tests
// only files, because a corrupt store cannot be asked.
//
// The member needs its identity and its certificates to ask for a repair. And nothing may suggest
// that its data is a last copy, whose fate only an operator can decide: a member that is removed,
// outdated or superseded may have a history that its cluster lacks, and a salvage or a recovery
// shows that an operator already depends on this data.
func (d *Dir) MayRepair() bool {
	for _, name := range []string{RemovedNote, OutdatedNote, SupersededNote} {
		_, found, err := d.ReadNote(name)
		if found || err != nil {
			return false
		}
	}
	hasIdentity := d.hasMember() && exists(filepath.Join(d.path, "pki", "ca.json"))
	salvaging := exists(filepath.Join(d.path, "state", kv.SalvageFile))
	recovering := raft.IsRecovering(filepath.Join(d.path, "raft"))
	return hasIdentity && !salvaging && !recovering
}

// NotePeers records the peer addresses of the other members in StartedNote, where a member
// finds them without its store and its log.
func (d *Dir) NotePeers(addresses []string) error {
	if addresses == nil {
		addresses = []string{} // an empty list in JSON, not null
	}
	return d.writeJSONNote(StartedNote, addresses)
}

// ReadPeers returns what NotePeers has recorded. known is false if nothing is recorded, as by older
// versions. An empty list that is known means that the member was alone.
func (d *Dir) ReadPeers() (addresses []string, known bool) {
	text, _, _ := d.ReadNote(StartedNote) // an unreadable note has no addresses
	err := json.Unmarshal([]byte(text), &addresses)
	return addresses, err == nil
}

// KeptRepair returns the member of a kept directory and the join token of its repair. The token is
// "" if no repair has replaced that member, or if keptRemoval says that the directory must stay.
func (d *Dir) KeptRepair(name string) (member uint64, token string) {
	kept, removal := d.keptRemoval(name)
	if removal == nil {
		return 0, ""
	}
	r, _ := kept.ReadRepair() // an unreadable note has no token
	return kept.MemberID(), r.Token
}
