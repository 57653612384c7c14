// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"fmt"

	"github.com/cleatd/cleat/internal/auth"
)

// AccessCommand returns the command that applies a delta, which has passed its Check. It requires
// [AccessFormat]. The result is ErrConflict unless the rules still have the revision and the
// state of authentication from which the delta was computed: enabling raises no revision.
// [AccessRevision] reads the reply.
func AccessCommand(id Identity, revision uint64, enabled bool, d auth.Delta) []byte {
	b := binary.AppendUvarint(appendPrefix(nil, kindAccess, id), revision)
	b[0] = AccessFormat
	var wasEnabled byte
	if enabled {
		wasEnabled = 1
	}
	return append(append(b, wasEnabled), d.Encode()...)
}

// AccessRevision returns the auth revision after an [AccessCommand].
func AccessRevision(r Reply) (uint64, error) {
	revision, n := binary.Uvarint(r.Payload)
	if n <= 0 {
		return 0, fmt.Errorf("state: access reply of %d bytes", len(r.Payload))
	}
	return revision, nil
}

func (a *applier) changeAccess(body []byte) (Reply, error) {
	f := fieldReader{rest: body}
	revision, wasEnabled := f.uvarint(), f.uvarint()
	d, err := auth.DecodeDelta(f.rest)
	if f.err != nil || err != nil || wasEnabled > 1 {
		return Reply{}, fmt.Errorf("%w: access of %d bytes", ErrCommand, len(body))
	}
	before := a.rules
	if revision != before.Revision || (wasEnabled == 1) != before.Enabled {
		return Reply{}, ErrConflict
	}
	reply, err := a.changedRules(before.Apply(authTable{a.batch}, d))
	if err != nil {
		return Reply{}, err
	}
	if before.Enabled && !d.Enabled {
		a.machine.tokens.Clear()
	}
	for _, name := range d.DeletedUsers {
		a.machine.tokens.RemoveUser(name)
	}
	reply.Payload = binary.AppendUvarint(nil, a.rules.Revision)
	return reply, nil
}
