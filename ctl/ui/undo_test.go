// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/ctl/undo"
)

// Revision zero is the current one, which nobody has seen.
func TestUndo_RefusesARequestWithoutBothRevisions(t *testing.T) {
	for _, request := range []string{`{}`, `{"to":2}`, `{"from":2}`, `{"to":3,"from":2}`} {
		_, err := methods(Config{Write: true})["undo"](t.Context(), strings.NewReader(request))
		if err == nil || !strings.Contains(err.Error(), "names no comparison") {
			t.Errorf("%s: %v", request, err)
		}
	}
}

func TestUndo_SaysWhatAFailureHasWritten(t *testing.T) {
	for want, done := range map[string]undo.Result{
		"nothing was written":                          {},
		"only 2 of 5 keys are back":                    {Keys: 2},
		"0 of 5 keys are back, and 5 more may or may ": {Unknown: 5},
	} {
		got := undoRequest{}.describeProgress(done, 5)
		if !strings.HasPrefix(got, want) {
			t.Errorf("%+v: got %q, want %q", done, got, want)
		}
	}
}
