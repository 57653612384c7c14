// SPDX-License-Identifier: Apache-2.0

package overlay

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

func TestFiles_RefusesAGoThatDoesNotFit(t *testing.T) {
	for _, version := range []string{"go1.99.0", release + ".99"} {
		goroot := filepath.Join(t.TempDir(), "go")
		err := os.CopyFS(goroot, fstest.MapFS{"VERSION": {Data: []byte(version + "\n")}, "src/runtime/proc.go": {Data: []byte("package runtime\n")}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Files(goroot, "."); !errors.Is(err, ErrVersion) {
			t.Errorf("%s: got %v, want %v", version, err, ErrVersion)
		}
	}
}
