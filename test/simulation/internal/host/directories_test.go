// SPDX-License-Identifier: Apache-2.0

package host

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/durable"
)

// play runs commands such as "mkdir a; sync .".
func play(p *Process, script string) {
	for command := range strings.SplitSeq(script, ";") {
		words := strings.Fields(command)
		switch path := filepath.Join(p.Dir, words[1]); words[0] {
		case "mkdir":
			must(os.MkdirAll(path, 0o700))
		case "touch":
			must(os.WriteFile(path, nil, 0o600))
		case "mv":
			must(os.Rename(path, filepath.Join(p.Dir, words[2])))
		case "rm":
			must(os.RemoveAll(path))
		case "sync":
			must(durable.SyncDir(path))
		}
	}
}

func TestDisk_ASyncCoversOneDirectory(t *testing.T) {
	const setup = "mkdir a; mkdir b; touch a/f; sync a; sync .;"
	for _, c := range []struct{ script, want string }{
		{"touch b/g; sync b", "a/f b/g"},
		{"touch b/g; sync a; sync .", "a/f | a/f b/g"},
		{"mkdir c; touch c/g; sync c", "a/f | a/f c/g"},
		{"mkdir c; touch c/g; sync c; mv c d; sync .", "a/f d/g"},
		{"touch a/g; mv a c; sync .", "c/f | c/f c/g"},
		{"touch b/g; rm a/f", " | a/f | a/f b/g | b/g"},
		{"mv a/f b/f", "a/f | b/f"},
		{"mv a/f b/f; sync a", "b/f"},
		{"mv a/f b/f; sync b", "b/f"},
		{"touch b/f; sync b; mv a/f b/f; sync a", "b/f"},
		{"mkdir b/c/d; mv a/f b/c/d/f; sync a", "b/c/d/f"},
		{"mv a/f b/f; rm a; sync .", "b/f"},
		{"mkdir c/d; touch c/d/g; sync c/d; sync c; mv c/d/g c/g; rm c/d; sync b; sync .", "a/f c/d/g | a/f c/g"},
	} {
		m, found := newTestMachine(), map[string]bool{}
		m.Disk.ordered = false
		for range 200 {
			must(run(m, func(p *Process) error {
				play(p, "rm a; rm b; rm c; rm d;"+setup+c.script)
				return nil
			}))
			m.PowerOff()
			found[strings.Join(slices.Sorted(maps.Keys(maps.Collect(m.Disk.Synced()))), " ")] = true
		}
		if got := strings.Join(slices.Sorted(maps.Keys(found)), " | "); got != c.want {
			t.Errorf("%s: power losses leave %q, want %q", c.script, got, c.want)
		}
	}
}

func TestDisk_ForgetsTemporaryDirectories(t *testing.T) {
	m := newTestMachine()
	m.Disk.ordered = false
	must(run(m, func(p *Process) error {
		play(p, "mkdir a; touch a/f; sync a; rm a; sync .")
		return nil
	}))
	if left := m.Disk.dirents; len(left) > 0 {
		t.Errorf("an empty disk has the names %v", left)
	}
}
