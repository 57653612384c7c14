// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cleatd/cleat/lease"
)

// ReplayLeasesCommand returns the command that sets leases as they are at the source,
// and removes others. The source deletes their keys; from format 6 on, a lease stays
// while it has any. Granted is ignored. If a lease has an owner, the command requires [AccessFormat].
//
//	of each lease: ID, TTL (zero removes it), remaining time, and in kindReplayOwned its owner
func ReplayLeasesCommand(set []lease.Lease, removed []int64) []byte {
	b, hasOwners := followCommand(kindReplayLeases), slices.ContainsFunc(set, lease.Lease.HasOwner)
	if hasOwners {
		b[0], b[1] = AccessFormat, byte(kindReplayOwned)
	}
	add := func(l lease.Lease) {
		b = binary.AppendUvarint(b, uint64(l.ID))
		b = binary.AppendUvarint(b, uint64(l.TTL))
		b = binary.AppendUvarint(b, uint64(l.Remaining))
		if hasOwners {
			b = appendField(b, []byte(l.Owner))
		}
	}
	for _, l := range set {
		add(l)
	}
	for _, id := range removed {
		add(lease.Lease{ID: id})
	}
	return b
}

// readReplayedLeases decodes the body of a [ReplayLeasesCommand].
func readReplayedLeases(k kind, body []byte) (leases []lease.Lease, _ error) {
	f := fieldReader{rest: body}
	for len(f.rest) > 0 && f.err == nil {
		l := lease.Lease{ID: int64(f.uvarint()), TTL: int64(f.uvarint()), Remaining: int64(f.uvarint())}
		if k == kindReplayOwned {
			l.Owner = string(f.bytes())
		}
		leases = append(leases, l)
	}
	return leases, f.err
}

func (a *applier) replayLeases(k kind, body []byte) (Reply, error) {
	leases, err := readReplayedLeases(k, body)
	if err != nil {
		return Reply{}, err
	}
	for _, l := range leases {
		l.Granted = a.index
		if l.TTL == 0 {
			err = a.removeReplayedLease(l.ID)
		} else {
			err = a.machine.leases.Replace(leaseTable{a.batch}, l)
		}
		if err != nil {
			return Reply{}, err
		}
	}
	return Reply{Revision: a.revision()}, nil
}

// removeReplayedLease keeps a lease that has keys: their deletion is yet to be replayed, or
// the source has granted the ID again.
func (a *applier) removeReplayedLease(id int64) error {
	w := leaseTable{a.batch}
	if a.format >= attachedFormat {
		if key, err := lease.FirstKey(w, id, nil, nil); err != nil || key != nil {
			return err
		}
	}
	if _, err := a.machine.leases.Revoke(w, id); !errors.Is(err, lease.ErrNotFound) {
		return err
	}
	return nil
}
