// SPDX-License-Identifier: Apache-2.0

// Package accesslog records who read and wrote which keys: one JSON object a line, to
// the journal or to a file. It never has values.
//
// A request only puts its entry into a queue; a goroutine encodes and writes it. So a
// slow disk delays no request. Entries that find the queue full are lost, and the log
// says how many.
//
// Package api fills in the entries; daemon opens the log from the settings access-log and
// access-log-rules.
package accesslog

import (
	"bytes"
	"encoding/json"
	"iter"
	"strings"
	"time"
	"unicode/utf8"
)

// Access is one request for data.
type Access struct {
	Time  time.Time
	Call  string // the method of etcd's API, such as Put
	Write bool
	Keys  []Range
	Reads []Range // the ranges in Keys that a write also reads
	Lease int64   // the lease ID of a lease request, else zero
	Name  string  // the user, role, lock or election that the request is for
	Grant Grant

	User   string // the user who made the request; empty if unknown
	Issuer string // the outside CA of the user's certificate, if any
	UID    int64  // the user ID of the process at the Unix socket; -1 for the network
	Remote string // address and port on the network
	Result string // OK, or a gRPC code such as PermissionDenied

	// Refused means that the request neither read nor changed anything. It gets one
	// line, however many keys it has.
	Refused bool
}

// Grant is what a request gives to the user or role in Name, or takes from it. The rules
// ignore it.
type Grant struct {
	Role       string
	Permission string // READ, WRITE or READWRITE; empty for a revocation
	Range      *Range // the keys of the permission
}

// Range is a key, or the keys from Key on and before End. An End of one zero byte means
// all that follow.
type Range struct{ Key, End []byte }

const (
	// A line ends after maxKeys ranges, or after the range with which it has
	// maxLineBytes of keys. The rest follows in further lines.
	maxKeys      = 100
	maxLineBytes = 8 << 10

	// maxKeyBytes is the length at which keys and names are truncated.
	maxKeyBytes = 1 << 10
)

// entry is the form of an Access in the log, which applications parse.
type entry struct {
	Time       string     `json:"time"`
	Call       string     `json:"call"`
	Part       int        `json:"part,omitempty"` // the line's number within its access; omitted in the first line
	Keys       []keyRange `json:"keys,omitempty"`
	More       int        `json:"more_keys,omitempty"`
	Lease      int64      `json:"lease,omitempty"`
	Name       string     `json:"name,omitempty"`
	Role       string     `json:"role,omitempty"`
	Permission string     `json:"permission,omitempty"`
	Range      *keyRange  `json:"range,omitempty"`
	User       string     `json:"user,omitempty"`
	Issuer     string     `json:"issuer,omitempty"`
	UID        *int64     `json:"uid,omitempty"`
	Remote     string     `json:"remote,omitempty"`
	Result     string     `json:"result"`
}

// keyRange has the keys as text if they are UTF-8, else in base64.
type keyRange struct {
	Key       *string `json:"key,omitempty"`
	End       *string `json:"end,omitempty"`
	KeyBase64 []byte  `json:"key_base64,omitempty"`
	EndBase64 []byte  `json:"end_base64,omitempty"`
	Truncated bool    `json:"truncated,omitempty"`
}

// queued is an access that waits for the writer. It keeps only what will be written.
type queued struct {
	Access
	omitted int // the number of ranges of a refused request that are not logged
	bytes   int // estimated memory
}

// rangeOverhead is the memory of a Range without its keys.
const rangeOverhead = 64

func newQueued(a *Access, rules Rules) *queued {
	q := &queued{Access: *a}
	keys := a.Keys
	if a.Refused && lineLength(keys) < len(keys) {
		keys = rules.wantedFirst(a)
		keys = keys[:lineLength(keys)]
	}
	q.Keys, q.Reads, q.omitted = make([]Range, len(keys)), nil, len(a.Keys)-len(keys)
	for i, r := range keys {
		q.Keys[i] = Range{shorten(r.Key), shorten(r.End)}
		q.bytes += rangeOverhead + q.Keys[i].loggedBytes()
	}
	q.Name, q.Grant.Role = shortenName(q.Name), shortenName(q.Grant.Role)
	q.bytes += len(q.Name) + len(q.Grant.Role)
	if r := q.Grant.Range; r != nil {
		q.Grant.Range = &Range{shorten(r.Key), shorten(r.End)}
		q.bytes += rangeOverhead + r.loggedBytes()
	}
	return q
}

func shortenName(name string) string {
	if len(name) <= maxKeyBytes {
		return name
	}
	return strings.Clone(name[:maxKeyBytes])
}

// shorten keeps one byte more than is logged, which marks the key as truncated.
func shorten(key []byte) []byte {
	if len(key) <= maxKeyBytes {
		return key
	}
	return bytes.Clone(key[:maxKeyBytes+1])
}

func (r Range) loggedBytes() int { return min(len(r.Key), maxKeyBytes) + min(len(r.End), maxKeyBytes) }

// lineLength returns how many of the ranges fit into one line.
func lineLength(keys []Range) (n int) {
	for size := 0; n < min(len(keys), maxKeys) && size < maxLineBytes; n++ {
		size += keys[n].loggedBytes()
	}
	return n
}

// lines returns the lines of an access, each with its newline.
func (q *queued) lines() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		e := entry{
			Time: q.Time.UTC().Format("2006-01-02T15:04:05.000000Z"), Call: q.Call, Lease: q.Lease, Name: q.Name,
			Role: q.Grant.Role, Permission: q.Grant.Permission, User: q.User, Issuer: q.Issuer, Remote: q.Remote, Result: q.Result,
		}
		if q.Grant.Range != nil {
			e.Range = new(q.Grant.Range.logged())
		}
		if q.UID >= 0 {
			e.UID = &q.UID
		}
		for rest, part := q.Keys, 1; ; part++ {
			n := lineLength(rest)
			e.Keys = e.Keys[:0]
			for _, r := range rest[:n] {
				e.Keys = append(e.Keys, r.logged())
			}
			rest = rest[n:]
			e.More = len(rest) + q.omitted
			line, _ := json.Marshal(e) // strings and numbers cannot fail
			if !yield(append(line, '\n')) || len(rest) == 0 {
				return
			}
			e.Part = part + 1
		}
	}
}

func (r Range) logged() keyRange {
	k := keyRange{Truncated: max(len(r.Key), len(r.End)) > maxKeyBytes}
	k.Key, k.KeyBase64 = text(r.Key)
	if len(r.End) > 0 {
		k.End, k.EndBase64 = text(r.End)
	}
	return k
}

func text(key []byte) (plain *string, encoded []byte) {
	if len(key) > maxKeyBytes {
		n := maxKeyBytes
		for n > maxKeyBytes-utf8.UTFMax && !utf8.RuneStart(key[n]) { // so that text stays text
			n--
		}
		key = key[:n]
	}
	if !utf8.Valid(key) {
		return nil, key
	}
	s := string(key)
	return &s, nil
}
