// SPDX-License-Identifier: Apache-2.0

package membership

import "testing"

func TestSilence_BeginsAgainAfterOneSignOfLife(t *testing.T) {
	var counts streaks
	for round := range LostAfter + 1 {
		if counts.lasts(1, LostAfter) {
			t.Fatalf("lost after %d rounds", round)
		}
		silent := []uint64{1, 2}
		if round == 1 {
			silent = silent[:1]
		}
		counts = counts.after(silent)
	}
	if !counts.lasts(1, LostAfter) || counts.lasts(2, LostAfter) {
		t.Errorf("the counts are %v; only member 1 was silent in every round", counts)
	}
}

func TestSilence_TurnLengthensTheLimitToThatOfAStandby(t *testing.T) {
	const votes, hasTurn = true, true
	standby := silenceLimit(!votes, !hasTurn)
	if voter := silenceLimit(votes, !hasTurn); voter != LostAfter || standby <= voter {
		t.Errorf("a voter has the limit %d, and a standby %d", voter, standby)
	}
	if voter, other := silenceLimit(votes, hasTurn), silenceLimit(!votes, hasTurn); voter != standby || other != standby {
		t.Errorf("with the turn, a voter has the limit %d and a standby %d; want %d", voter, other, standby)
	}
}
