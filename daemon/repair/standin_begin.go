// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// MayRepair reports whether err is corruption that other members may be able to repair. If not, the
// member exits with advice, and its files stay as they are for a salvage.
func MayRepair(p *process.Process, err error) bool {
	isCorruption := process.IsAny(err, kv.ErrDamaged, raft.ErrDamaged)
	if !isCorruption || p.Config().RepairsPerDay <= 0 {
		return false
	}
	if p.Listeners.PeerAddress() == "" { // the leader could not probe it
		return false
	}
	if !p.Dir.MayRepair() { // it lacks its identity, or its data may be a last copy
		return false
	}
	return len(otherAddresses(p)) > 0
}

// otherAddresses returns where other members may be. The store and the log cannot be asked, so it
// takes the addresses that the member has noted, those in the setting join, and the one through
// which it has joined. If the member has noted that it is alone, the latter two are outdated.
func otherAddresses(p *process.Process) []string {
	addresses, known := p.Dir.ReadPeers()
	isAlone := known && len(addresses) == 0
	if isAlone {
		return nil
	}
	more, _ := credential.JoinAddresses(p.Config()) // the setting is optional
	if joined := p.Dir.Joined(); joined != nil {
		more = append(more, joined.Address)
	}
	for _, address := range more {
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return slices.DeleteFunc(addresses, func(address string) bool { return address == p.Listeners.PeerAddress() })
}

// RecordForNextStart takes the fatal error of a running role. If that is corruption which may be
// repaired, it writes the note of the repair, and returns the error with which the process exits.
// node is nil unless the role is a member.
//
// The stand-in cannot take over within this process, because Pebble does not return from a fatal
// error. The error does not wrap settings.ErrConfig, so that systemd starts cleatd again.
func RecordForNextStart(p *process.Process, fatal error, node *raft.Node) (exit error, recorded bool) {
	cause := fatal
	logIsMissing := errors.Is(fatal, fs.ErrNotExist) && !raft.HasFiles(p.RaftDir())
	if logIsMissing {
		cause = fmt.Errorf("%w: the log is missing: %w", raft.ErrDamaged, fatal)
	}
	if errors.Is(fatal, settings.ErrConfig) || !MayRepair(p, cause) {
		return nil, false
	}
	note, err := p.Dir.ReadRepair()
	if err != nil { // a new note could overwrite the token, which is all that admits a successor
		return nil, false
	}
	note.Cause = process.OneLine(cause)
	// A member that still replays its log may have applied later entries before its last crash. Its
	// position would be too early; see Prepare.
	if node != nil && !node.Status().Replaying {
		note.Applied = node.LastApplied()
	}
	if err := p.Dir.NoteRepair(note); err != nil {
		return nil, false
	}
	return fmt.Errorf("data directory %s: %w; the next start of cleatd repairs this member", p.Dir.Path(), cause), true
}
