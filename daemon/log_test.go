// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"strings"
	"testing"
)

func TestPrintError_WritesOneLine(t *testing.T) {
	t.Setenv("JOURNAL_STREAM", "")
	var lines strings.Builder
	PrintError(&lines, errors.Join(errors.New("one"), errors.New("two")))
	if got := lines.String(); got != "cleatd: one; two\n" {
		t.Errorf("got %q", got)
	}
}
