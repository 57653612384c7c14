// SPDX-License-Identifier: Apache-2.0

package output

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestOutputFile_RefusesANewNameWithQuotesAroundIt(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"“backup.db”", "backup.db\r", "'backup.db'"} {
		if err := WriteFile(nil, name, []byte("x"), 0o600); err == nil || !strings.Contains(err.Error(), "write backup.db") {
			t.Errorf("%q: %v", name, err)
		}
		ctltest.WriteFile(t, name, "old", 0o600)
		if err := WriteFile(nil, name, []byte("x"), 0o600); err != nil {
			t.Errorf("%q, which exists: %v", name, err)
		}
	}
}
