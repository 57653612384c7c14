// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

const (
	noDiskFits = "reserve-bytes = 1000000000000000"
	pausedLine = "Paused at revision %d until this cluster has space: %s"
)

// smallSite is a second site whose settings a test changes while it runs.
type smallSite struct {
	member
	config string
}

func startSmallSite(t *testing.T, setting string) smallSite {
	t.Helper()
	s := smallSite{config: filepath.Join(testprocess.TempDir(t), "cleatd.toml")}
	s.write(t, setting)
	s.member = startCleatd(t, "--config="+s.config)
	return s
}

func (s smallSite) write(t *testing.T, setting string) {
	t.Helper()
	if err := os.WriteFile(s.config, []byte(setting+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (s smallSite) set(t *testing.T, setting string) {
	t.Helper()
	s.write(t, setting)
	s.Signal(t, syscall.SIGHUP)
}

func TestFollow_PausesBelowTheReserve(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startSmallSite(t, "")
	first.must(t, "put k 1")
	first.must(t, "put old 1")
	follower := second.startFollow(t, first.Endpoint())
	second.awaitOutput(t, "status", "with a lag")
	second.set(t, noDiskFits)
	second.awaitOutput(t, "status", "WRITES ARE REFUSED")

	first.must(t, "del old")
	second.awaitOutput(t, "get k -w fields", `"Revision" : 4`)
	first.must(t, "put k 2")
	follower.Await(t, fmt.Sprintf(pausedLine, 4, "the free disk space of .* is below reserve-bytes"), 1)
	second.awaitOutput(t, "status", "following has paused at revision 4: the free disk space")

	first.must(t, "compaction 5")
	second.awaitOutput(t, "get k --rev 3", "has been compacted")
	if got := second.must(t, "get k -w fields"); !strings.Contains(got, `"Revision" : 4`) {
		t.Fatalf("the compaction has skipped a change: %s", got)
	}

	second.set(t, "")
	second.awaitOutput(t, "get k", "k\n2\n")
	second.awaitOutput(t, "status", "No problems found")
}

func TestFollow_PausesTheFirstLoad(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ setting, cause string }{
		"the snapshot does not fit": {noDiskFits, "no space for the source's snapshot"},
		"its keys do not fit":       {"quota-backend-bytes = 1", "quota-backend-bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first, second := startCleatd(t), startSmallSite(t, c.setting)
			for _, line := range []string{"put k 1", "put k 2", "put k 3", "compaction 4"} {
				first.must(t, line)
			}
			follower := second.startFollow(t, first.Endpoint())
			follower.Await(t, fmt.Sprintf(pausedLine, 1, ".*"+c.cause), 1)
			second.awaitOutput(t, "status", "following has paused at revision 1")
			second.set(t, "")
			follower.Await(t, "Revision 4 has the same hash", 1)
		})
	}
}

// Between the parts of such a load, the site would serve no clients.
func TestFollow_PausesBeforeCompactedChangesThatDoNotFit(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startSmallSite(t, "quota-backend-bytes = 2000000")
	first.must(t, "put k 1")
	follower := second.startFollow(t, first.Endpoint())
	second.awaitOutput(t, "status", "with a lag")
	follower.Stop()
	for n := range 25 {
		first.must(t, fmt.Sprintf("put large/%d %s", n, strings.Repeat("x", 120<<10)))
	}
	first.must(t, "compaction 27")

	follower = second.startFollow(t, first.Endpoint())
	follower.Await(t, fmt.Sprintf(pausedLine, 2, ".*quota-backend-bytes"), 1)
	if status, _, _ := second.ctl(t, "status"); strings.Contains(status, "serves no clients") {
		t.Errorf("while paused: %s", status)
	}
	second.set(t, "")
	follower.Await(t, "Revision 27 has the same hash", 1)
}

func TestFollow_TakesOverByForceWhilePaused(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startSmallSite(t, "")
	first.must(t, "put k 1")
	follower := second.startFollow(t, first.Endpoint())
	second.awaitOutput(t, "status", "with a lag")
	second.set(t, noDiskFits)
	second.awaitOutput(t, "status", "WRITES ARE REFUSED")
	first.must(t, "lease grant 3600")
	follower.Await(t, fmt.Sprintf(pausedLine, 2, ""), 1)

	second.must(t, "follow --take-over --force --yes")
	if code := follower.AwaitExit(t); code != 0 {
		t.Errorf("the follower has exited with %d: %s", code, follower)
	}
	if status, _, _ := second.ctl(t, "status"); strings.Contains(status, "has paused") {
		t.Errorf("after the take-over: %s", status)
	}
	second.must(t, "del k")
}
