// SPDX-License-Identifier: Apache-2.0

package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// checker replays the log on the model and compares the clients' responses with
// it. The history must be locked.
type checker struct {
	history *History
	log     *changeLog
	model   *model // the data at the revision that is checked
	before  *model // the data before the first revision

	responded      []*operation // acknowledged, by revision, with writes first
	writer         map[string]*operation
	deleters       map[string][]*operation // deletions of unknown outcome, by key
	prefixDeleters []*operation
	holds          map[int64][]lockHold // by revision

	failures map[string]int // by rule
	result   Result
}

func newChecker(h *History, log *changeLog) *checker {
	c := &checker{
		history: h, log: log, model: h.model, before: h.model.clone(),
		writer: make(map[string]*operation, len(h.operations)), deleters: map[string][]*operation{}, holds: map[int64][]lockHold{},
		failures: map[string]int{},
	}
	for _, op := range h.operations {
		c.index(op)
	}
	slices.SortFunc(c.responded, func(a, b *operation) int {
		if n := cmp.Compare(a.response.revision, b.response.revision); n != 0 || a.response.changed == b.response.changed {
			return n
		}
		if a.response.changed {
			return -1
		}
		return 1
	})
	for _, l := range h.holds {
		c.holds[l.revision] = append(c.holds[l.revision], l)
	}
	return c
}

// index adds an operation to the lists in which run looks it up.
func (c *checker) index(op *operation) {
	first := op.request.Then
	switch {
	case op.outcome == acknowledged:
		c.responded = append(c.responded, op)
	case op.outcome != unknown || !op.request.single || first[0].Verb != Delete:
	case first[0].Prefix:
		c.prefixDeleters = append(c.prefixDeleters, op)
	default:
		c.deleters[first[0].Key] = append(c.deleters[first[0].Key], op)
	}
	for _, steps := range [][]Step{op.request.Then, op.request.Else} {
		for _, s := range steps {
			if s.Verb == Put {
				c.writer[s.Value] = op
			}
		}
	}
}

func (c *checker) fail(rule, format string, args ...any) {
	c.failures[rule]++
	if c.failures[rule] > maxViolations {
		return
	}
	c.result.Violations = append(c.result.Violations, Violation{rule, fmt.Sprintf(format, args...)})
}

// run checks all rules.
func (c *checker) run() *Result {
	rest := c.responded
	take := func(until int64) []*operation {
		n := 0
		for n < len(rest) && rest[n].response.revision <= until {
			n++
		}
		taken := rest[:n]
		rest = rest[n:]
		return taken
	}
	c.checkOld(take(c.log.first))
	for rev := c.log.first + 1; rev <= c.log.last(); rev++ {
		c.checkRevision(rev, take(rev))
	}
	for _, op := range rest {
		c.fail(RuleLost, "answered at revision %d, but the history ends at %d: %s", op.response.revision, c.log.last(), op)
	}
	for kv := range c.model.withPrefix(Leased) {
		c.fail(RuleLease, "the lease has not expired: %s", describe(kv))
	}
	c.checkWatches()
	c.result.Revisions = c.log.last()
	c.result.Porcupine = c.porcupine()
	return &c.result
}

// checkOld checks responses at the revision where the last check has ended. A
// serializable read may even be older, but then its data is forgotten.
func (c *checker) checkOld(operations []*operation) {
	for _, op := range operations {
		switch {
		case op.response.changed:
			c.fail(RuleLost, "acknowledged at revision %d, which belongs to another write: %s", op.response.revision, op)
		case op.response.revision == c.log.first:
			c.checkRead(op)
		default:
			c.checkFresh(op, op.response.revision)
		}
	}
}

// checkRevision compares a revision with the operations whose responses were at
// it, and advances the model.
func (c *checker) checkRevision(rev int64, operations []*operation) {
	writes := 0
	for writes < len(operations) && operations[writes].response.changed {
		c.checkLockedWrite(operations[writes])
		writes++
	}
	if writes > 1 {
		c.fail(RuleLost, "two writes were acknowledged at revision %d:\n    %s\n    %s", rev, operations[0], operations[1])
	}
	if writes > 0 {
		c.checkWrite(operations[0])
	} else {
		c.resolveUnknown(rev)
	}
	c.advance(rev)
	for _, op := range operations[writes:] {
		c.checkRead(op)
	}
	for _, l := range c.holds[rev] {
		if first := c.model.firstCreated(l.prefix); first != l.key {
			c.fail(RuleLock, "at revision %d a client got the lock %s with %s, but the first waiter is %q", rev, l.prefix, l.key, first)
		}
	}
}

// expect returns the response and the changes that a request must have at a
// revision.
func (c *checker) expect(r Request, rev int64) (response, []change) {
	want, changes := c.model.apply(r, rev)
	c.model.undo(changes)
	return want, changes
}

// checkWrite compares an acknowledged write with the changes of its revision.
func (c *checker) checkWrite(op *operation) {
	rev := op.response.revision
	want, changes := c.expect(op.request, rev)
	if !slices.EqualFunc(changes, c.log.at(rev), change.equal) {
		c.fail(RuleLost, "revision %d differs from the acknowledged write:\n    %s\n    nearby:%s", rev, op, c.log.near(rev))
		return
	}
	c.compareResponse(op, want)
	c.checkFresh(op, rev-1)
}

// checkRead compares a response without changes with the data at its revision.
func (c *checker) checkRead(op *operation) {
	want, changes := c.expect(op.request, op.response.revision)
	c.compareResponse(op, want)
	if len(changes) > 0 {
		c.fail(RuleLost, "this request changed nothing, but must have:\n    %s", op)
	}
	c.checkFresh(op, op.response.revision)
}

// checkFresh fails if an operation that saw a revision was sent after a client
// had learned of a later one.
func (c *checker) checkFresh(op *operation, saw int64) {
	if known := c.history.revisions.newestBefore(op.call); known > saw && !op.request.Serializable {
		c.fail(RuleStale, "revision %d was known before this request was sent, which saw revision %d:\n    %s", known, saw, op)
	}
}

// compareResponse compares a response with the expected one, and records which
// steps were applied.
func (c *checker) compareResponse(op *operation, want response) {
	if op.response.succeeded == want.succeeded {
		op.applied, op.revision = op.request.branch(want.succeeded), op.response.revision
	}
	if op.response.succeeded != want.succeeded || !slices.EqualFunc(op.response.results, want.results, result.equal) {
		c.fail(RuleContent, "wrong answer:\n    %s\n    want succeeded %v, %v\n    nearby:%s",
			op, want.succeeded, want.results, c.log.near(op.response.revision))
	}
}

// advance applies the changes of a revision to the model.
func (c *checker) advance(rev int64) {
	changes := c.log.at(rev)
	for i := range changes {
		one := &changes[i]
		if at, ended := c.history.leaseEnds[one.kv.Lease]; ended && !one.deleted {
			c.fail(RuleLease, "lease %x ended at revision %d, but a key was attached at %d", one.kv.Lease, at, rev)
		}
		if err := c.model.replay(one); err != nil {
			c.fail(RuleLost, "revision %d: %v", rev, err)
		}
	}
}

// resolveUnknown finds the origin of a revision that no client has a response
// for: a write of unknown outcome, a lock, or the end of a lease.
func (c *checker) resolveUnknown(rev int64) {
	happened := c.log.at(rev)
	op := c.unknownOperation(rev, happened)
	if op == nil {
		if !isLockChange(happened) && !c.isLeaseEnd(rev, happened) {
			c.fail(RuleLost, "no client sent this:%s", c.log.near(rev))
		}
		return
	}
	want, changes := c.expect(op.request, rev)
	switch {
	case op.applied != nil:
		c.fail(RuleLost, "revision %d applies a write a second time:\n    %s", rev, op)
	case op.outcome != unknown:
		c.fail(RuleLost, "revision %d has a write that was %s and must not be there:\n    %s\n    nearby:%s", rev, op.outcome, op, c.log.near(rev))
	case !slices.EqualFunc(changes, happened, change.equal):
		c.fail(RuleLost, "revision %d does not match the write:\n    %s\n    nearby:%s", rev, op, c.log.near(rev))
	}
	c.checkFresh(op, rev-1)
	op.applied, op.revision = op.request.branch(want.succeeded), rev
	c.result.Resolved++
}

// unknownOperation returns the operation that may have made the changes: the
// one that writes the value, or a deletion with unknown outcome.
func (c *checker) unknownOperation(rev int64, happened []change) *operation {
	for _, one := range happened {
		if op := c.writer[string(one.kv.Value)]; !one.deleted && op != nil {
			return op
		}
	}
	if len(happened) == 0 || !happened[0].deleted {
		return nil
	}
	key := string(happened[0].kv.Key)
	for _, waiting := range [][]*operation{c.deleters[key], c.prefixDeleters} {
		for _, op := range slices.Backward(waiting) { // the last fits best: the others have waited without effect
			if op.applied != nil || c.history.revisions.newestBefore(op.call) >= rev || !strings.HasPrefix(key, op.request.Then[0].Key) {
				continue
			}
			if _, changes := c.expect(op.request, rev); slices.EqualFunc(changes, happened, change.equal) {
				return op
			}
		}
	}
	return nil
}
