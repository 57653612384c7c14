// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"fmt"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/duration"
)

// ID names a chain. A cluster begins the next one when its history contradicts those that exist.
type ID struct {
	Cluster uint64
	Number  int
}

// String returns the name of the directory.
func (id ID) String() string { return fmt.Sprintf("cleat-%016x-chain%d", id.Cluster, id.Number) }

// ParseID returns false for a name that is not that of a chain.
func ParseID(name string) (id ID, ok bool) {
	_, err := fmt.Sscanf(name, "cleat-%16x-chain%d", &id.Cluster, &id.Number)
	return id, err == nil && id.Number > 0 && id.String() == name
}

// Position is a point in a history: after an entry of the log.
type Position struct {
	Index, Term uint64
	// Digest is that of the state, masked by the writer: a CRC would reveal a short value.
	Digest uint32
}

// String begins a name, which therefore sorts by the index.
func (p Position) String() string {
	return fmt.Sprintf("%s-%d-%08x", indexText(p.Index), p.Term, p.Digest)
}

func indexText(index uint64) string { return fmt.Sprintf("%020d", index) }

// Moment is a revision with its time. As a request it has one of them, or none for the latest.
type Moment struct {
	Revision int64
	Time     time.Time
}

func (m Moment) String() string {
	return fmt.Sprintf("revision %d of %s", m.Revision, duration.FormatMoment(m.Time.Local()))
}

// Object is a piece or a base. These are the names, of which the first two end with .age if
// the content is encrypted:
//
//	TO-rREVISION-TIME-FROM-HASH.piece.zst
//	TO-RANDOM.base.zst
//	TO-rREVISION-TIME-uUPTIME-kKEYS-RANDOM-HASH.verified     empty; a base counts only with it
type Object struct {
	Base     bool
	From, To Position // of a base, they are equal
	// Moment is that of To. Its time is in whole seconds, and after all that the object has. A
	// piece that was cut for its size has the revision of From.
	Moment
	Size      int64
	Encrypted bool
	Uptime    time.Duration // of the cluster, in whole seconds; only of a base
	Keys      uint32        // see [Keys.Fingerprint]; only of a base

	random uint64
	hash   [hashSize]byte

	previous *Object // the one that ends at From and can be restored; may be nil
	first    *Object // the oldest base from which it can be reached; nil: it cannot be restored
}

const (
	hashSize   = 16 // the first bytes of SHA-256
	timeFormat = "20060102T150405Z"
)

// Name is that of the content.
func (o *Object) Name() string {
	name := fmt.Sprintf("%v-%016x.base.zst", o.To, o.random)
	if !o.Base {
		name = fmt.Sprintf("%s-%v-%x.piece.zst", o.stem(), o.From, o.hash)
	}
	if o.Encrypted {
		return name + ".age"
	}
	return name
}

func (o *Object) stem() string {
	return fmt.Sprintf("%v-r%d-%s", o.To, o.Revision, o.Time.UTC().Format(timeFormat))
}

// marker is the name of the object that completes a base.
func (o *Object) marker() string {
	return fmt.Sprintf("%s-u%d-k%08x-%016x-%x.verified", o.stem(), o.Uptime/time.Second, o.Keys, o.random, o.hash)
}

// parseName reads the name of a piece or a marker. It returns nil for any other.
func parseName(name string) *Object {
	o, hash, date := new(Object), []byte(nil), ""
	fields, suffix, _ := strings.Cut(name, ".")
	format, into := "%d-%d-%x-r%d-%16s", []any{&o.To.Index, &o.To.Term, &o.To.Digest, &o.Revision, &date}
	if o.Base = suffix == "verified"; o.Base {
		_, _ = fmt.Sscanf(fields, format+"-u%d-k%x-%x-%x", append(into, &o.Uptime, &o.Keys, &o.random, &hash)...)
		o.From, o.Uptime, o.Encrypted = o.To, o.Uptime*time.Second, o.Keys != 0
	} else {
		_, _ = fmt.Sscanf(fields, format+"-%d-%d-%x-%x", append(into, &o.From.Index, &o.From.Term, &o.From.Digest, &hash)...)
		o.Encrypted = strings.HasSuffix(suffix, ".age")
	}
	copy(o.hash[:], hash)
	o.Time, _ = time.Parse(timeFormat, date) // after any error, the names differ
	if o.Base && o.marker() == name || !o.Base && o.Name() == name && o.From.Index < o.To.Index {
		return o
	}
	return nil
}
