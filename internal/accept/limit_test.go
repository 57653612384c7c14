// SPDX-License-Identifier: Apache-2.0

package accept

import "testing"

func TestLimit_HoldsForEachUserAlone(t *testing.T) {
	var l Limit
	admits := func(kind int64) bool {
		_, ok := l.Add(kind)
		return ok
	}
	release, _ := l.Add(1)
	for range MaxIdle - 1 {
		if !admits(1) {
			t.Fatal("refused below the limit")
		}
	}
	if admits(1) || !admits(2) || !admits(OverTCP) {
		t.Error("the limit is not that of one user")
	}
	release()
	release()
	if !admits(1) || admits(1) {
		t.Error("a connection that was served does not make room for exactly one")
	}
}
