// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"fmt"
)

// RevokeOwnedCommand returns the command that revokes those of the leases that belong to an owner.
// It skips the others, because an ID may have been granted to somebody else since the proposer has
// read it. Each lease with keys is one revision. It needs an administrator and [AccessFormat].
func RevokeOwnedCommand(id Identity, owner string, leases []int64) []byte {
	b := appendField(appendPrefix(nil, kindLeaseRevokeOwned, id), []byte(owner))
	b[0] = AccessFormat
	for _, l := range leases {
		b = binary.AppendUvarint(b, uint64(l))
	}
	return b
}

func decodeRevokeOwned(body []byte) (owner string, leases []uint64, err error) {
	f := fieldReader{rest: body}
	owner = string(f.bytes())
	if f.err != nil {
		return "", nil, fmt.Errorf("%w: truncated owner", ErrCommand)
	}
	leases, err = readUvarints(f.rest, 1)
	return owner, leases, err
}

func (a *applier) revokeOwned(body []byte) (Reply, error) {
	owner, ids, err := decodeRevokeOwned(body)
	if err != nil {
		return Reply{}, err
	}
	var leases, keys int64
	for _, id := range ids {
		l, known := a.machine.leases.Lookup(int64(id))
		if !known || l.Owner != owner {
			continue
		}
		_, deleted, err := a.revoke(l.ID)
		if err != nil {
			return Reply{}, err
		}
		leases, keys = leases+1, keys+deleted
	}
	return Reply{Revision: a.revision(), Payload: binary.AppendVarint(binary.AppendVarint(nil, leases), keys)}, nil
}

// RevokedOf returns how many leases a [RevokeOwnedCommand] has revoked, and how many keys they had.
func RevokedOf(r Reply) (leases, keys int64, err error) {
	f := fieldReader{rest: r.Payload}
	leases, keys = f.varint(), f.varint()
	return leases, keys, f.err
}
