// SPDX-License-Identifier: Apache-2.0

package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/lease"
)

// Identity is the caller of a request. Root is set for the administrator on the
// Unix socket. Name is the common name of a client certificate, the user of a
// caller on the socket, or the user of a token. Revision is the auth revision
// at which the name was checked; it is zero while authentication is disabled or
// if the caller has no name. Issuer names the outside CA whose certificate gave the
// name; it is empty for all other callers, and has no effect on permissions.
// Revocations is the version of the [Revocations] that the caller's certificate was
// verified against; it is zero if there is no certificate, and before revocationFormat.
// Wildcard is set if a wildcard has let the outside CA give the name, which withholds the
// role root. Local is set if a member's rule has admitted the caller; its command requires
// [AccessFormat], and is refused if authentication is off when it is applied.
type Identity struct {
	Root        bool
	Name        string
	Revision    uint64
	Issuer      string
	Revocations uint64
	Wildcard    bool
	Local       bool
}

// commandVersion is the first byte of every command: the format that it
// requires (see format.go).
const commandVersion = 1

// issuerFormat is the format that a command requires if its [Identity] has an issuer.
const issuerFormat = 8

// WildcardFormat is the format that a command requires if its [Identity] has Wildcard set.
const WildcardFormat = 10

// kind is the type of a command. The numbers are stored in the log: never reuse
// one.
type kind byte

const (
	kindForm kind = iota + 1
	kindPut
	kindDeleteRange
	kindTxn
	kindCompact
	kindLeaseGrant
	kindLeaseRevoke
	kindLeaseExpire
	kindLeaseCheckpoint
	kindLedgerCommit
	kindLedgerExpire
	kindMemberAdd
	kindMemberSet
	kindMemberPromote
	kindMemberRemove
	kindFormat
	kindAlarmOn
	kindAlarmOff
	kindMemberLeave
	kindMemberStay
	kindRecover
	kindTime
	kindMemberClaim
	kindLeaseRevokeOwned
)

// Commands for users and roles (see auth.go).
const (
	kindAuthEnable kind = iota + 40
	kindAuthDisable
	kindAuthenticate
	kindUserAdd
	kindUserDelete
	kindUserPassword
	kindUserGrant
	kindUserRevoke
	kindRoleAdd
	kindRoleDelete
	kindRoleGrant
	kindRoleRevoke
	kindAccess // see access.go
)

// Commands of a cluster that follows another one (see follow.go).
const (
	kindFollow kind = iota + 60
	kindReplay
	kindReplayCompact
	kindReplayLeases
	kindReplayRules
	kindTakeOver
	kindReplayPartial
	kindStorePart
	kindReplayParts
	kindReplayOwned
)

// kindFence is the command with which another cluster fences this one (see fence.go).
const kindFence kind = 80

// isClientWrite reports whether a command is a client's change of keys or leases.
func (k kind) isClientWrite() bool {
	return k >= kindPut && k <= kindLeaseRevoke || k == kindLeaseRevokeOwned
}

const (
	flagRoot        = 1
	flagRevision    = 2  // the auth revision follows the name
	flagTagged      = 4  // values may be compressed (see compress.go)
	flagIssuer      = 8  // the issuer follows the auth revision
	flagRevocations = 16 // the version of the revocations precedes the body
	flagWildcard    = 32
	flagLocal       = 64
)

// ErrCommand: the bytes are not a command of this format.
var ErrCommand = errors.New("state: malformed command")

// appendPrefix encodes the beginning of a command: version, kind, flags, name,
// and the auth revision, the issuer and the version of the revocations if there are any.
func appendPrefix(b []byte, k kind, id Identity) []byte {
	var version, flags byte = commandVersion, 0
	if id.Root {
		flags |= flagRoot
	}
	if id.Revision != 0 {
		flags |= flagRevision
	}
	if id.Issuer != "" {
		version, flags = issuerFormat, flags|flagIssuer
	}
	if id.Revocations != 0 {
		version, flags = revocationFormat, flags|flagRevocations
	}
	if id.Wildcard {
		version, flags = WildcardFormat, flags|flagWildcard
	}
	if id.Local {
		version, flags = AccessFormat, flags|flagLocal
	}
	b = append(b, version, byte(k), flags)
	b = binary.AppendUvarint(b, uint64(len(id.Name)))
	b = append(b, id.Name...)
	if id.Revision != 0 {
		b = binary.AppendUvarint(b, id.Revision)
	}
	if id.Issuer != "" {
		b = append(binary.AppendUvarint(b, uint64(len(id.Issuer))), id.Issuer...)
	}
	if id.Revocations != 0 {
		b = binary.AppendUvarint(b, id.Revocations)
	}
	return b
}

// splitCommand reverses appendPrefix. The body shares the command's memory.
func splitCommand(c []byte) (k kind, id Identity, body []byte, err error) {
	if len(c) < 4 || c[0] == 0 {
		return 0, Identity{}, nil, fmt.Errorf("%w: %d bytes", ErrCommand, len(c))
	}
	f := fieldReader{rest: c[3:]}
	id = Identity{Root: c[2]&flagRoot != 0, Name: string(f.bytes()), Wildcard: c[2]&flagWildcard != 0}
	id.Local = c[2]&flagLocal != 0
	if c[2]&flagRevision != 0 {
		id.Revision = f.uvarint()
	}
	if c[2]&flagIssuer != 0 {
		id.Issuer = string(f.bytes())
	}
	if c[2]&flagRevocations != 0 {
		id.Revocations = f.uvarint()
	}
	if f.err != nil {
		return 0, Identity{}, nil, fmt.Errorf("%w: truncated identity", ErrCommand)
	}
	return kind(c[1]), id, f.rest, nil
}

func requestCommand(k kind, id Identity, m proto.Message) []byte {
	options := proto.MarshalOptions{}
	b := make([]byte, 0, 8+2*binary.MaxVarintLen64+len(id.Name)+len(id.Issuer)+options.Size(m))
	b, err := options.MarshalAppend(appendPrefix(b, k, id), m)
	if err != nil {
		// Marshal fails only for strings that are not UTF-8, and decoded
		// requests have none.
		panic(fmt.Sprintf("state: encode %T: %v", m, err))
	}
	return b
}

// PutCommand returns the command that stores a key.
func PutCommand(id Identity, r *pb.PutRequest) []byte { return requestCommand(kindPut, id, r) }

// DeleteRangeCommand returns the command that deletes a range.
func DeleteRangeCommand(id Identity, r *pb.DeleteRangeRequest) []byte {
	return requestCommand(kindDeleteRange, id, r)
}

// TxnCommand returns the command for a transaction that writes.
func TxnCommand(id Identity, r *pb.TxnRequest) []byte { return requestCommand(kindTxn, id, r) }

// CompactCommand returns the command that discards the history before a
// revision.
func CompactCommand(id Identity, r *pb.CompactionRequest) []byte {
	return requestCommand(kindCompact, id, r)
}

// LeaseGrantCommand returns the command that creates a lease. The caller has
// chosen a non-zero ID and raised the TTL to the minimum, because Apply uses
// neither random numbers nor settings.
func LeaseGrantCommand(id Identity, r *pb.LeaseGrantRequest) []byte {
	return requestCommand(kindLeaseGrant, id, r)
}

// LeaseRevokeCommand returns the command that revokes a lease on request.
func LeaseRevokeCommand(id Identity, r *pb.LeaseRevokeRequest) []byte {
	return requestCommand(kindLeaseRevoke, id, r)
}

// ExpireCommand returns the command that revokes leases which have expired by
// the clock of the leader of term. Each lease is one revision, as if revoked
// alone. Leases that were revoked meanwhile are skipped, even if their IDs were
// granted again.
//
// The command has no effect in an entry of another term: that term's leader has
// restarted the leases' time and has confirmed renewals since.
func ExpireCommand(term uint64, refs []lease.Ref) []byte {
	b := binary.AppendUvarint(appendPrefix(nil, kindLeaseExpire, Identity{Root: true}), term)
	for _, r := range refs {
		b = binary.AppendUvarint(b, uint64(r.ID))
		b = binary.AppendUvarint(b, r.Granted)
	}
	return b
}

// CheckpointCommand returns the command that records the remaining seconds of
// leases, so that a new leader does not start with their full TTL. Like an
// expiry, it skips revoked leases and is valid only in its term.
func CheckpointCommand(term uint64, remaining map[lease.Ref]int64) []byte {
	refs := slices.SortedFunc(maps.Keys(remaining), func(a, b lease.Ref) int { return cmp.Compare(a.ID, b.ID) })
	b := binary.AppendUvarint(appendPrefix(nil, kindLeaseCheckpoint, Identity{Root: true}), term)
	for _, r := range refs {
		b = binary.AppendUvarint(b, uint64(r.ID))
		b = binary.AppendUvarint(b, r.Granted)
		b = binary.AppendUvarint(b, uint64(remaining[r]))
	}
	return b
}

// FormCommand returns the first command of a cluster. It stores the cluster's
// ID in the state, so that a state never runs with the log of another cluster.
func FormCommand(cluster uint64) []byte {
	return binary.BigEndian.AppendUint64(appendPrefix(nil, kindForm, Identity{Root: true}), cluster)
}

// readUvarints decodes a body of numbers that come in groups.
func readUvarints(body []byte, group int) ([]uint64, error) {
	var out []uint64
	for len(body) > 0 {
		v, n := binary.Uvarint(body)
		if n <= 0 {
			return nil, fmt.Errorf("%w: truncated number", ErrCommand)
		}
		out, body = append(out, v), body[n:]
	}
	if len(out)%group != 0 {
		return nil, fmt.Errorf("%w: %d numbers, not in groups of %d", ErrCommand, len(out), group)
	}
	return out, nil
}
