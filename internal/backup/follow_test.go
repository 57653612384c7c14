// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
)

// replay brings a follower to the state of its source, and returns the revisions that it
// had on the way.
func (s *testState) replay(source *testState) (revisions []int64) {
	s.t.Helper()
	snapshot, err := file.Open(source.save(), false)
	if err != nil {
		s.t.Fatal(err)
	}
	defer snapshot.Close()
	found, err := Check(snapshot.Reader, 0)
	if err == nil {
		err = Replay(snapshot.Reader, found, s.store, func(command []byte) error {
			s.apply(command)
			revisions = append(revisions, s.store.Revision())
			return nil
		})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return slices.Compact(revisions)
}

// At revision 3 a watcher would not be canceled, and at 6 the source would accept a
// watch that lacks the deletion.
func TestReplay_StopsNowhereThatHidesTheGap(t *testing.T) {
	source, follower := newTestState(t), newTestState(t)
	follower.apply(state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}), state.FormatCommand(state.Format), state.FollowCommand(42))
	source.put("gone", "1", 0)
	follower.replay(source)
	large := strings.Repeat("x", replayBytes)
	source.put("a", large, 0)
	source.put("b", large, 0)
	source.delete("gone", "")
	source.put("c", large, 0)
	source.put("d", large, 0)
	source.compact(7)
	if got, want := follower.replay(source), []int64{2, 4, 7}; !slices.Equal(got, want) {
		t.Errorf("the follower had the revisions %v, want %v", got, want)
	}
}

func TestReplay_WithholdsAStateThatTheSourceNeverHad(t *testing.T) {
	for _, compacts := range []bool{false, true} {
		source, follower := newTestState(t), newTestState(t)
		follower.apply(state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}),
			state.FormatCommand(state.Format), state.FollowCommand(42))
		follower.apply(state.CaughtUpCommand(42, time.Now())) // with an empty source
		for _, key := range []string{"a", "b", "c", "d", "e", "f"} {
			source.put(key, "2", 0)
		}
		if compacts {
			source.compact(7)
		}
		follower.replay(source)
		if got := follower.machine.Loading(); got != compacts {
			t.Errorf("with a gap: %t, Loading is %t", compacts, got)
		}
		follower.apply(state.CaughtUpCommand(42, time.Now()))
		if follower.machine.Loading() {
			t.Errorf("with a gap: %t, the load is never complete", compacts)
		}
	}
}

// The source has returned from an old disk image, and compacted past the follower's revision.
func TestReplay_RefusesAnotherHistoryBeforeTheFirstCommand(t *testing.T) {
	for name, puts := range map[string][][2]string{
		"another value":    {{"a", "1"}, {"b", "2"}},
		"another key":      {{"a", "1"}, {"c", "1"}},
		"another revision": {{"b", "1"}, {"a", "1"}},
	} {
		t.Run(name, func(t *testing.T) {
			source, follower := newTestState(t), newTestState(t)
			follower.put("a", "1", 0)
			follower.put("b", "1", 0)
			for _, p := range puts {
				source.put(p[0], p[1], 0)
			}
			source.put("later", "1", 0)
			source.compact(4)
			snapshot, err := file.Open(source.save(), false)
			if err != nil {
				t.Fatal(err)
			}
			defer snapshot.Close()
			found, err := Check(snapshot.Reader, 0)
			if err != nil {
				t.Fatal(err)
			}
			commands := 0
			err = Replay(snapshot.Reader, found, follower.store, func([]byte) error {
				commands++
				return nil
			})
			if !errors.Is(err, ErrOtherHistory) || commands > 0 {
				t.Errorf("Replay returned %v after %d commands, want ErrOtherHistory after none", err, commands)
			}
		})
	}
}

// The cluster serves no clients until the end of the load, which is after the end of the gap.
func TestGapBytes_CountsTheWholeLoad(t *testing.T) {
	source, follower := newTestState(t), newTestState(t)
	source.put("a", "1", 0)
	source.put("a", "2", 0)
	source.compact(3)
	source.put("large", strings.Repeat("x", 1000), 0)
	path := source.save()
	snapshot, err := file.Open(path, false)
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	found, err := Check(snapshot.Reader, 0)
	if err != nil {
		t.Fatal(err)
	}
	if bytes, err := GapBytes(snapshot.Reader, found, follower.store); err != nil || bytes < 1000 {
		t.Errorf("%d bytes, %v", bytes, err)
	}
}

func TestCheckBump_RefusesARestoreThatLacksKeys(t *testing.T) {
	source, follower := newTestState(t), newTestState(t)
	source.put("old", "1", 0)
	follower.put("old", "1", 0)
	snapshot, err := file.Open(restored(t, source.save(), 1000).save(), false)
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	found, err := Check(snapshot.Reader, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := CheckBump(snapshot.Reader, found, follower.store); err != nil {
		t.Errorf("a restore without a loss: %v", err)
	}
	follower.put("lost", "1", 0)
	if err := CheckBump(snapshot.Reader, found, follower.store); !errors.Is(err, ErrOtherHistory) {
		t.Errorf("a restore of an older backup: %v, want ErrOtherHistory", err)
	}
}
