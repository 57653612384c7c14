// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"strings"
	"testing"
)

func TestInParts_AppliesARevisionWholeOrNotAtAll(t *testing.T) {
	source, m := newMachine(t), newFollower(t)
	mustFollow(t, source, put("a", strings.Repeat("v", 2*partBytes)))
	parts := InParts(ReplayCommand(1, changesSince(t, source, 1)))
	last := parts[len(parts)-1]
	refused := func(command []byte, want error) {
		t.Helper()
		if _, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, command)[0]); !errors.Is(err, want) || m.Store().Revision() != 1 {
			t.Fatalf("%v at revision %d, want %v", err, m.Store().Revision(), want)
		}
	}
	stored := func() (n int) {
		if err := m.Store().Scan(tableMeta, metaPart, func(_, _ []byte) error { n++; return nil }); err != nil {
			t.Fatal(err)
		}
		return n
	}
	refused(parts[0], ErrFormat)
	mustFollow(t, m, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: partsFormat}), FormatCommand(partsFormat))
	mustFollow(t, m, parts[0], parts[2], InParts(ReplayCommand(7, nil))[0])
	refused(last, ErrConflict)

	mustFollow(t, m, parts[1], last)
	if got, want := hashOf(t, m), hashOf(t, source); got != want || stored() != 0 {
		t.Errorf("hash %+v, want %+v; %d parts are left", got, want, stored())
	}
	mustFollow(t, m, parts[0], TakeOverCommand())
	if stored() != 0 {
		t.Errorf("%d parts are left after the take-over", stored())
	}
}
