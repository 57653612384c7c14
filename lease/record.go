// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Records of the lease table:
//
//	'l' <id, 8 bytes big-endian>         -> version, varint TTL, varint remaining,
//	                                        uvarint granted, owner
//	'a' <id, 8 bytes big-endian> <key>   -> version
//
// The owner is the rest of the value. A record has version 2 if it has an owner, and
// otherwise version 1, which older programs read.
//
// Attachments are not kept in memory: a lease may have any number of keys, and
// each key's record contains its lease.
const (
	kindLease      = 'l'
	kindAttachment = 'a'

	recordVersion = 1
	ownedVersion  = 2
	prefixLen     = 1 + 8
)

func leaseKey(id int64) []byte { return prefix(kindLease, id) }

func attachmentKey(id int64, key []byte) []byte {
	return append(prefix(kindAttachment, id), key...)
}

// attachmentsEnd returns a key above all attachments of a lease, and below those of
// the next.
func attachmentsEnd(id int64) []byte {
	if id == -1 {
		return []byte{kindAttachment + 1}
	}
	return prefix(kindAttachment, int64(uint64(id)+1))
}

func prefix(kind byte, id int64) []byte {
	return binary.BigEndian.AppendUint64([]byte{kind}, uint64(id))
}

func encode(l Lease) []byte {
	version := byte(recordVersion)
	if l.Owner != "" {
		version = ownedVersion
	}
	b := binary.AppendVarint([]byte{version}, l.TTL)
	b = binary.AppendVarint(b, l.Remaining)
	return append(binary.AppendUvarint(b, l.Granted), l.Owner...)
}

var errCorrupt = errors.New("corrupt")

func decode(key, value []byte) (Lease, error) {
	if len(key) != prefixLen || key[0] != kindLease {
		return Lease{}, fmt.Errorf("lease: record %x: key is %w", key, errCorrupt)
	}
	rest, err := stripVersion(value)
	if err != nil {
		return Lease{}, fmt.Errorf("lease: record %x: %w", key, err)
	}
	l := Lease{ID: int64(binary.BigEndian.Uint64(key[1:]))}
	var n, m, o int
	l.TTL, n = binary.Varint(rest)
	if n > 0 {
		l.Remaining, m = binary.Varint(rest[n:])
	}
	if m > 0 {
		l.Granted, o = binary.Uvarint(rest[n+m:])
	}
	if o > 0 {
		l.Owner = string(rest[n+m+o:])
	}
	if l.Granted == 0 || (l.Owner != "") != (value[0] == ownedVersion) {
		return Lease{}, fmt.Errorf("lease: record %x: value is %w", key, errCorrupt)
	}
	return l, nil
}

func stripVersion(value []byte) ([]byte, error) {
	switch {
	case len(value) == 0 || value[0] == 0:
		return nil, fmt.Errorf("value is %w", errCorrupt)
	case value[0] > ownedVersion:
		return nil, fmt.Errorf("%w: %d", ErrFormat, value[0])
	}
	return value[1:], nil
}
