// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func FuzzNote(f *testing.F) {
	f.Add("000004.sst\nchecksum mismatch\n")
	f.Add("")
	f.Fuzz(func(t *testing.T, text string) {
		note := CorruptionNote{fs: vfs.NewMem(), dir: "/"}
		if err := note.write(text); err != nil {
			t.Fatal(err)
		}
		if err := note.Check(); errors.Is(err, ErrCorruptFile) == (len(note.obsolete) > 0) {
			t.Errorf("%v, obsolete: %q", err, note.obsolete)
		}
	})
}
