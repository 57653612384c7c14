// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestHistory_AlignsLongRevisionsOnlyOnATerminal(t *testing.T) {
	f := &fakeHistory{changes: []*admin.Change{
		{Key: []byte("a"), At: &admin.Moment{Revision: 1000000000}},
		{Key: []byte("a"), At: &admin.Moment{Revision: 7}},
	}}
	line := []string{"history", "a", "--socket", f.serve(t)}
	shown := ctltest.RunOnTerminal(t, line...)
	if !strings.HasPrefix(shown, "REVISION   TIME") || strings.Count(shown, "\n") != 5 ||
		!strings.Contains(shown, "\n1000000000 -") || !strings.Contains(shown, "\n7          -") {
		t.Errorf("on a terminal:\n%s", shown)
	}
	if _, piped, _ := ctltest.Run(t, line...); !strings.Contains(piped, "\n7        -") {
		t.Errorf("in a pipe:\n%s", piped)
	}
}
