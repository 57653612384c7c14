// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// awaitShown repeats a command until its output matches, and returns the submatches. A
// space in the pattern stands for the gap between columns.
func (m member) awaitShown(t *testing.T, line, pattern string) []string {
	t.Helper()
	want := regexp.MustCompile(strings.ReplaceAll(pattern, " ", " +"))
	for deadline := time.Now().Add(30 * time.Second); ; {
		out, err := exec.Command(program(t, cleatctl), append(strings.Fields(line), "--socket", m.Socket())...).CombinedOutput()
		if found := want.FindStringSubmatch(string(out)); err == nil && found != nil {
			t.Logf("cleatctl %s\n%s", line, out)
			return found
		}
		if time.Now().After(deadline) {
			t.Fatalf("cleatctl %s: %v, no match of %q in\n%s", line, err, pattern, out)
		}
	}
}

func TestActivity_OneSocketShowsTheCluster(t *testing.T) {
	t.Parallel()
	one, agent := startAgent(t, joinable...)
	one.must(t, "user add alice --no-password")
	one.must(t, "user grant-role alice root") // the agent's user
	two := startWaiting(t, append(joinable, "--name=two")...)
	join, address := one.invite(t, "--learner")
	two.must(t, join+" "+address)
	start := func(m member, line string) *testprocess.Process {
		p := testprocess.Start(t, exec.Command(program(t, cleatctl), append(strings.Fields(line), "--socket", m.Socket())...))
		t.Cleanup(func() { p.Signal(t, syscall.SIGKILL) }) // it would wait for a member that is gone
		return p
	}
	const top = "top --once --interval=100ms --view="

	agent.must(t, "put /cron/last now")
	two.must(t, "put /cron/next soon")
	two.must(t, "get /cron/ --prefix")
	two.awaitShown(t, top+"clients", `alice 127.0.0.1 .*one`)
	agent.awaitShown(t, top+"writes", ` 2 \w+ /cron/\n`)
	one.awaitShown(t, top+"reads", ` 1 \w+ /cron/\n`)

	start(agent, "lock job --ttl=600").Await(t, "job/", 1)
	start(two, "lock job --ttl=600")
	start(one, "elect boss me").Await(t, "boss/", 1)
	lease := two.awaitShown(t, "locks", `boss leads .* 0 me\njob holds alice 127.0.0.1 on one >?\w+ (\w+) \dm\d+s 1 -\njob waits \S+ uid `)[1]
	two.awaitShown(t, "locks --limit=1", "omits 1 more")
	two.awaitShown(t, "lease list --long", lease+` 10m0s \dm\d+s alice 127.0.0.1 on one 1 job/`)
	one.must(t, "put db/config secret")
	start(one, "lock db")
	two.awaitShown(t, "locks db/", `db blocked by db/config .* - - 1 -\ndb waits `)
	start(two, "watch /cron/ --prefix")
	one.awaitShown(t, "watchers /cron", `KEYS\n\S+ uid \d+ two 0 \d+ /cron/\*\n$`)
	for _, line := range []string{"locks", "watchers", "lease list --long", top + "clients", top + "slow"} {
		one.json(t, line, "")
	}

	one.must(t, "compaction "+one.awaitShown(t, "put k v -w fields", `"Revision" : (\d+)`)[1])
	one.awaitShown(t, "locks job", `holds alice 127.0.0.1 on one >\d`)

	two.Kill()
	for _, line := range []string{"locks", "watchers", "lease list --long", top + "clients"} {
		one.awaitShown(t, line, "the clients of member two are missing")
	}
}

func TestActivity_NamesTheMachineOfAHolderAtASocket(t *testing.T) {
	t.Parallel()
	m := startCleatd(t, "--name=host7")
	holder := testprocess.Start(t, exec.Command(program(t, cleatctl), "lock", "job", "--socket", m.Socket()))
	t.Cleanup(func() { holder.Signal(t, syscall.SIGKILL) })
	holder.Await(t, "job/", 1)
	for _, line := range []string{"locks", "locks -w json", "lease list --long"} {
		if out := m.must(t, line); !strings.Contains(out, "host7") {
			t.Errorf("%s does not name the member:\n%s", line, out)
		}
	}
}
