// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"encoding/json"
	"time"

	"github.com/cleatd/cleat/internal/state"
)

// The turn is one item of the ledger, which versions without turns store like any other. It has no
// expiry, so no clock can end it.
const (
	bucket = "members/maintenance"
	key    = "turn"
)

// turn is the stored form of a turn, as JSON.
type turn struct {
	Cluster uint64        `json:"cluster"` // the ID of the cluster that has given it
	Member  uint64        `json:"member"`  // the holder
	ID      uint64        `json:"id"`      // that of the request, so no two items are equal
	Uptime  time.Duration `json:"uptime"`  // of the cluster; the turn ages by it, not by clocks

	raw []byte // the item as it was read; nil if the ledger has none
}

// TurnHolder returns the ID of the member that has the turn, or 0 if none has. It reads this member's
// copy of the ledger, so a caller that acts on the result awaits a read index first. It may be
// called concurrently.
func TurnHolder(machine *state.Machine) uint64 { return readTurn(machine).Member }

// readTurn returns the turn. If there is none, all fields but raw are zero.
//
// An item is void if its member was removed, or if it is from another cluster, whose ledger this
// one has inherited in a restore or a recovery. So neither needs a second write to end a turn.
func readTurn(machine *state.Machine) turn {
	raw, _ := machine.LedgerGet(time.Time{}, bucket, []byte(key)) // a failed read stops the member
	t := turn{raw: raw}
	if raw == nil || json.Unmarshal(raw, &t) != nil {
		return turn{raw: raw}
	}
	cluster, _ := machine.Cluster() // likewise
	if t.Cluster != cluster || machine.Removed(t.Member) {
		return turn{raw: raw}
	}
	return t
}

// replaceCommand returns the command that stores next in place of t, or deletes t if next is nil.
// Its result is state.ErrConflict if the item has changed since t was read.
func (t turn) replaceCommand(next *turn) []byte {
	op := state.Op{Bucket: bucket, Key: []byte(key), If: state.Equals, Old: t.raw}
	if t.raw == nil {
		op.If = state.Absent
	}
	if next != nil {
		op.Value, _ = json.Marshal(next) // cannot fail: it has only numbers
	}
	return state.LedgerCommand(time.Time{}, []state.Op{op})
}
