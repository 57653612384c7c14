// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// place is a socket at which one cluster replaces another.
type place struct {
	member
	dir  string
	data int // the number of its data directory
}

func startPlace(t testing.TB, lines ...string) *place {
	t.Helper()
	p := &place{dir: testprocess.TempDir(t)}
	p.start(t)
	for _, line := range lines {
		p.must(t, line)
	}
	return p
}

func (p *place) dataDir() string {
	return "--data-dir=" + filepath.Join(p.dir, fmt.Sprint("data", p.data))
}

func (p *place) start(t testing.TB) {
	t.Helper()
	p.member = startCleatd(t, p.dataDir(), "--socket="+filepath.Join(p.dir, "s"))
}

// replace starts a new cluster, which has run the lines before it takes the socket.
func (p *place) replace(t testing.TB, lines ...string) {
	t.Helper()
	p.data++
	next := startCleatd(t, p.dataDir())
	for _, line := range lines {
		next.must(t, line)
	}
	next.Stop()
	p.Kill()
	p.start(t)
}

func (p *place) recover(t testing.TB) {
	t.Helper()
	p.Stop()
	mustRun(t, cleatd, "recover", "--force-new-cluster", p.dataDir(), "--socket="+p.Socket())
	p.start(t)
}

// move replaces the cluster by one with another ID and the same history.
func (p *place) move(t testing.TB) {
	t.Helper()
	p.backUp(t)(keepRevision)
}

// backUp returns the function that restores the present state.
func (p *place) backUp(t testing.TB) (restore func(flags ...string)) {
	t.Helper()
	snapshot := filepath.Join(t.TempDir(), "snapshot.db")
	p.must(t, "snapshot save "+snapshot)
	return func(flags ...string) {
		t.Helper()
		p.Kill()
		p.data++
		mustRun(t, cleatd, slices.Concat([]string{"restore", p.dataDir(), "--socket=" + p.Socket()}, flags, []string{snapshot})...)
		p.start(t)
	}
}

func (m member) background(t testing.TB, args ...string) *testprocess.Process {
	t.Helper()
	return testprocess.Start(t, m.Command(t, args...))
}

func (m member) awaitValue(t testing.TB, key, want string) {
	t.Helper()
	testprocess.Eventually(t, key+" is "+want, func() error {
		if got, stderr, _ := m.ctl(t, "get --print-value-only "+key); got != want+"\n" {
			return fmt.Errorf("it is %q %s", got, stderr)
		}
		return nil
	})
}

func awaitExit(t testing.TB, p *testprocess.Process, code int, reason string) {
	t.Helper()
	awaitOutput(t, p, reason)
	if got := p.Wait(); got != code {
		t.Fatalf("exit code %d, want %d: %s", got, code, p)
	}
}

const otherCluster = "responds in place of cluster"

func TestMakeMirror_StaysWithItsSource(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(t *testing.T, source *place, restore func(...string)){
		"a new cluster": func(t *testing.T, source *place, _ func(...string)) {
			source.replace(t, "put x 1", "put x 2", "put x 3", "put x 4", "put x 5", "del x", "put k other")
		},
		"an older backup":   func(_ *testing.T, _ *place, restore func(...string)) { restore(keepRevision) },
		"a raised revision": func(_ *testing.T, _ *place, restore func(...string)) { restore() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			source, copy := startPlace(t, "put gone 1", "put k 1"), startCleatd(t)
			restore := source.backUp(t)
			mirror := source.background(t, "make-mirror", copy.Endpoint())
			copy.awaitValue(t, "k", "1")
			source.move(t)
			source.must(t, "del gone")
			source.must(t, "put k 2")
			copy.awaitValue(t, "k", "2")
			lose(t, source, restore)
			awaitExit(t, mirror, 1, otherCluster)
			if got := copy.must(t, "get k --from-key"); got != "k\n2\n" || !strings.Contains(mirror.String(), "have lost nothing, continue with --rev") {
				t.Errorf("the copy has %q, and the mirror has printed %s", got, mirror)
			}
		})
	}
}

func TestMakeMirror_ResumesInAClusterWithTheSameHistory(t *testing.T) {
	t.Parallel()
	for name, flag := range map[string]string{"its keys are compacted": "--prefix=/p/", "it has no keys": "--prefix=/p/new"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			source, copy := startPlace(t, "put /p/k 1", "put x 1", "put x 2", "compaction 4"), startCleatd(t)
			source.background(t, "make-mirror", flag, copy.Endpoint())
			source.awaitOutput(t, "watchers", "/p/")
			source.move(t)
			source.must(t, "put /p/new 2")
			copy.awaitValue(t, "/p/new", "2")
		})
	}
}

func TestMakeMirror_ExitsWhenItsSourceBeginsANewHistory(t *testing.T) {
	t.Parallel()
	source, copy := startPlace(t, "put k 1"), startCleatd(t)
	mirror := source.background(t, "make-mirror", copy.Endpoint())
	copy.awaitValue(t, "k", "1")
	source.must(t, "put k 2")
	copy.awaitValue(t, "k", "2")
	source.recover(t)
	awaitExit(t, mirror, 1, "mirror to an empty prefix")
}

func TestMakeMirror_RepeatsNoChangeFromBeforeItsCopy(t *testing.T) {
	t.Parallel()
	source, copy := startPlace(t, "put x 1", "put k 1", "del x"), startPlace(t, "put x own")
	source.background(t, "make-mirror", copy.Endpoint())
	copy.awaitValue(t, "k", "1")
	source.move(t)
	source.must(t, "put k 2")
	copy.awaitValue(t, "k", "2")
	copy.awaitValue(t, "x", "own")
}

func TestMakeMirror_KnowsItsDestinationBeforeTheFirstWrite(t *testing.T) {
	t.Parallel()
	source, copy := startPlace(t, "put /p/k 1"), startPlace(t, "put /p/k 1")
	mirror := source.background(t, "make-mirror", "--prefix=/p/", "--rev=3", copy.Endpoint())
	source.awaitOutput(t, "watchers", "/p/")
	copy.replace(t, "put /p/k other")
	source.must(t, "del /p/k")
	awaitExit(t, mirror, 1, otherCluster)
	copy.awaitValue(t, "/p/k", "other")
}

func TestMakeMirror_StaysWithItsDestination(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(t *testing.T, copy *place, restore func(...string)){
		"a new cluster":     func(t *testing.T, copy *place, _ func(...string)) { copy.replace(t) },
		"an older backup":   func(_ *testing.T, _ *place, restore func(...string)) { restore(keepRevision) },
		"a raised revision": func(_ *testing.T, _ *place, restore func(...string)) { restore() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			source, copy := startPlace(t, "put k 1"), startPlace(t)
			mirror := source.background(t, "make-mirror", copy.Endpoint())
			copy.awaitValue(t, "k", "1")
			restore := copy.backUp(t)
			copy.recover(t)
			for _, value := range []string{"2", "3"} { // so the first of them has had its response
				source.must(t, "put k "+value)
				copy.awaitValue(t, "k", value)
			}
			lose(t, copy, restore)
			source.must(t, "put later 1")
			awaitExit(t, mirror, 1, "cleatctl: write to the destination") // a put in flight may fail for the restart
			if got := copy.must(t, "get later"); got != "" {
				t.Errorf("the other cluster has %q", got)
			}
		})
	}
}

func TestRender_ResumesAfterASecondRestore(t *testing.T) {
	t.Parallel()
	p := startPlace(t, "put other 1", "put other 2")
	restore := p.backUp(t)
	restore()
	file := filepath.Join(p.dir, "out")
	save(t, p.dir, "t", `={{getv "/a" "none"}}`)
	renderer := p.background(t, "render", filepath.Join(p.dir, "t"), file)
	awaitContent(t, file, "=none")
	restore()
	p.must(t, "put /a 1")
	awaitContent(t, file, "=1")
	p.replace(t, "put other 1", "put other 2") // the same keys prove nothing
	awaitExit(t, renderer, 3, otherCluster)
}

func TestRender_RefusesTheClusterThatWasGivenUp(t *testing.T) {
	t.Parallel()
	p := startPlace(t, "put /a old")
	p.backUp(t)()
	p.must(t, "put /a new")
	file := filepath.Join(p.dir, "out")
	save(t, p.dir, "t", `={{getv "/a"}}`)
	renderer := p.background(t, "render", filepath.Join(p.dir, "t"), file)
	awaitContent(t, file, "=new")
	p.Kill()
	p.data--
	p.start(t)
	awaitExit(t, renderer, 3, otherCluster)
	awaitContent(t, file, "=new")
}

func TestMakeMirror_RefusesASalvagedDestination(t *testing.T) {
	t.Parallel()
	source, copy := startPlace(t, "put k 1"), startPlace(t)
	mirror := source.background(t, "make-mirror", copy.Endpoint())
	copy.awaitValue(t, "k", "1")
	copy.Stop()
	snapshot := filepath.Join(copy.dir, "salvaged.db")
	mustRun(t, cleatd, "salvage", filepath.Join(copy.dir, "data0"), snapshot)
	copy.data++
	mustRun(t, cleatd, "restore", copy.dataDir(), "--socket="+copy.Socket(), snapshot)
	copy.start(t)
	source.must(t, "put later 1")
	awaitExit(t, mirror, 1, "cleatctl: write to the destination")
}

func TestRender_StaysWithItsCluster(t *testing.T) {
	t.Parallel()
	p := startPlace(t)
	file := filepath.Join(p.dir, "out")
	save(t, p.dir, "t", `={{getv "/a" "none"}}`)
	renderer := p.background(t, "render", filepath.Join(p.dir, "t"), file)
	awaitContent(t, file, "=none")
	p.replace(t, "put /a 1") // as when a new machine joins
	awaitContent(t, file, "=1")
	restore := p.backUp(t)
	p.recover(t)
	p.must(t, "put /a 2")
	awaitContent(t, file, "=2")
	restore()
	awaitContent(t, file, "=1")
	p.replace(t, "put /a other")
	awaitExit(t, renderer, 3, otherCluster)
	if got, err := os.ReadFile(file); string(got) != "=1" {
		t.Errorf("the file has %q, %v", got, err)
	}
}

func TestRegister_StaysWithItsCluster(t *testing.T) {
	t.Parallel()
	p := startPlace(t, "put other 1")
	restore := p.backUp(t)
	register := p.background(t, "register", "web", "10.0.0.1:80", "--check=true", "--interval=1s")
	awaitRecord := func(times int) {
		t.Helper()
		testprocess.Eventually(t, "the service is registered", func() error {
			if strings.Count(register.String(), "Registered") < times || p.must(t, "get /skydns --prefix") == "" {
				return fmt.Errorf("register has printed %s", register)
			}
			return nil
		})
	}
	awaitRecord(1)
	p.recover(t)
	awaitRecord(2)
	restore()
	awaitRecord(3)
	p.replace(t)
	awaitExit(t, register, 1, otherCluster)
	if got := p.must(t, "get /skydns --prefix"); got != "" {
		t.Errorf("the new cluster has %q", got)
	}
}
