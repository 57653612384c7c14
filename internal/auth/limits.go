// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
)

// Limits keep one team from taking the disk or the writes of the others. They belong to the
// rules so that they are replicated, backed up and followed with the roles. Applying a command
// never reads them: each member enforces them before it proposes a write.
//
// The zero value limits nothing. The slices must not be changed.
type Limits struct {
	Rates  []Rate  // sorted by role, each role once
	Quotas []Quota // sorted by prefix, each prefix once
}

// Rate limits what all users of a role together write in a second, at each member. Zero is no limit.
type Rate struct {
	Role          string
	Writes, Bytes int64
}

// Quota limits the bytes of the keys and values below a prefix, including their history.
type Quota struct {
	Prefix string
	Bytes  int64
}

// MaxLimits is the highest number of rates, and of quotas.
const MaxLimits = 1000

// Empty reports whether nothing is limited.
func (l Limits) Empty() bool { return len(l.Rates)+len(l.Quotas) == 0 }

// Equal reports whether both have the same limits.
func (l Limits) Equal(other Limits) bool {
	return slices.Equal(l.Rates, other.Rates) && slices.Equal(l.Quotas, other.Quotas)
}

// Check returns ErrLimits unless the limits are sorted, and each has a subject and limits something.
func (l Limits) Check() error {
	if max(len(l.Rates), len(l.Quotas)) > MaxLimits {
		return fmt.Errorf("%w: more than %d rates or quotas", ErrLimits, MaxLimits)
	}
	var role, prefix string
	for _, r := range l.Rates {
		if r.Role <= role || min(r.Writes, r.Bytes) < 0 || max(r.Writes, r.Bytes) == 0 {
			return fmt.Errorf("%w: the rate of role %q", ErrLimits, r.Role)
		}
		role = r.Role
	}
	for _, q := range l.Quotas {
		if q.Prefix <= prefix || q.Bytes <= 0 {
			return fmt.Errorf("%w: the quota of prefix %q", ErrLimits, q.Prefix)
		}
		prefix = q.Prefix
	}
	return nil
}

// Rate returns the rate of a role, and whether it has one.
func (l Limits) Rate(role string) (Rate, bool) {
	at, has := slices.BinarySearchFunc(l.Rates, role, func(r Rate, role string) int { return cmp.Compare(r.Role, role) })
	if !has {
		return Rate{}, false
	}
	return l.Rates[at], true
}

func (l Limits) withoutRole(role string) Limits {
	l.Rates = slices.DeleteFunc(slices.Clone(l.Rates), func(r Rate) bool { return r.Role == role })
	return l
}

// write stores the limits. No limits have no record, so that older formats can read the table.
func (l Limits) write(w Writer) {
	if l.Empty() {
		w.Delete(limitsKey)
		return
	}
	w.Set(limitsKey, l.Encode())
}

// Encode returns the record of the limits (see record.go).
func (l Limits) Encode() []byte {
	b := binary.AppendUvarint([]byte{recordVersion}, uint64(len(l.Rates)))
	for _, r := range l.Rates {
		b = appendText(b, []byte(r.Role))
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.Writes)), uint64(r.Bytes))
	}
	b = binary.AppendUvarint(b, uint64(len(l.Quotas)))
	for _, q := range l.Quotas {
		b = binary.AppendUvarint(appendText(b, []byte(q.Prefix)), uint64(q.Bytes))
	}
	return b
}

// DecodeLimits reverses [Limits.Encode], or fails with ErrRecord.
func DecodeLimits(b []byte) (l Limits, _ error) {
	f := recordReader{rest: b}
	f.version()
	amount := func() int64 {
		n := f.number()
		f.malformed = f.malformed || n > math.MaxInt64
		return int64(n)
	}
	for n := f.number(); n > 0 && !f.malformed; n-- {
		l.Rates = append(l.Rates, Rate{Role: string(f.text()), Writes: amount(), Bytes: amount()})
	}
	for n := f.number(); n > 0 && !f.malformed; n-- {
		l.Quotas = append(l.Quotas, Quota{Prefix: string(f.text()), Bytes: amount()})
	}
	f.malformed = f.malformed || l.Check() != nil
	return l, f.end("limits", "")
}
