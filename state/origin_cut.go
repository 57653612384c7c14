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
		rest := value[1:]
		for f := (fieldReader{rest: rest}); len(rest) > 0 && first+f.varint() <= last; rest = f.rest {
			_, _ = f.flags(), f.bytes()
		}
		return put(key, value[:len(value)-len(rest)])
	}
}
