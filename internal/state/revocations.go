// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
)

// A member verifies a client's certificate against its own state, which may lack a
// revocation that the cluster has acknowledged. Apply cannot verify the certificate again,
// because the verdict depends on a member's clock and files. But it can tell whether the
// verdict is out of date: the state counts the revocations, a command carries the count that
// its member had, and Apply refuses a command with an older one.
//
//	tableMeta revocations -> version, 8 bytes big endian; missing: firstRevocations
//
// The count is separate from the auth revision, because a change of that invalidates tokens.

// revocationFormat is the format from which the state counts revocations, and a command may
// have [Identity].Revocations.
const revocationFormat = 9

const (
	// revokedPrefix begins the names of the ledger's buckets in which the CA records
	// revocations, also those of whole intermediates at the end of a rotation. Old log entries
	// are applied with it, so it must never change.
	revokedPrefix = "pki/revoked"
	// firstRevocations is not zero, which stands for a command without a version.
	firstRevocations = 1
)

var metaRevocations = []byte("revocations")

// ErrRevocationsChanged: a certificate was revoked after that of the command's caller had
// been verified. The command has changed nothing.
var ErrRevocationsChanged = errors.New("state: a certificate was revoked since the caller was verified")

// Revocations stands for the revoked certificates in the ledger at one moment. It is immutable.
type Revocations struct {
	// Version rises with each revocation. It is the same on all members, and does not
	// change before revocationFormat.
	Version uint64
}

// Revocations returns another pointer whenever the ledger may have a new revocation, in
// every format. The result is at least as new as all that was read from the store before the
// call, and the ledger has all of its revocations. It may be called concurrently.
func (m *Machine) Revocations() *Revocations { return m.currentRules().revocations }

// countRevocation is called after an item of the bucket was set.
func (a *applier) countRevocation(bucket string) {
	if !strings.HasPrefix(bucket, revokedPrefix) {
		return
	}
	next := *a.revocations
	if a.format >= revocationFormat {
		next.Version++
		a.batch.Set(tableMeta, metaRevocations, binary.BigEndian.AppendUint64(nil, next.Version))
	}
	a.revocations = &next
}

func (a *applier) checkRevocations(id Identity) error {
	if id.Revocations != 0 && id.Revocations < a.revocations.Version {
		return ErrRevocationsChanged
	}
	return nil
}

func readRevocations(from getter) (*Revocations, error) {
	value, err := from.Get(tableMeta, metaRevocations)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the version of the revocations: %w", err)
	case value == nil:
		return &Revocations{Version: firstRevocations}, nil
	case len(value) != 8:
		return nil, fmt.Errorf("state: version of the revocations of %d bytes", len(value))
	}
	return &Revocations{Version: binary.BigEndian.Uint64(value)}, nil
}

// SafeFromRevocations reports whether a revocation that its proposer lacks cannot matter to a
// command: it is the administrator's, or Apply checks its version of the revocations.
func SafeFromRevocations(command []byte) bool { return command[2]&(flagRoot|flagRevocations) != 0 }

// WithoutRevocations returns the command without a version of the revocations, so that Apply
// does not refuse it for that. It does not change its argument.
func WithoutRevocations(command []byte) []byte {
	k, id, body, err := splitCommand(command)
	if err != nil || id.Revocations == 0 {
		return command
	}
	id.Revocations = 0
	out := append(appendPrefix(make([]byte, 0, len(command)), k, id), body...)
	out[0], out[2] = command[0], command[2]&^flagRevocations // the body may depend on both
	return out
}
