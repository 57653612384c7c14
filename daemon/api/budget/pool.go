// SPDX-License-Identifier: Apache-2.0

package budget

// Pool is a part of the memory.
type Pool uint8

const (
	Sessions Pool = iota
	Requests
	Responses
	Events
	// Oversize admits one reservation at a time, whatever its rank. See [Account.Extend].
	Oversize
)

// Bytes has a figure for each pool.
type Bytes [Oversize + 1]int64

// Limits bound the size of each pool, and of all together.
type Limits struct {
	Least, Most Bytes
	Total       int64
}

// Divide returns the limits of a process that may use that much memory.
func Divide(memory int64) Limits {
	part := memory / 32
	return Limits{
		Least: Bytes{Sessions: part, Requests: 2 * part, Responses: 2 * part, Events: part},
		Most:  Bytes{Sessions: 14 * part, Requests: 8 * part, Responses: 6 * part, Events: 4 * part, Oversize: 16 * part},
		Total: 22 * part,
	}
}

// Caches returns the most that all caches of such a process may hold together.
func Caches(memory int64) int64 { return memory / 16 * 2 }

// RevisionLimitKey is the metadata by which an agent tells a member the size of the largest
// revision that it has the memory for. gRPC receives a message whole, so the agent
// could not refuse one without closing the stream of all its watchers.
const RevisionLimitKey = "cleat-max-revision-bytes"

// Fix gives a pool a size that does not depend on the others.
func (l *Limits) Fix(p Pool, bytes int64) { l.Least[p], l.Most[p] = bytes, bytes }

// PoolFor returns p, or Oversize if p never admits a reservation of n bytes.
func (l *Limits) PoolFor(p Pool, n int64) Pool {
	if n > Large.Most(l.Most[p]) {
		return Oversize
	}
	return p
}

// Limits returns the current limits.
func (b *Budget) Limits() Limits {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.limits
}

// Size returns how large a pool is now, with the idle memory that it may grow into.
func (b *Budget) Size(p Pool) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.sizeLocked(p)
}

// LargestOversize returns the largest reservation that is worth waiting for: it fits when
// all memory is returned except that of sessions.
func (b *Budget) LargestOversize() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := &b.limits
	idle := l.Total - b.kept[Sessions] - l.Least[Requests] - l.Least[Responses] - l.Least[Events]
	return min(max(idle, l.Least[Oversize]), l.Most[Oversize])
}

// sizeLocked never returns less than the pool keeps, even if a forced reservation has taken the
// pools beyond their total. Otherwise that would take the room for urgent calls in all pools.
func (b *Budget) sizeLocked(p Pool) int64 {
	size := b.limits.Total + b.kept[p]
	for _, kept := range b.kept {
		size -= kept
	}
	return min(max(size, b.kept[p]), b.limits.Most[p])
}

// keepLocked records what a pool keeps from the others, after its use has changed. The quarter
// that it keeps free ends at its size, so it never takes what another pool keeps.
func (b *Budget) keepLocked(p Pool) {
	used, wanted := b.used[p], b.used[p]
	if p != Oversize {
		wanted += used / 4
	}
	b.kept[p] = max(b.limits.Least[p], used, min(wanted, b.sizeLocked(p)))
}
