// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"testing"
)

func TestProof_NeedsEachCondition(t *testing.T) {
	for name, c := range map[string]struct {
		proof proof
		want  bool
	}{
		"all hold":                     {proof{logHasPosition: true, ranTogether: true, atOwnAddress: true}, true},
		"the log lacks the position":   {proof{ranTogether: true, atOwnAddress: true}, false},
		"the leader has restarted":     {proof{logHasPosition: true, atOwnAddress: true}, false},
		"the member has a new address": {proof{logHasPosition: true, ranTogether: true}, false},
	} {
		if got := c.proof.holds(); got != c.want {
			t.Errorf("%s: holds %t, want %t", name, got, c.want)
		}
	}
}

func TestRecord_ProvesOnlyTheHistoryOfItsOwnDirectory(t *testing.T) {
	for name, c := range map[string]struct {
		record    record
		keptToken string
		want      bool
	}{
		"the directory has the token":     {record{Proven: true, Token: "a"}, "a", true},
		"the directory has another token": {record{Proven: true, Token: "a"}, "b", false},
		"the leader had no proof":         {record{Token: "a"}, "a", false},
		"the repair was canceled":         {record{Proven: true, Token: "a", Closed: true}, "a", false},
		"there is no record and no token": {record{}, "", false},
	} {
		if got := c.record.provesHistory(c.keptToken); got != c.want {
			t.Errorf("%s: proves %t, want %t", name, got, c.want)
		}
	}
}
