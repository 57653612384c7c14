// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"testing"
	"time"
)

func TestRecord_PermitsARemovalOnlyWithAUsableToken(t *testing.T) {
	now := time.Unix(1e9, 0)
	oldest := now.Add(-maxTokenAge)
	for name, c := range map[string]struct {
		record      record
		storedToken string
		want        bool
	}{
		"the member has the token":     {record{Token: "a", Time: oldest}, "a", true},
		"the member has no token":      {record{Token: "a", Time: now}, "", false},
		"the member has another token": {record{Token: "a", Time: now}, "b", false},
		"neither side has a token":     {record{Time: now}, "", false},
		"the token is too old":         {record{Token: "a", Time: oldest.Add(-time.Second)}, "a", false},
		"the repair was canceled":      {record{Token: "a", Time: now, Closed: true}, "a", false},
	} {
		if got := c.record.permitsRemoval(c.storedToken, now); got != c.want {
			t.Errorf("%s: permits %t, want %t", name, got, c.want)
		}
	}
}
