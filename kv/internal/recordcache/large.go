// SPDX-License-Identifier: Apache-2.0

package recordcache

import "github.com/cleatd/cleat/kv/internal/codec"

// largeRecords are the newest records above MaxSmallRead that were read.
// Readers share them without a copy. The record cache's lock guards them.
//
// Once they have filled their limit, a first read only reserves room, and the second
// fills it. So a client that reads more than fits causes few copies that nobody uses.
type largeRecords struct {
	limit, bytes int
	entries      map[string]largeRecord
}

type largeRecord struct {
	bytes  int
	record codec.Stored // nil while the room is only reserved
}

// largeRecordShare is the size of the ring, compared to that of all large records.
const largeRecordShare = 4

func largeEntryBytes(key string, recordBytes int) int {
	return len(key) + recordBytes + entryOverhead
}

// wants reports whether a key's record of that size is worth a copy.
func (l *largeRecords) wants(key string, size int) bool {
	_, reserved := l.entries[key]
	return reserved || l.bytes+largeEntryBytes(key, size) <= l.limit
}

// set reserves room for a key's record of that size, in place of random others, and
// keeps the record unless it is nil.
func (l *largeRecords) set(key string, size int, record codec.Stored) {
	size = largeEntryBytes(key, size)
	if size > l.limit {
		return
	}
	l.remove(key)
	for other := range l.entries {
		if l.bytes+size <= l.limit {
			break
		}
		l.remove(other)
	}
	if l.entries == nil {
		l.entries = make(map[string]largeRecord)
	}
	l.entries[key] = largeRecord{size, record}
	l.bytes += size
}

func (l *largeRecords) remove(key string) {
	if e, known := l.entries[key]; known {
		l.bytes -= e.bytes
		delete(l.entries, key)
	}
}

func (l *largeRecords) reset() { l.entries, l.bytes = nil, 0 }
