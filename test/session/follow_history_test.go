// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// At the revision of a compaction, HashKV returns the hash from before the compaction.
func TestFollow_ResumesAndTakesOverAtTheRevisionOfACompaction(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"etcd", "cleat"} {
		for _, compactions := range [][]string{{"4"}, {"3", "4"}} {
			t.Run(fmt.Sprint(kind, compactions), func(t *testing.T) {
				t.Parallel()
				var from string
				if kind == "etcd" {
					address, _ := startEtcdIn(t, t.TempDir())
					from = "http://" + address
				} else {
					from = startCleatd(t).Endpoint()
				}
				source, second := store{t: t, flags: []string{"--endpoints=" + from}}, startCleatd(t)
				for i := range 3 {
					source.ctl("put", "k", fmt.Sprint(i))
				}
				for _, revision := range compactions {
					source.ctl("compaction", "--physical", revision)
				}
				follower := second.startFollow(t, from)
				follower.Await(t, `Following cluster \w+ from revision 4`, 1)
				follower.Stop()
				source.ctl("put", "k", "missed")

				follower = second.startFollow(t, from, "--take-over", "--fence")
				awaitOutput(t, follower, "has taken over at revision 5")
				if code := follower.Wait(); code != 0 || !strings.Contains(follower.String(), "the same hash") {
					t.Errorf("follow exited with %d: %s", code, follower)
				}
				second.must(t, "put k 3")
			})
		}
	}
}

// All values together exceed what one read may take. Many small ones come first.
func TestFollow_ComparesLargeValuesInPages(t *testing.T) {
	t.Parallel()
	source, second := startCleatd(t, "--memory-bytes=134217728"), startCleatd(t)
	client := source.Client(t)
	const small, large = 100, 40
	for i := range small + large {
		if _, err := client.Put(t.Context(), fmt.Sprintf("%03d", i), strings.Repeat("v", i/small<<20)); err != nil {
			t.Fatal(err)
		}
	}
	source.must(t, fmt.Sprint("compaction --physical ", 1+small+large))
	follower := second.startFollow(t, source.Endpoint())
	follower.Await(t, `Following cluster \w+ from revision`, 1)
	follower.Stop()
	awaitOutput(t, second.startFollow(t, source.Endpoint(), "--take-over", "--fence"), "has taken over")
}

// The source has lost only a compaction, so the hashes are never comparable.
func TestFollow_TakesOverFromASourceThatIsCompactedLess(t *testing.T) {
	t.Parallel()
	s := startSites(t, "put k 0", "put k 1", "put k 2")
	s.first.must(t, "compaction 3")
	follower := s.second.startFollow(t, s.from)
	follower.Await(t, `Following cluster \w+ from revision 4`, 1)
	follower.Stop()
	s.revertFirst(t)
	awaitOutput(t, s.second.startFollow(t, s.from, "--take-over", "--fence"), "has taken over at revision 4")
}

func TestFollow_RefusesAnotherHistoryWhileRunningAndBeforeTheFence(t *testing.T) {
	t.Parallel()
	for name, then := range map[string][]string{
		"nothing else":                   nil,
		"a new role":                     {"role add other"},
		"compacted at the site revision": {"compaction 3"},
		"compacted one revision later":   {"compaction 4"},
		"compacted far beyond":           {"put k 2", "put k 3", "compaction 6"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSites(t, "put k 0")
			s.first.must(t, "put lost 1")
			follower := s.second.startFollow(t, s.from)
			follower.Await(t, `Revision 3 has the same hash`, 1) // the watch is open
			follower.Signal(t, syscall.SIGSTOP)                  // until the source has passed the second site
			s.revertFirst(t)
			for _, line := range append([]string{"put lost other", "put k 1"}, then...) {
				s.first.must(t, line)
			}
			follower.Signal(t, syscall.SIGCONT)
			refuses := func(p *testprocess.Process) {
				t.Helper()
				awaitOutput(t, p, "may have the last copy")
				code := p.Wait()
				if got := s.second.must(t, "get k") + s.second.must(t, "get lost") + s.second.must(t, "role list"); code == 0 || got != "k\n0\nlost\n1\n" {
					t.Fatalf("follow exited with %d, and the second site has %q", code, got)
				}
			}
			refuses(follower)
			state, err := admin.NewFollowClient(faultyClient(t, nil, s.second.Endpoint()).ActiveConnection()).State(t.Context(), &admin.FollowStateRequest{})
			if !state.GetDiverged() {
				t.Errorf("the refusal was not recorded: %v, %v", state, err)
			}
			refuses(s.second.startFollow(t, s.from, "--take-over", "--fence"))
			s.first.must(t, "put not fenced")
		})
	}
}

// sites are two clusters. The first one has a disk image, and keeps its socket.
type sites struct {
	first, second member
	dir, from     string
}

// startSites takes the image after some commands.
func startSites(t testing.TB, lines ...string) *sites {
	t.Helper()
	s := &sites{dir: testprocess.TempDir(t), second: startCleatd(t)}
	s.startFirst(t, "data")
	for _, line := range lines {
		s.first.must(t, line)
	}
	s.first.Stop()
	if out, err := exec.Command("cp", "-a", filepath.Join(s.dir, "data"), filepath.Join(s.dir, "image")).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s.startFirst(t, "data")
	return s
}

func (s *sites) startFirst(t testing.TB, data string) {
	t.Helper()
	s.first = startCleatd(t, "--data-dir="+filepath.Join(s.dir, data), "--socket="+filepath.Join(s.dir, "first.sock"))
	s.from = s.first.Endpoint()
}

// revertFirst crashes the first site and starts it from its image.
func (s *sites) revertFirst(t testing.TB) {
	t.Helper()
	s.first.Kill()
	s.startFirst(t, "image")
}

func (m member) startFollow(t testing.TB, from string, flags ...string) *testprocess.Process {
	t.Helper()
	return testprocess.Start(t, m.Command(t, append([]string{"follow", "--from=" + from}, flags...)...))
}

// awaitOutput waits for a text that may be the last one of the process.
func awaitOutput(t testing.TB, p *testprocess.Process, want string) {
	t.Helper()
	testprocess.Eventually(t, "the process prints "+want, func() error {
		if out := p.String(); !strings.Contains(out, want) {
			return fmt.Errorf("it printed %q", out)
		}
		return nil
	})
}
