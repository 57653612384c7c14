// SPDX-License-Identifier: Apache-2.0

package history

import (
	"bytes"
	"errors"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// checkWatches compares the events that each watcher received with the history.
func (c *checker) checkWatches() {
	for _, w := range c.history.watches {
		w.mu.Lock()
		c.checkWatch(w)
		w.mu.Unlock()
	}
}

func (c *checker) checkWatch(w *Watcher) {
	if errors.Is(w.err, rpctypes.ErrCompacted) {
		c.fail(RuleWatch, "member %d reported a compaction to a watcher, but there was none: %v", w.member+1, w.err)
	}
	if len(w.events) == 0 {
		return
	}
	want := c.expectedEvents(w)
	for i, e := range w.events {
		if i >= len(want) || !e.equal(want[i]) || w.prev && !equalKV(e.prev, want[i].prev) {
			wanted := "nothing more"
			if i < len(want) {
				wanted = want[i].over()
			}
			c.fail(RuleWatch, "event %d of the watcher at member %d from revision %d of %q is %s\nwant %s\n    nearby:%s",
				i, w.member+1, w.startRevision, w.prefix, e.over(), wanted, c.log.near(e.kv.ModRevision))
			return
		}
	}
	for _, n := range w.responseEnds {
		if n < len(want) && want[n-1].kv.ModRevision == want[n].kv.ModRevision {
			c.fail(RuleWatch, "the watcher at member %d of %q received revision %d split over two responses", w.member+1, w.prefix, want[n].kv.ModRevision)
		}
	}
	for _, n := range w.progress {
		if n.events < len(want) && want[n.events].kv.ModRevision <= n.revision {
			c.fail(RuleWatch, "the watcher at member %d of %q got a progress notification for revision %d before it received revision %d",
				w.member+1, w.prefix, n.revision, want[n.events].kv.ModRevision)
		}
	}
}

// expectedEvents returns the events that the watcher must have received by the
// last revision that it knows.
func (c *checker) expectedEvents(w *Watcher) (all []change) {
	from, to := w.startRevision, w.events[len(w.events)-1].kv.ModRevision
	if w.fromNow && w.events[0].kv.ModRevision == from-1 {
		from-- // etcd's client reopens a watch without events at the revision before
	}
	for _, n := range w.progress {
		to = max(to, n.revision)
	}
	for rev := from; rev <= min(to, c.log.last()); rev++ {
		for _, one := range c.log.at(rev) {
			if bytes.HasPrefix(one.kv.Key, []byte(w.prefix)) {
				all = append(all, one)
			}
		}
	}
	return all
}

// isLockChange reports whether changes create or delete the key of a lock. The
// history does not have the lock recipe's own requests.
func isLockChange(happened []change) bool {
	return len(happened) == 1 && bytes.HasPrefix(happened[0].kv.Key, []byte(locks))
}

// isLeaseEnd reports whether a revision deletes all keys of a lease and nothing
// else.
func (c *checker) isLeaseEnd(rev int64, happened []change) bool {
	if len(happened) == 0 {
		return false
	}
	lease := c.model.get(string(happened[0].kv.Key)).GetLease()
	if lease == 0 || len(happened) != c.model.leased[lease] {
		return false
	}
	for _, one := range happened {
		if !one.deleted || c.model.get(string(one.kv.Key)).GetLease() != lease {
			return false
		}
	}
	c.checkLeaseEnd(lease, rev)
	return true
}

// checkLeaseEnd fails if a lease expired before its TTL.
func (c *checker) checkLeaseEnd(lease, rev int64) {
	c.history.leaseEnds[lease] = rev
	known := c.history.leases[lease]
	if known == nil {
		return
	}
	if known.revoked == 0 {
		c.result.ExpiredLeases++
	}
	at := c.history.revisions.firstSeen(rev)
	if at < known.earliestEnd && (known.revoked == 0 || known.revoked >= at) {
		c.fail(RuleLease, "lease %x expired at %.6f, %v before its TTL (revision %d): it was %s",
			lease, at.Seconds(), (known.earliestEnd - at).Round(time.Millisecond), rev, known.reason)
	}
}

// checkLockedWrite fails if a write under a lock came from a client that did
// not hold it.
func (c *checker) checkLockedWrite(op *operation) {
	if len(op.request.If) == 0 || !strings.HasPrefix(op.request.If[0].Key, locks) || !op.response.succeeded {
		return
	}
	key := op.request.If[0].Key
	prefix := key[:strings.LastIndex(key, "/")+1]
	if first := c.model.firstCreated(prefix); first != key {
		c.fail(RuleLock, "at revision %d %s held the lock, but this was applied:\n    %s", op.response.revision, first, op)
	}
}
