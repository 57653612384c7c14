// SPDX-License-Identifier: Apache-2.0

package history

import (
	"context"
	"fmt"

	"github.com/anishathalye/porcupine"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Result is the outcome of a check.
type Result struct {
	Violations    []Violation // at most 100 of each rule
	Porcupine     porcupine.CheckResult
	Revisions     int64 // the last revision
	Resolved      int   // writes of unknown outcome that were applied
	ExpiredLeases int   // leases that expired without a revocation
}

// Violation is a broken rule with its details.
type Violation struct{ Rule, Text string }

const maxViolations = 100

// The rules.
const (
	RuleLost      = "acknowledged writes are applied exactly once, and refused ones never"
	RuleStale     = "requests see all earlier answers"
	RuleContent   = "an answer matches the data at its revision"
	RuleWatch     = "watchers receive every event once and in order"
	RuleLease     = "a lease expires after its TTL, and not before"
	RuleLock      = "only the first waiter holds a lock"
	RulePorcupine = "each key is linearizable"
	RuleEqual     = "all members have the same data"
)

// Check reads the data's history from every member, compares them, and checks
// the clients' responses against it. The cluster must be healthy and the clients
// must have stopped. An error means that a member could not be read.
//
// The history forgets what was checked. So a long run is checked in stretches:
// after a check, new clients may start, and members may compact all earlier
// revisions.
func Check(ctx context.Context, h *History, members []*clientv3.Client) (*Result, error) {
	last := int64(0)
	for i, m := range members {
		r, err := m.Get(ctx, "end")
		if err != nil {
			return nil, fmt.Errorf("member %d: read the revision: %w", i+1, err)
		}
		h.observe(r.Header.Revision)
		last = max(last, r.Header.Revision)
	}
	log := h.lastChecked()
	differences, err := readMembers(ctx, log, members, last)
	if err != nil {
		return nil, err
	}
	return h.check(log, differences), nil
}

// lastChecked returns a log that begins with the last revision that was checked.
func (h *History) lastChecked() *changeLog {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.log.tail()
}

// readMembers adds the changes up to a revision to the log as the first member
// has them, and returns how other members differ.
func readMembers(ctx context.Context, log *changeLog, members []*clientv3.Client, last int64) (differences []string, err error) {
	var firstHash uint32
	after, start := log.last(), len(log.changes)
	for i, m := range members {
		at, difference := start, ""
		add := func(c change) {
			if difference == "" && (at == len(log.changes) || !c.equal(log.changes[at])) {
				difference = fmt.Sprintf("member %d has %v, but member 1:%s", i+1, c, log.near(c.kv.ModRevision))
			}
			at++
		}
		if i == 0 {
			add = log.add
		}
		if err := readChanges(ctx, m, after, last, add); err != nil {
			return nil, fmt.Errorf("member %d: %w", i+1, err)
		}
		hash, err := m.HashKV(ctx, m.Endpoints()[0], last)
		if err != nil {
			return nil, fmt.Errorf("member %d: read the hash: %w", i+1, err)
		}
		switch {
		case i == 0:
			firstHash = hash.Hash
		case difference != "":
			differences = append(differences, difference)
		case at != len(log.changes):
			differences = append(differences, fmt.Sprintf("member %d has %d changes after revision %d, member 1 has %d", i+1, at-start, after, len(log.changes)-start))
		case hash.Hash != firstHash:
			differences = append(differences, fmt.Sprintf("the hashes of members 1 and %d are %x and %x", i+1, firstHash, hash.Hash))
		}
	}
	return differences, nil
}

// check checks the responses against the log, and forgets them.
func (h *History) check(log *changeLog, differences []string) *Result {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := newChecker(h, log)
	for _, text := range differences {
		c.fail(RuleEqual, "%s", text)
	}
	result := c.run()
	h.forgetLocked(log)
	return result
}
