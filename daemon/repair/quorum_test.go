// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"testing"
)

func TestMajority_IsMoreThanHalf(t *testing.T) {
	for voters, least := range map[int]int{2: 2, 3: 2, 4: 3, 5: 3} {
		if isMajority(least-1, voters) || !isMajority(least, voters) {
			t.Errorf("the least majority of %d voters is not %d", voters, least)
		}
	}
}
