// SPDX-License-Identifier: Apache-2.0

package life

import (
	"errors"
	"testing"
)

func expect(t *testing.T, name string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", name, got, want)
	}
}

func TestTally_NoticesWhatIsLost(t *testing.T) {
	const noRestore = 1000
	for _, c := range []struct {
		name                      string
		restored, count, revision int64
		want                      error
	}{
		{"the next write", noRestore, 4, 40, nil},
		{"the last write again", noRestore, 3, 30, nil},
		{"the last write is lost", noRestore, 2, 20, errLost},
		{"the key is lost", noRestore, 0, 0, errLost},
		{"a write is applied twice", noRestore, 5, 50, errInvented},
		{"a write has another revision", noRestore, 3, 31, errRevision},
		{"a restore loses later writes", 25, 2, 20, nil},
		{"a restore loses an earlier write", 25, 1, 10, errLost},
		{"a restore keeps a later write", 25, 3, 30, errRevision},
		{"a revision repeats after a restore", 25, 3, 26, errRevision},
	} {
		var known tally
		for count := int64(1); count <= 3; count++ {
			expect(t, c.name, known.observe(count, 10*count), nil)
		}
		known.rewind(c.restored)
		expect(t, c.name, known.observe(c.count, c.revision), c.want)
	}
}

func TestRing_NoticesWhatIsLost(t *testing.T) {
	const counter = ringSize + 10
	ring := func(count int64) map[int64]int64 {
		slots := map[int64]int64{}
		for n := int64(1); n <= count; n++ {
			slots[n%ringSize] = n
		}
		return slots
	}
	expect(t, "complete", checkRing(ring(counter), counter, counter), nil)
	expect(t, "behind", checkRing(ring(counter), counter, counter+1), errLost)
	expect(t, "a slot without its count", checkRing(ring(6), 5, 5), errInvented)
	stale, missing := ring(counter), ring(counter)
	stale[5] = 5
	delete(missing, 11)
	expect(t, "a stale slot", checkRing(stale, counter, counter), errLost)
	expect(t, "the oldest slot is missing", checkRing(missing, counter, counter), errLost)
}

func TestCursor_NoticesGapsAndDisorder(t *testing.T) {
	at := func() *cursor { return &cursor{revision: 10, counts: map[string]int64{"a": 3}} }
	expect(t, "the next event", at().advance("a", 4, 12), nil)
	expect(t, "a new counter", at().advance("b", 1, 12), nil)
	expect(t, "a gap", at().advance("a", 5, 12), errGap)
	expect(t, "a repeated value", at().advance("a", 3, 12), errGap)
	expect(t, "an earlier revision", at().advance("b", 1, 9), errRevision)
	expect(t, "a read in a new history", at().replace(&cursor{revision: 1000}), nil)
	expect(t, "a read at an earlier revision", at().replace(&cursor{revision: 9}), errRevision)
}

func TestToken_MustRise(t *testing.T) {
	expect(t, "a higher one", checkToken(14, 13), nil)
	expect(t, "the same again", checkToken(13, 13), errRevision)
	expect(t, "a lower one", checkToken(3, 13), errRevision)
}

func TestFence_NoticesASecondHolder(t *testing.T) {
	expect(t, "after an earlier holder", checkFence(20, 10, true), nil)
	expect(t, "after its own write", checkFence(20, 20, false), nil)
	expect(t, "applied twice", checkFence(20, 20, true), errInvented)
	expect(t, "after a later holder", checkFence(20, 30, true), errExclusion)
	expect(t, "an earlier holder writes in between", checkFence(20, 10, false), errExclusion)
}

func TestLevel_TellsALeakFromPeaks(t *testing.T) {
	expect(t, "peaks", checkLevel([]int64{10, 11, 10, 90, 10, 12, 11, 90, 12}, 5), nil)
	expect(t, "a leak", checkLevel([]int64{10, 11, 12, 13, 14, 15, 16, 17, 18}, 5), errGrowth)
	expect(t, "a leak after a peak", checkLevel([]int64{90, 10, 10, 13, 14, 15, 16, 17, 18}, 5), errGrowth)
}
