// SPDX-License-Identifier: Apache-2.0

package file

import (
	"encoding/binary"
	"fmt"
)

// Names of the buckets in etcd's database.
const (
	Key            = "key"     // revision -> mvccpb.KeyValue
	Meta           = "meta"    // see below
	Lease          = "lease"   // id -> leasepb.Lease
	Alarm          = "alarm"   // etcdserverpb.AlarmMember -> nothing
	Cluster        = "cluster" // version, downgrade
	Members        = "members" // id -> JSON
	MembersRemoved = "members_removed"
	Auth           = "auth"      // whether authentication is enabled, its revision
	AuthUsers      = "authUsers" // name -> authpb.User
	AuthRoles      = "authRoles" // name -> authpb.Role
)

// Names of the buckets that etcd does not have. etcd ignores them.
const (
	Ledger  = "cleat_ledger"
	Lineage = "cleat_lineage" // ID of this or a former cluster -> its last revision here, 8 bytes each
	Origins = "cleat_origins" // times and users of the revisions
	Limits  = "cleat_limits"  // LimitsRecord -> the rates of roles and the quotas of prefixes
	Owners  = "cleat_owners"  // lease ID -> the name of its owner
)

// LimitsRecord is the only key in the bucket Limits.
const LimitsRecord = "limits"

// Keys in the bucket Meta.
const (
	ConsistentIndex     = "consistent_index" // log index, 8 bytes
	Term                = "term"             // 8 bytes; since 3.5
	ConfState           = "confState"        // JSON; since 3.5
	ScheduledCompaction = "scheduledCompactRev"
	FinishedCompaction  = "finishedCompactRev"
	StorageVersion      = "storageVersion" // since 3.6
)

// Keys in the bucket Auth.
const (
	AuthEnabled  = "authEnabled"  // one byte, 1 if enabled
	AuthRevision = "authRevision" // 8 bytes
)

const (
	revisionSize = 8 + 1 + 8
	tombstone    = 't'
)

// AppendRevision appends the key under which etcd stores a change.
func AppendRevision(b []byte, main, sub int64, deleted bool) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(main))
	b = append(b, '_')
	b = binary.BigEndian.AppendUint64(b, uint64(sub))
	if deleted {
		b = append(b, tombstone)
	}
	return b
}

// ParseRevision reverses AppendRevision. It fails with ErrDamaged.
func ParseRevision(key []byte) (main, sub int64, deleted bool, err error) {
	marked := len(key) == revisionSize+1 && key[revisionSize] == tombstone
	if !marked && len(key) != revisionSize || key[8] != '_' {
		return 0, 0, false, fmt.Errorf("%w: revision %x", ErrDamaged, key)
	}
	main, sub = int64(binary.BigEndian.Uint64(key)), int64(binary.BigEndian.Uint64(key[9:]))
	if main < 0 || sub < 0 {
		return 0, 0, false, fmt.Errorf("%w: revision %x", ErrDamaged, key)
	}
	return main, sub, marked, nil
}
