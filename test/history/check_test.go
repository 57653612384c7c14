// SPDX-License-Identifier: Apache-2.0

package history

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// TestHistoryCheck_FindsViolations changes one thing in a correct history and
// expects the matching violation.
func TestHistoryCheck_FindsViolations(t *testing.T) {
	for name, c := range map[string]struct {
		tamper func(*checkFixture)
		rule   string
		text   string
	}{
		"a correct history":                        {tamper: func(*checkFixture) {}},
		"a lost write at the end":                  {func(f *checkFixture) { f.addUnapplied(f.put("r/9")).response.revision = f.log.last() + 1 }, RuleLost, "the history ends"},
		"another write in its place":               {func(f *checkFixture) { f.apply(f.put("r/9")).request = f.put("r/9") }, RuleLost, "differs from the acknowledged"},
		"a write that no client sent":              {func(f *checkFixture) { f.apply(f.put("r/9")); f.forgetLast() }, RuleLost, "no client sent this"},
		"a write that was refused":                 {func(f *checkFixture) { f.apply(f.put("r/9")).outcome = refused }, RuleLost, "was refused"},
		"an applied write of unknown outcome":      {tamper: func(f *checkFixture) { f.apply(f.put("r/9")).outcome = unknown }},
		"a dropped write of unknown outcome":       {tamper: func(f *checkFixture) { f.addUnapplied(f.put("r/9")).outcome = unknown }},
		"an applied deletion of unknown outcome":   {tamper: func(f *checkFixture) { f.apply(f.del("r/0")).outcome = unknown }},
		"a deletion that no client sent":           {func(f *checkFixture) { f.apply(f.del("r/0")); f.forgetLast() }, RuleLost, "no client sent this"},
		"a write of unknown outcome applied twice": {func(f *checkFixture) { f.applyTwice().outcome = unknown }, RuleLost, "a second time"},
		"an acknowledged write applied twice":      {func(f *checkFixture) { f.applyTwice() }, RuleLost, "was acknowledged and must not be there"},
		"a write in the past":                      {func(f *checkFixture) { f.apply(f.put("r/9")).call += time.Hour }, RuleStale, "was known before"},
		"half a transaction": {func(f *checkFixture) {
			d := f.apply(f.put("r/9"))
			d.request.Then = append(d.request.Then, f.put("r/8").Then...)
		}, RuleLost, "differs from the acknowledged"},
		"a stale read": {func(f *checkFixture) { f.apply(f.get("r/0")).response = f.oldRead.response }, RuleStale, "was known before"},
		"a serializable read of the past": {tamper: func(f *checkFixture) {
			d := f.apply(f.get("r/0"))
			d.response, d.request.Serializable = f.oldRead.response, true
		}},
		"a read of a value that was not there":           {func(f *checkFixture) { f.apply(f.get("r/0")).response.results = []result{{count: 7}} }, RuleContent, "wrong answer"},
		"a comparison that was false":                    {func(f *checkFixture) { f.apply(f.compare()).response.succeeded = true }, RuleContent, "wrong answer"},
		"a watcher that misses an event":                 {func(f *checkFixture) { f.watch.events = slices.Delete(f.watch.events, 1, 2) }, RuleWatch, "event 1 of"},
		"a watcher that gets an event twice":             {func(f *checkFixture) { f.watch.events = slices.Insert(f.watch.events, 1, f.watch.events[0]) }, RuleWatch, "event 1 of"},
		"a watcher that gets events out of order":        {func(f *checkFixture) { slices.Reverse(f.watch.events[:2]) }, RuleWatch, "event 0 of"},
		"a watcher that has not received all events yet": {tamper: func(f *checkFixture) { f.watch.events = f.watch.events[:1] }},
		"a revision split over two responses":            {func(f *checkFixture) { f.watch.responseEnds = []int{f.secondOfPair} }, RuleWatch, "split"},
		"a progress notification ahead of the events":    {func(f *checkFixture) { f.watch.progress = []progressNotification{{f.log.last(), 1}} }, RuleWatch, "before it received revision"},
		"a lease that expires early":                     {func(f *checkFixture) { f.expireLease(f.now + time.Hour) }, RuleLease, "before its TTL"},
		"a lease that expires in time":                   {tamper: func(f *checkFixture) { f.expireLease(0) }},
		"a lease that does not expire":                   {func(f *checkFixture) { f.apply(f.putWithLease()) }, RuleLease, "has not expired"},
		"a lease whose keys are deleted in part": {func(f *checkFixture) {
			f.apply(f.putWithLease())
			f.apply(f.putWithLease())
			f.apply(f.del(Leased + "2"))
			f.forgetLast()
		}, RuleLost, "no client sent this"},
		"an applied deletion of a range with unknown outcome": {tamper: func(f *checkFixture) { f.apply(f.delAll("r/")).outcome = unknown }},
		"half a deletion of a range": {func(f *checkFixture) {
			f.addUnapplied(f.delAll("r/")).outcome = unknown
			f.apply(f.del("r/0"))
			f.forgetLast()
		}, RuleLost, "no client sent this"},
		"a write of unknown outcome that is applied after a check": {tamper: func(f *checkFixture) {
			r := f.put("r/9")
			f.addUnapplied(r).outcome = unknown
			f.check()
			f.apply(r)
			f.forgetLast()
		}},
		"a write that is applied before a check and after it": {func(f *checkFixture) {
			r := f.put("r/9")
			f.apply(r)
			f.check()
			f.apply(r)
			f.forgetLast()
		}, RuleLost, "no client sent this"},
		"a read of what was there before a check": {func(f *checkFixture) { f.check(); f.apply(f.get("r/0")).response = f.oldRead.response }, RuleStale, "was known before"},
		"a lease that is used after a check although it expired": {func(f *checkFixture) {
			f.expireLease(0)
			f.check()
			f.apply(f.putWithLease())
		}, RuleLease, "but a key was attached"},
		"a lock that another client holds": {func(f *checkFixture) { f.holdLock("lock/a/1"); f.holdLock("lock/a/2") }, RuleLock, "the first waiter is"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCheckFixture(t)
			c.tamper(f)
			result := f.history.check(f.log, nil)
			if c.rule == "" && result.Porcupine != porcupine.Ok {
				t.Errorf("porcupine says %s", result.Porcupine)
			}
			at := slices.IndexFunc(result.Violations, func(v Violation) bool { return v.Rule == c.rule && strings.Contains(v.Text, c.text) })
			if c.rule == "" && len(result.Violations) > 0 || c.rule != "" && at < 0 {
				t.Errorf("want a violation of %q with %q, have %v", c.rule, c.text, result.Violations)
			}
		})
	}
}

// TestHistoryCheck_AcceptsACorrectHistory checks a long history in stretches,
// which must count the same as one check.
func TestHistoryCheck_AcceptsACorrectHistory(t *testing.T) {
	whole, stretches := newCheckFixture(t), newCheckFixture(t)
	whole.generate(10000)
	want := whole.check()
	have := Result{Porcupine: porcupine.Ok}
	for range 5 {
		stretches.generate(2000)
		r := stretches.check()
		have.Revisions, have.Resolved, have.ExpiredLeases = r.Revisions, have.Resolved+r.Resolved, have.ExpiredLeases+r.ExpiredLeases
	}
	if !reflect.DeepEqual(*want, have) {
		t.Errorf("one check: %+v\nfive: %+v", *want, have)
	}
	if want.Resolved == 0 || want.ExpiredLeases == 0 {
		t.Errorf("the history lacks unknown outcomes or leases: %+v", want)
	}
	if a, b := whole.history.Summary(), stretches.history.Summary(); a != b {
		t.Errorf("one check: %s\nfive: %s", a, b)
	}
}

// BenchmarkHistoryCheck checks a history of b.N requests at once:
//
//	go test ./test/history -run '^$' -bench Check -benchtime 1000000x
func BenchmarkHistoryCheck(b *testing.B) {
	f := newCheckFixture(b)
	f.generate(b.N)
	live := liveBytes()
	b.ReportAllocs()
	b.ResetTimer()
	f.check()
	b.ReportMetric(float64(live)/float64(b.N), "history-B/op")
}

func liveBytes() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
