// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"
	"time"

	"github.com/cleatd/cleat/lease"
)

func TestLeaseGrace_OnlyFallsAfterTheTakeOver(t *testing.T) {
	m, whole := newFollower(t), lease.Grace{Left: lease.GracePeriod, Inherited: 7}
	made := func(command []byte, err error) []byte {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return command
	}
	begin := made(m.BeginGraceCommand(whole))
	mustFollow(t, m, begin, TakeOverCommand())
	slow := made(m.ShortenGraceCommand(time.Minute))
	mustFollow(t, m, made(m.ShortenGraceCommand(time.Second)))

	for _, result := range mustApply(t, m, m.AppliedIndex()+1, begin, slow) { // of members that lag
		if _, err := ParseResult(result); !errors.Is(err, ErrConflict) {
			t.Errorf("an outdated command: %v, want ErrConflict", err)
		}
	}
	if _, err := m.BeginGraceCommand(whole); !errors.Is(err, ErrNotFollowing) {
		t.Errorf("a second period: %v, want ErrNotFollowing", err)
	}
	if made(m.ShortenGraceCommand(time.Minute)) != nil {
		t.Error("the rest can be raised")
	}
	if g, err := m.LeaseGrace(); g != (lease.Grace{Left: time.Second, Inherited: 7}) || err != nil {
		t.Errorf("the rest is %+v, %v", g, err)
	}
}

func FuzzDecodeGrace(f *testing.F) {
	f.Add(encodeGrace(lease.Grace{Left: time.Second, Inherited: 7}))
	f.Add(encodeGrace(lease.Grace{Left: -1}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if g := decodeGrace(raw); g.Left < 0 || g.Left > lease.GracePeriod || decodeGrace(encodeGrace(g)) != g {
			t.Errorf("%x is decoded as %+v", raw, g)
		}
	})
}
