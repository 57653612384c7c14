// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"time"

	"github.com/cleatd/cleat/kv"
)

// OriginTime decodes a record that [CheckOrigin] has accepted. ok is false unless it is a time.
func OriginTime(key, value []byte) (revision int64, at time.Time, ok bool) {
	revision, at, err := decodeTime(kv.Item{Key: key[1:], Value: value})
	return revision, at, key[0] == tableTime && err == nil
}

// CutOrigins returns a filter for records that [CheckOrigin] has accepted, in key order. It
// passes on what concerns the revisions up to last, which keep their origins.
func CutOrigins(last int64, put func(key, value []byte) error) func(key, value []byte) error {
	timed := false
	return func(key, value []byte) error {
		first := int64(binary.BigEndian.Uint64(key[1:]))
		if key[0] == tableTime && !timed {
			timed = first >= last
			return put(append([]byte{tableTime}, revisionKey(min(first, last))...), value)
		}
		if key[0] == tableTime || first > last {
			return nil
		}
		return put(key, cutUserRuns(value, first, last))
	}
}

// cutUserRuns returns a record of users without the runs that begin after the revision last.
// first is the revision in the record's key.
func cutUserRuns(value []byte, first, last int64) []byte {
	fields := fieldReader{rest: value[1:]} // after the version byte
	for len(fields.rest) > 0 {
		runOffset := len(value) - len(fields.rest)
		distance := fields.varint()
		if first+distance > last {
			return value[:runOffset]
		}
		fields.flags() // skip the run's flags and name
		fields.bytes()
	}
	return value
}
