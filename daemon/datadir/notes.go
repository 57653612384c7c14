// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
)

// A note is a marker file with a fact about the member. Its first line has the cluster ID and
// the member ID, so a recovery or a join invalidates the note. RecoveredNote has only the
// member ID, because it must outlast a recovery.
const (
	StartedNote    = "started"     // it has had a raft log; see NotePeers
	RemovedNote    = "removed"     // the cluster has removed it; see Removal
	OutdatedNote   = "outdated"    // it has newer data elsewhere, or has diverged; the text says why
	SupersededNote = "superseded"  // another cluster has taken the place of its own; see Supersession
	RecoveredNote  = "recovered"   // it has been recovered; see Recovery
	NamesakeNote   = "namesake"    // a running member had its name, which is the text
	RepairNote     = "repair"      // it has found corruption; see Repair
	TrialNote      = "trial"       // it has only ever run as a trial; see HasRegularData
	SecondSiteNote = "second-site" // it was founded to follow another cluster, and its state does not say so yet

	// WipedNote is only read. With it, version 0.1.0 marked a cluster that it had founded on an empty
	// disk where another one expected a member.
	WipedNote = "wiped"
)

// notes move with their member.
var notes = append([]string{
	StartedNote, RemovedNote, OutdatedNote, SupersededNote, RecoveredNote, NamesakeNote, RepairNote, TrialNote,
	SecondSiteNote, WipedNote,
}, oldNotes...)

func (d *Dir) noteHeading(name string) string {
	if name == RecoveredNote {
		return d.member.Member + "\n"
	}
	return d.member.Cluster + " " + d.member.Member + "\n"
}

// WriteNote stores a note about this member durably.
func (d *Dir) WriteNote(name, text string) error {
	if text != "" {
		text += "\n"
	}
	return durable.WriteFile(filepath.Join(d.path, name), []byte(d.noteHeading(name)+text))
}

// RemoveNote deletes a note about this member durably, if there is one.
func (d *Dir) RemoveNote(name string) error {
	_, found, err := d.ReadNote(name)
	if !found {
		return err
	}
	return durable.Remove(filepath.Join(d.path, name))
}

// ReadNote returns the text of a note, if there is one about this member. Of SupersededNote it
// returns only the message, without the line that has the cause.
func (d *Dir) ReadNote(name string) (text string, found bool, err error) {
	text, found, err = d.readWholeNote(name)
	if name == SupersededNote {
		text = parseSupersession(text).Message
	}
	return text, found, err
}

// readWholeNote returns all that follows the heading of a note.
func (d *Dir) readWholeNote(name string) (text string, found bool, err error) {
	raw, err := os.ReadFile(filepath.Join(d.path, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", false, dataDirError(err)
	}
	text, found = strings.CutPrefix(string(raw), d.noteHeading(name))
	if !found {
		return "", false, nil
	}
	return strings.TrimSpace(text), true, nil
}

// Supersession is the content of SupersededNote. After its heading, the file has the message and
// then a line with the cause:
//
//	a backup of the same cluster was also restored at two:2380, which serves as cluster …
//	cause: restore
//
// The note is not JSON, because version 0.1.0 must read it after a downgrade.
type Supersession struct {
	Cause   Cause
	Message string // for the operator; it names the other cluster and the ways out
}

// Cause says how the cluster arose that has superseded a member. The values are stored.
//
// A cause that is unknown counts like [ByRecovery]. That is the stricter state:
// a member that is the only voter does not start in it.
type Cause string

const (
	// ByRecovery means that a member of this cluster was recovered as a new cluster.
	ByRecovery Cause = "recovery"

	// ByRestore means that this member was restored, and has yielded to another restore of the
	// same cluster.
	ByRestore Cause = "restore"
)

// causeField separates the message of SupersededNote from its cause.
const causeField = "\ncause: "

// NoteSupersession records that another cluster has taken the place of this member's.
func (d *Dir) NoteSupersession(s Supersession) error {
	return d.WriteNote(SupersededNote, s.Message+causeField+string(s.Cause))
}

// readSupersession returns an empty message if the member is not superseded.
func (d *Dir) readSupersession() (Supersession, error) {
	text, _, err := d.readWholeNote(SupersededNote)
	return parseSupersession(text), err
}

func parseSupersession(text string) Supersession {
	if at := strings.LastIndex(text, causeField); at >= 0 {
		return Supersession{Cause: Cause(text[at+len(causeField):]), Message: text[:at]}
	}
	return oldSupersession(text)
}

// Removal is the text of RemovedNote, in JSON. An empty text means the zero value.
type Removal struct {
	Addresses []string `json:"addresses,omitempty"` // of the other members

	// Receipt is set if the member followed the leader until its removal. A cluster
	// that has the same receipt has the member's whole history; see package membership.
	Receipt []byte `json:"receipt,omitempty"`

	// Exchanged is set if the cluster has removed the member for its silence. It then joins
	// again, whatever on-removal says.
	Exchanged bool `json:"exchanged,omitempty"`

	// Recovering is set once a recovery has begun: this may be the last copy, so the
	// member does not rejoin. The recovery's last step, SetCluster, invalidates the note.
	Recovering bool `json:"recovering,omitempty"`
}

func (d *Dir) writeJSONNote(name string, content any) error {
	text, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return d.WriteNote(name, string(text))
}

// NoteRemoval records that the cluster has removed this member.
func (d *Dir) NoteRemoval(r Removal) error { return d.writeJSONNote(RemovedNote, r) }

// ReadRemoval returns nil if the cluster has not removed this member.
func (d *Dir) ReadRemoval() (*Removal, error) {
	text, found, err := d.ReadNote(RemovedNote)
	if !found {
		return nil, err
	}
	var r Removal
	if json.Unmarshal([]byte(text), &r) != nil {
		return new(Removal), nil
	}
	return &r, nil
}

// SuspendRemoval sets Recovering if the cluster has removed this member.
func (d *Dir) SuspendRemoval() error {
	r, err := d.ReadRemoval()
	if r == nil || r.Recovering {
		return err
	}
	r.Recovering = true
	return d.NoteRemoval(*r)
}

// RemovedError returns the error with which a removed member exits.
func (d *Dir) RemovedError() error {
	return settings.Refusef("member %s was removed from cluster %s; "+
		"to join again, run cleatctl invite on a member, and cleatd join with the printed arguments here",
		hexid.Padded(d.MemberID()), hexid.Padded(d.ClusterID()))
}

// Recovery is the text of RecoveredNote, in JSON.
type Recovery struct {
	Addresses []string `json:"addresses,omitempty"` // of all members before any recovery

	// WasRemoved is set if the member had left its cluster before. That cluster
	// was not declared lost, and need not stop.
	WasRemoved bool `json:"was_removed,omitempty"`
}

// ReadRecovery returns the zero value if the member was never recovered.
func (d *Dir) ReadRecovery() (r Recovery, err error) {
	text, _, err := d.ReadNote(RecoveredNote)
	if json.Unmarshal([]byte(text), &r) != nil {
		return Recovery{}, err
	}
	return r, nil
}

// NoteRecovery adds the addresses of the members that a recovery replaces.
func (d *Dir) NoteRecovery(members []state.Member) error {
	r, err := d.ReadRecovery()
	if err != nil || len(members) == 0 {
		return err
	}
	for _, m := range members {
		if address, err := cluster.PeerHost(m.PeerURLs); err == nil && !slices.Contains(r.Addresses, address) {
			r.Addresses = append(r.Addresses, address)
		}
		if m.ID != d.MemberID() { // otherwise the recovery is a repetition
			_, r.WasRemoved, err = d.ReadNote(RemovedNote)
			if err != nil {
				return err
			}
		}
	}
	return d.writeJSONNote(RecoveredNote, r)
}

// NoteStart records that the member has a raft log.
func (d *Dir) NoteStart() error {
	if _, found, err := d.ReadNote(StartedNote); found || err != nil {
		return err
	}
	return d.WriteNote(StartedNote, "")
}
