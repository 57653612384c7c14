// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"maps"
	"testing"

	"github.com/cleatd/cleat/internal/state"
)

func TestLineage_HasTheRestoredRevisionWithoutTheBump(t *testing.T) {
	source := newTestState(t)
	if err := source.machine.LoadLineage(state.Lineage{5: 1, 6: 99}); err != nil { // 6 is past a cut
		t.Fatal(err)
	}
	source.apply(state.FormCommand(7))
	source.put("k", "v", 0)
	view, err := restored(t, source.save(), 1000).machine.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	got, err := view.Lineage()
	if want := (state.Lineage{5: 1, 6: 2, 7: 2}); err != nil || !maps.Equal(got, want) {
		t.Errorf("the lineage is %v, %v, want %v", got, err, want)
	}
}
