// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/internal/datadir"
)

// Older versions do not know the cause in the note. They take a member for yielded only if the
// second line of the file begins with this phrase. With any other beginning, a downgraded member
// would be in the state "superseded, only voter", and would refuse to start.
func TestYieldNote_IsRecognizedAfterADowngrade(t *testing.T) {
	const phrase = "a backup of the same cluster was also restored at "
	dir, err := datadir.Open(t.TempDir(), "wal")
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	if err := dir.NoteSupersession(yieldNote(sibling{address: "two:2380", cluster: 9})); err != nil {
		t.Fatal(err)
	}

	file, err := os.ReadFile(filepath.Join(dir.Path(), datadir.SupersededNote))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(file), "\n")
	if !strings.HasPrefix(text, phrase) {
		t.Errorf("an older version would not take this note for a yield: %q", text)
	}
	if facts, err := dir.ReadFacts(); err != nil || !facts.Yielded {
		t.Errorf("this version does not take the note for a yield: %+v, %v", facts, err)
	}
}
