// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/internal/durable"
)

// fixture is a Renderer with what it has reported.
type fixture struct {
	Renderer
	store *memory
	dir   string

	mu       sync.Mutex
	reported []string // under mu
}

func newFixture(t *testing.T, pairs ...string) *fixture {
	f := &fixture{store: newMemory(pairs...), dir: t.TempDir()}
	report := func(format string, args ...any) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.reported = append(f.reported, strings.ReplaceAll(fmt.Sprintf(format, args...), f.dir, "DIR"))
	}
	f.Renderer = Renderer{
		Store: f.store, Timeout: time.Minute, Wait: 250 * time.Millisecond,
		Wrote:     func(path string, revision int64) { report("wrote %s at %d", path, revision) },
		Failed:    func(err error) { report("failed: %v", err) },
		Recovered: func(path string) { report("recovered %s", path) },
	}
	return f
}

// file describes a file in the fixture's directory. DIR in commands is that directory.
func (f *fixture) file(t *testing.T, name, text, check, run string) File {
	t.Helper()
	parsed, err := ParseTemplate(name+".tmpl", text)
	if err != nil {
		t.Fatal(err)
	}
	in := strings.NewReplacer("DIR", f.dir)
	return File{Template: parsed, Path: filepath.Join(f.dir, name), Check: in.Replace(check), Run: in.Replace(run), Owner: durable.KeepOwner}
}

func (f *fixture) want(t *testing.T, name, want string) {
	t.Helper()
	if got, err := os.ReadFile(filepath.Join(f.dir, name)); err != nil || string(got) != want {
		t.Errorf("%s holds %q, %v, want %q", name, got, err, want)
	}
}

// wantReports checks what was reported since the last call, in any order.
func (f *fixture) wantReports(t *testing.T, want ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	slices.Sort(f.reported)
	slices.Sort(want)
	if got := strings.Join(f.reported, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("reported\n%s\nwant\n%s", got, strings.Join(want, "\n"))
	}
	f.reported = nil
}

// start runs the renderer until the returned function is called. It returns when the
// files were rendered.
func (f *fixture) start(t *testing.T, files ...File) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	ready, ended := make(chan struct{}), make(chan struct{})
	go func() {
		f.Run(ctx, files, func() { close(ready) })
		close(ended)
	}()
	<-ready
	synctest.Wait()
	return func() { cancel(); <-ended }
}

// pass lets time pass, and waits for what it causes.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestRenderer_RendersOnceForManyChanges(t *testing.T) {
	f := newFixture(t, "/a", "0", "/other", "0")
	file := f.file(t, "a", `{{getv "/a"}}`, "", "echo run >> DIR/runs")
	synctest.Test(t, func(t *testing.T) {
		defer f.start(t, file)()
		f.wantReports(t, "wrote DIR/a at 2")
		for i := range 20 {
			f.store.put("/a", fmt.Sprint(i))
			pass(50 * time.Millisecond)
		}
		f.wantReports(t)
		pass(time.Second)
		f.wantReports(t, "wrote DIR/a at 22")
		f.store.put("/other", "1") // which it has not read
		f.store.put("/a", "5", "/a", "19")
		pass(time.Minute)
		f.wantReports(t)
		for i := range 200 { // it never rests
			f.store.put("/a", fmt.Sprint(i))
			pass(100 * time.Millisecond)
		}
		if len(f.reported) < 5 || len(f.reported) > 10 {
			t.Errorf("20 seconds of changes gave the renderings %q", f.reported)
		}
	})
	runs, err := os.ReadFile(filepath.Join(f.dir, "runs"))
	if n := strings.Count(string(runs), "run\n"); err != nil || n < 7 || n > 13 {
		t.Errorf("the command ran %d times, %v", n, err)
	}
}

func TestRenderer_ReadsAtOneRevision(t *testing.T) {
	f := newFixture(t, "/a", "1", "/b", "1")
	f.store.between = func() { f.store.put("/a", "2", "/b", "2") }
	err := f.Once(t.Context(), []File{f.file(t, "one", `{{getv "/a"}}{{getv "/b"}}`, "", "true"), f.file(t, "two", `{{range getvs "/*"}}{{.}}{{end}}`, "", "true")})
	if err != nil {
		t.Fatal(err)
	}
	f.want(t, "one", "11")
	f.want(t, "two", "11")
}

func TestRenderer_KeepsTheFileIfTheCheckFails(t *testing.T) {
	f := newFixture(t, "/port", "80")
	file := f.file(t, "a", `port {{getv "/port"}}`, `grep -q "port [0-9]*$" {} || { echo "$$: {}:1 is bad"; exit 3; }`, "cat {} >> DIR/runs")
	synctest.Test(t, func(t *testing.T) {
		defer f.start(t, file)()
		f.wantReports(t, "wrote DIR/a at 2")
		f.store.put("/port", "x")
		pass(time.Hour)
		if len(f.reported) != 1 || !strings.HasPrefix(f.reported[0], "failed: DIR/a: the check failed, and the file stays as it was: exit status 3: ") || !strings.HasSuffix(f.reported[0], ": DIR/a:1 is bad") {
			t.Errorf("a failed check is reported as %q", f.reported)
		}
		f.reported = nil
		f.want(t, "a", "port 80")
		f.store.put("/port", "81")
		pass(time.Second)
		f.wantReports(t, "wrote DIR/a at 4", "recovered DIR/a")
	})
	f.want(t, "a", "port 81")
	f.want(t, "runs", "port 80port 81")
}

func TestRenderer_WritesNothingIfTheResultIsTheSame(t *testing.T) {
	f := newFixture(t, "/a", "1")
	file := f.file(t, "a", `{{getv "/a"}}`, "echo check {} >> DIR/runs", "echo run >> DIR/runs")
	if err := os.WriteFile(file.Path, []byte("1"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := f.Once(t.Context(), []File{file}); err != nil {
		t.Fatal(err)
	}
	f.wantReports(t)
	if entries, err := os.ReadDir(f.dir); err != nil || len(entries) != 1 {
		t.Errorf("the directory has %v, %v", entries, err)
	}
}

func TestRenderer_KeepsOwnerAndMode(t *testing.T) {
	f := newFixture(t, "/a", "1")
	file := f.file(t, "a", `{{getv "/a"}}`, "", "")
	check := func(mode os.FileMode, owner durable.Owner) {
		t.Helper()
		if err := f.Once(t.Context(), []File{file}); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(file.Path)
		if err != nil || info.Mode().Perm() != mode || durable.OwnerOf(info) != owner {
			t.Errorf("%v, %v, %v; want %v, %v", info.Mode(), durable.OwnerOf(info), err, mode, owner)
		}
	}
	me := durable.Owner{UID: os.Getuid(), GID: os.Getgid()}
	check(0o600, me)
	if err := os.Chmod(file.Path, 0o640); err != nil {
		t.Fatal(err)
	}
	other := me
	if me.UID == 0 {
		other = durable.Owner{UID: 12, GID: 34}
		if err := os.Chown(file.Path, other.UID, other.GID); err != nil {
			t.Fatal(err)
		}
	}
	f.store.put("/a", "2")
	check(0o640, other)
	f.want(t, "a", "2")
	file.Mode, file.Owner = 0o600, me // also without another text
	check(0o600, me)
}

// The service must get its new configuration, even if whoever had to reload it has died.
func TestRenderer_RunsAFailedCommandAgain(t *testing.T) {
	f := newFixture(t, "/a", "1")
	file := f.file(t, "a", `{{getv "/a"}}`, "", "cat DIR/allowed && echo run >> DIR/runs")
	err := f.Once(t.Context(), []File{file})
	if err == nil || !strings.Contains(err.Error(), "the files were written, but the command") || !strings.Contains(err.Error(), "exit status 1: cat: ") {
		t.Errorf("a failed command: %v", err)
	}
	f.want(t, "a", "1")
	f.reported = nil
	synctest.Test(t, func(t *testing.T) {
		defer f.start(t, file)()
		pass(10 * time.Minute)
		if len(f.reported) != 1 || !strings.HasPrefix(f.reported[0], "failed: the files were written, but") {
			t.Errorf("repeated failures are reported as %q", f.reported)
		}
		f.reported = nil
		if err := os.WriteFile(filepath.Join(f.dir, "allowed"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		pass(10 * time.Minute)
		f.wantReports(t, "recovered DIR/a")
	})
	f.want(t, "runs", "run\n")
}

func TestRenderer_KeepsTheFileWhileTheClusterIsAway(t *testing.T) {
	f := newFixture(t, "/a", "1")
	synctest.Test(t, func(t *testing.T) {
		defer f.start(t, f.file(t, "a", `{{getv "/a"}}`, "", ""), f.file(t, "b", `{{getv "/b"}}`, "", ""))()
		f.wantReports(t, "wrote DIR/a at 2", `failed: DIR/b stays as it was: b.tmpl:1: the key "/b" does not exist: put it, or give a value for this case, as in {{getv "/b" "VALUE"}}`)
		before := f.store.reads
		f.store.fail(errAway)
		pass(time.Hour)
		if reads := f.store.reads - before; reads < 600 || reads > 800 {
			t.Errorf("%d reads in an hour without the cluster", reads)
		}
		f.wantReports(t, `failed: read "/a": the cluster is away`, `failed: read "/b": the cluster is away`)
		f.want(t, "a", "1")
		f.store.fail(nil)
		f.store.put("/a", "2", "/b", "3")
		pass(lastReadRetry + time.Second)
		f.want(t, "a", "2")
		f.want(t, "b", "3")
		if len(f.reported) != 4 {
			t.Errorf("afterwards it reports %q", f.reported)
		}
	})
}

// Files of one service change together, and their service is reloaded once.
func TestRenderer_RunsACommandOnceForAllItsFiles(t *testing.T) {
	f := newFixture(t, "/a", "1")
	const reload = "echo $(cat DIR/one DIR/two) >> DIR/runs"
	synctest.Test(t, func(t *testing.T) {
		defer f.start(t, f.file(t, "one", `{{getv "/a"}}`, "", reload), f.file(t, "two", `{{getv "/a"}}`, "", reload))()
		f.store.put("/a", "2")
		pass(time.Second)
	})
	f.want(t, "runs", "11\n22\n")
}

func TestFile_ValidateNamesWhatIsWrong(t *testing.T) {
	dir := t.TempDir()
	for want, f := range map[string]File{
		"has no {}":            {Path: dir + "/a", Check: "haproxy -c"},
		"is not a regular":     {Path: "/dev/null"},
		"/none does not exist": {Path: dir + "/none/a"},
	} {
		if err := f.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", f, err, want)
		}
	}
}
