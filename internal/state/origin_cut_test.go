// SPDX-License-Identifier: Apache-2.0

package state

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestCutOrigins_KeepsThoseUpToTheRevision(t *testing.T) {
	o := &originModel{rand: rand.New(rand.NewPCG(1, 1)), origins: make([]Origin, 2), times: map[int64]time.Time{}, clock: time.Unix(1e9, 0)}
	m := newestFormat(t)
	for index := m.AppliedIndex() + 1; index < 25; index++ {
		m.Apply([]Entry{o.entry(index)})
	}
	view, err := m.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	now := o.clock.Add(time.Minute)
	for last := int64(2); last <= view.Revision(); last += 3 {
		cut := newMachine(t)
		if err := cut.LoadOrigins(func(add func(key, value []byte) error) error { return view.Origins(now, CutOrigins(last, add)) }); err != nil {
			t.Fatal(err)
		}
		for revision := int64(2); revision <= last; revision++ {
			if got, err := cut.Origins(time.Time{}).Of(revision); err != nil || got != o.of(revision, now) {
				t.Fatalf("revision %d of %d: %+v, %v, want %+v", revision, last, got, err, o.of(revision, now))
			}
		}
		want := o.origins[last]
		if timed, err := cut.LastTimed(); err != nil || timed != last || cut.lastWriter != (writer{true, want.Expired, want.User, want.Issuer}) {
			t.Errorf("cut at %d: the last time is that of %d, %v, and the last writer %+v, want %+v", last, timed, err, cut.lastWriter, want)
		}
	}
}
