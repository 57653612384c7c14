// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// save writes the files of a folder, given as names and texts.
func save(t *testing.T, dir string, files ...string) {
	t.Helper()
	for i := 0; i < len(files); i += 2 {
		if err := os.WriteFile(filepath.Join(dir, files[i]), []byte(files[i+1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func awaitContent(t *testing.T, path, want string) {
	t.Helper()
	testprocess.Eventually(t, path, func() error {
		got, err := os.ReadFile(path)
		if err == nil && string(got) != want {
			err = fmt.Errorf("it holds %q, want %q", got, want)
		}
		return err
	})
}

// The story of a folder of templates: keys change, a member is killed and returns, files
// are added, and one has a mistake.
func TestRender_KeepsADirUpToDate(t *testing.T) {
	t.Parallel()
	dir := testprocess.TempDir(t)
	flags := []string{"--data-dir=" + dir + "/data", "--socket=" + dir + "/s"}
	m := startCleatd(t, flags...)
	put := func(key, value string) { t.Helper(); mustRun(t, cleatctl, "--socket="+m.Socket(), "put", key, value) }
	put("/a", "1")
	save(t, dir, "a.tmpl", `{{getv "/a"}}`, "a.toml", "source = \"a.tmpl\"\nfile = \""+dir+"/a\"\nrun = \"echo >> "+dir+"/runs\"")
	renderer := testprocess.Start(t, m.Command(t, "render", "--dir="+dir, "--command-timeout=1s"))
	awaitContent(t, dir+"/a", "1")
	awaitContent(t, dir+"/runs", "\n")

	m.Signal(t, syscall.SIGKILL)
	renderer.Await(t, "cleatctl: no connection to the cluster", 1)
	awaitContent(t, dir+"/a", "1")
	m = startCleatd(t, flags...)
	renderer.Await(t, "cleatctl: connected to the cluster again", 1)
	put("/a", "2")
	awaitContent(t, dir+"/a", "2")
	awaitContent(t, dir+"/runs", "\n\n")

	save(t, dir, "b.toml", "source = \"a.tmpl\"\nfile = \""+dir+"/b\"\n", "a.toml", "oops")
	renderer.Signal(t, syscall.SIGHUP)
	awaitContent(t, dir+"/b", "2")
	renderer.Await(t, "a.toml: line 1: ", 1)
	put("/a", "3") // and the file with the mistake is rendered as before
	awaitContent(t, dir+"/a", "3")
	awaitContent(t, dir+"/b", "3")
	if code := renderer.Stop(); code != 0 {
		t.Errorf("exit code %d", code)
	}
}
