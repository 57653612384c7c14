// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"testing"
)

// digesting returns a machine whose entry 1 has raised the format.
func digesting(t *testing.T) *Machine {
	t.Helper()
	m := newMachine(t)
	mustApply(t, m, 1, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format))
	return m
}

func digestOf(t *testing.T, m *Machine, index uint64) uint32 {
	t.Helper()
	digest, ok := m.DigestAt(index)
	if !ok {
		t.Fatalf("no digest at entry %d", index)
	}
	return digest
}

// Members of older versions keep none, and all members must have the same state.
func TestDigest_BeginsWithItsFormat(t *testing.T) {
	m := newMachine(t)
	mustApply(t, m, 1, put("a", "1"))
	if stored, err := m.store.Get(tableMeta, metaDigest); digestOf(t, m, 1) != 0 || stored != nil || err != nil {
		t.Errorf("digest %d, stored %x, %v, want none", digestOf(t, m, 1), stored, err)
	}
}

func TestDigest_DependsOnTheCommandsAlone(t *testing.T) {
	a, b := put("a", "1"), put("b", "2")
	apart, together, swapped := digesting(t), digesting(t), digesting(t)
	mustApply(t, apart, 2, a)
	mustApply(t, apart, 4, b)
	together.Apply([]Entry{{Index: 2, Commands: [][]byte{a}}, {Index: 4, Commands: [][]byte{b}}})
	mustApply(t, swapped, 4, b, a)
	for index := uint64(1); index <= 5; index++ {
		if got, want := digestOf(t, together, index), digestOf(t, apart, index); got != want {
			t.Errorf("entry %d: digest %d in one batch, %d in two", index, got, want)
		}
	}
	if digestOf(t, apart, 3) != digestOf(t, apart, 2) || digestOf(t, apart, 3) == digestOf(t, apart, 4) {
		t.Error("the digest does not change with the commands")
	}
	mustApply(t, apart, 5, a)
	mustApply(t, swapped, 5, a)
	if digestOf(t, swapped, 5) == digestOf(t, apart, 5) {
		t.Error("another history has the same digest")
	}
}

func TestDigest_SurvivesRestartsAndCheckpoints(t *testing.T) {
	from := digesting(t)
	mustApply(t, from, 2, put("a", "1"))
	installed := newMachine(t)
	p, err := installed.PrepareRestore(bytes.NewReader(checkpointOf(t, from, 3)))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if err := p.Install(); err != nil {
		t.Fatal(err)
	}
	if _, ok := installed.DigestAt(2); ok {
		t.Error("a digest from before the checkpoint")
	}
	restarted := withMaxFormat(t, from, Format, func(err error) { t.Error(err) })
	if want := digestOf(t, from, 3); want == 0 || digestOf(t, installed, 3) != want || digestOf(t, restarted, 3) != want {
		t.Errorf("digests %d and %d, want %d", digestOf(t, installed, 3), digestOf(t, restarted, 3), want)
	}
}

func TestRecentDigests_AreBounded(t *testing.T) {
	var r recentDigests
	for index := range uint64(5 * keptDigests) {
		r.add(index, uint32(index))
		oldest := index - min(index, keptDigests)
		if got, ok := r.at(oldest); !ok || got != uint32(oldest) || len(r.entries) > 2*keptDigests {
			t.Fatalf("after entry %d: digest %d, %v at entry %d; %d kept", index, got, ok, oldest, len(r.entries))
		}
	}
}
