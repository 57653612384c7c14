// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"time"

	"github.com/cleatd/cleat/lease"
)

// The grace period of inherited leases (see [lease.Grace]) is an item of the ledger, so it
// survives restarts, and older versions store it like any other. Every take-over writes it
// just before its own command, a forced one as zero. Then the leader counts it down.
//
//	graceBucket graceKey -> nanoseconds left, highest index of an inherited grant
//
// Each write has the value that its proposer has read as a condition. So a member that lags
// can neither begin the period again nor raise its rest.
const (
	graceBucket = "follow-grace"
	graceKey    = "leases"
)

// LeaseGrace returns the recorded remaining time of the grace period. It is zero without one.
func (m *Machine) LeaseGrace() (lease.Grace, error) {
	raw, err := m.readGrace()
	return decodeGrace(raw), err
}

// BeginGraceCommand returns the command that sets the grace period for a take-over that is
// about to be proposed. It fails with ErrNotFollowing after the take-over. The result of the
// command is ErrConflict if another take-over has set one meanwhile.
func (m *Machine) BeginGraceCommand(g lease.Grace) ([]byte, error) {
	old, err := m.readGrace() // first: it must be the record of a cluster that still follows
	if err != nil {
		return nil, err
	}
	if m.Source() == 0 {
		return nil, ErrNotFollowing
	}
	return graceCommand(old, g), nil
}

// ShortenGraceCommand returns the command that lowers the remaining time of the grace period, or nil if
// it is not above left. The result is ErrConflict if another command was faster.
func (m *Machine) ShortenGraceCommand(left time.Duration) ([]byte, error) {
	old, err := m.readGrace()
	g := decodeGrace(old)
	if err != nil || g.Left <= left {
		return nil, err
	}
	g.Left = left
	return graceCommand(old, g), nil
}

func (m *Machine) readGrace() ([]byte, error) {
	return m.LedgerGet(time.Time{}, graceBucket, []byte(graceKey))
}

func graceCommand(old []byte, g lease.Grace) []byte {
	op := Op{Bucket: graceBucket, Key: []byte(graceKey), Value: encodeGrace(g), If: Equals, Old: old}
	if old == nil {
		op.If = Absent
	}
	return LedgerCommand(time.Time{}, []Op{op})
}

func encodeGrace(g lease.Grace) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(g.Left)), g.Inherited)
}

// decodeGrace returns no period for a malformed record, and never more than a whole one.
func decodeGrace(raw []byte) lease.Grace {
	if len(raw) != 16 {
		return lease.Grace{}
	}
	left := min(binary.BigEndian.Uint64(raw), uint64(lease.GracePeriod))
	return lease.Grace{Left: time.Duration(left), Inherited: binary.BigEndian.Uint64(raw[8:])}
}
