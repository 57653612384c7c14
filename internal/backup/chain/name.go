// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"encoding/hex"
	"fmt"
	"strconv"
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
	Index uint64
	Term  uint32 // the lower 32 bits of the entry's term
	// Digest is the digest of the state, masked by the writer: a CRC would reveal a short value.
	Digest uint32
	// Keys is the [Keys.Fingerprint] of the piece that ends here, or zero.
	Keys uint32
}

// String returns INDEX-TERM-DIGEST. It begins an object's name, so names sort by the log index.
// TERM is a 64-bit number with p.Keys in its upper 32 bits and p.Term in its lower 32 bits.
// Versions that do not know the key fingerprint only compare TERM, so they still restore and
// continue the chain.
func (p Position) String() string {
	return fmt.Sprintf("%020d-%d-%08x", p.Index, uint64(p.Keys)<<32|uint64(p.Term), p.Digest)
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
//	TO-rREVISION-TIME-FROM-HASH[.early].piece.zst
//	TO-RANDOM.base.zst
//	TO-rREVISION-TIME-uUPTIME-kKEYS-RANDOM-HASH.verified     empty; a base counts only with it
type Object struct {
	Base     bool
	From, To Position // of a base, they are equal
	// Moment is that of To. Its time is in whole seconds, and after all that the object has. A
	// piece that was cut for its size has the moment of From, because its range may end with it.
	Moment
	Size      int64
	Encrypted bool
	Early     bool          // a piece that was written while From could not be restored, as during the base after a gap
	Uptime    time.Duration // of the cluster, in whole seconds; only of a base
	Keys      uint32        // see [Keys.Fingerprint]; of a piece, it is To.Keys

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
	var name string
	switch {
	case o.Base:
		name = fmt.Sprintf("%v-%016x.base.zst", o.To, o.random)
	case o.Early:
		name = fmt.Sprintf("%s-%v-%x.early.piece.zst", o.stem(), o.From, o.hash[:])
	default:
		name = fmt.Sprintf("%s-%v-%x.piece.zst", o.stem(), o.From, o.hash[:])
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

// parseName reads the name of a piece or a marker. It returns nil for any other. It avoids
// fmt.Sscanf, which takes seconds for the pieces of a week.
func parseName(name string) *Object {
	rest, suffix, _ := strings.Cut(name, ".")
	field := func(prefix string) (text string) {
		text, rest, _ = strings.Cut(strings.TrimPrefix(rest, prefix), "-")
		return text
	}
	number := func(prefix string, base int) uint64 {
		n, _ := strconv.ParseUint(field(prefix), base, 64) // after any error, the names differ
		return n
	}
	position := func() Position {
		index, term := number("", 10), number("", 10)
		return Position{Index: index, Term: uint32(term), Keys: uint32(term >> 32), Digest: uint32(number("", 16))}
	}
	o := &Object{Base: suffix == "verified", To: position()}
	o.Revision = int64(number("r", 10))
	o.Time, _ = time.Parse(timeFormat, field(""))
	if o.Base {
		o.Uptime, o.Keys, o.random = time.Duration(number("u", 10))*time.Second, uint32(number("k", 16)), number("", 16)
		o.From, o.Encrypted = o.To, o.Keys != 0
	} else {
		o.From, o.Early, o.Encrypted = position(), strings.HasPrefix(suffix, "early."), strings.HasSuffix(suffix, ".age")
		o.Keys = o.To.Keys
	}
	hash, _ := hex.DecodeString(rest)
	copy(o.hash[:], hash)
	if o.Base && o.marker() == name || !o.Base && o.Name() == name && o.From.Index < o.To.Index {
		return o
	}
	return nil
}
