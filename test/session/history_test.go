// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// ctlTLS runs a command over mutual TLS, with the flags that member.issue returned.
func (m member) ctlTLS(t testing.TB, flags []string, line string) (string, bool) {
	t.Helper()
	args := append(append([]string{"--endpoints=" + m.client}, flags...), strings.Fields(line)...)
	out, err := exec.Command(program(t, cleatctl), args...).CombinedOutput()
	return string(out), err == nil
}

// withoutTime returns the words of a line of cleatctl history but the time.
func withoutTime(t testing.TB, line string) string {
	t.Helper()
	words := strings.Fields(line)
	if len(words) < 7 {
		t.Fatalf("no history with times: %q", line)
	}
	if _, err := time.Parse(time.DateTime, words[1]+" "+words[2]); err != nil {
		t.Error(err)
	}
	return strings.Join(append(words[:1], words[3:]...), " ")
}

// startTimed runs a member that records times and users.
func startTimed(t testing.TB, flags ...string) member {
	t.Helper()
	m := startCleatd(t, flags...)
	testprocess.Eventually(t, "the member records times", func() error {
		if _, stderr, _ := m.ctl(t, "get k --at 10ms"); strings.Contains(stderr, "no times") {
			return errors.New(stderr)
		}
		return nil
	})
	return m
}

func TestHistory_IsShownAndTakenBack(t *testing.T) {
	t.Parallel()
	m := startTimed(t)
	for _, line := range []string{"put /app/a 1", "put /app/b 2", "put other 3", "del /app/a", "put /app/b 22", "put /app/c 3"} {
		m.must(t, line)
	}
	var got []string
	for line := range strings.Lines(m.must(t, "history --prefix /app/ --values")) {
		got = append(got, withoutTime(t, line))
	}
	want := []string{"7 root put 1 /app/c = 3", "6 root put 2 /app/b = 22", "5 root delete - /app/a", "3 root put 1 /app/b = 2", "2 root put 1 /app/a = 1"}
	for i := range want {
		if i >= len(got) || got[i] != want[i] {
			t.Fatalf("the history is\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
	if out := m.must(t, "get --prefix /app/ --at 4"); out != "/app/a\n1\n/app/b\n2\n" {
		t.Errorf("at revision 4: %q", out)
	}
	if _, stderr, ok := m.ctl(t, "undo --prefix /app/ --to 4"); ok || !strings.Contains(stderr, "--yes") {
		t.Errorf("an undo without confirmation: %s", stderr)
	}
	if out := m.must(t, "undo --prefix /app/ --to 4 --dry-run"); !strings.Contains(out, "1 deleted since and restored, 1 changed since and reverted, 1 added since and deleted\n") {
		t.Errorf("the difference is %q", out)
	}
	m.must(t, "undo --prefix /app/ --to 4 --yes")
	if out := m.must(t, "get --from-key a --print-value-only"); out != "3\n" {
		t.Errorf("other keys are %q", out)
	}
	if out := m.must(t, "get --prefix /app/"); out != "/app/a\n1\n/app/b\n2\n" {
		t.Errorf("after the undo: %q", out)
	}
	m.must(t, "undo --prefix /app/ --to 7 --yes") // takes the undo back
	if out := m.must(t, "get --prefix /app/"); out != "/app/b\n22\n/app/c\n3\n" {
		t.Errorf("after the undo of the undo: %q", out)
	}
	m.must(t, "compaction 6")
	for _, line := range []string{"get /app/a --at 4", "undo /app/a --to 4 --yes"} {
		if _, stderr, ok := m.ctl(t, line); ok || !strings.Contains(stderr, "revision 4 is no longer kept: the history begins at revision 6 of ") {
			t.Errorf("%s after a compaction: %s", line, stderr)
		}
	}
}

func TestHistoryAndUndo_SuggestWhatWasMeant(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	for _, line := range []string{"put /app/a 1", "put /app/b 2", "put /kept/a 3", "del --prefix /app/"} {
		m.must(t, line)
	}
	for line, want := range map[string]string{
		"history /app/": "add --prefix", "history /kept": "add --prefix", "history /none/": "", "history /kept/a": "",
		"undo --prefix /app/ --to 5": "revision 5 deleted 2 keys: to undo that too, use --to 4", "undo /app/a --to 5": "use --to 4",
		"undo --prefix /app/ --to 4 --dry-run": "nothing was written", "undo --prefix /kept/ --to 5": "",
	} {
		out, err := m.Command(t, strings.Fields(line)...).CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) || want == "" && strings.Contains(string(out), " --") {
			t.Errorf("cleatctl %s: %v, %s, want %q", line, err, out, want)
		}
	}
}

func TestHistory_TakesTheRevisionFromTheNameOfABackup(t *testing.T) {
	t.Parallel()
	m := startTimed(t, plaintextBackups, "--backup-to="+t.TempDir())
	m.must(t, "put k good")
	name := regexp.MustCompile(`cleat-\w{16}-\S+\.db`).FindString(m.must(t, "backup now"))
	m.must(t, "put k bad")
	dated := func(when string) string { return regexp.MustCompile(`\d{8}T`).ReplaceAllString(name, when) }
	for _, name := range []string{name, "/var/backups/" + strings.Replace(name, "-manual", "", 1), dated("29990101T")} {
		if got := m.must(t, "get k --print-value-only --at "+name); got != "good\n" {
			t.Errorf("at %s: %q", name, got)
		}
	}
	if got := m.must(t, "history k --values --since "+name); strings.Contains(got, "good") || !strings.Contains(got, "bad") {
		t.Errorf("since the backup: %q", got)
	}
	for name, want := range map[string]string{"cleat-00000000000000ab" + name[22:]: "is of cluster ab", dated("20200101T"): "is newer than the backup"} {
		if _, stderr, ok := m.ctl(t, "undo k --yes --to "+name); ok || !strings.Contains(stderr, want) {
			t.Errorf("undo to %s: %q, want %q", name, stderr, want)
		}
	}
}

func TestTimes_AreInTheZoneOfTZ(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ tz, line, want string }{
		{"Etc/GMT-2", "get k --at 2999-01-01T12:00Z", "2999-01-01 14:00:00 is in the future"},
		{"Europe/Berlin", "undo k --to 2025-10-26T02:30", "occurred twice"},
		{"UTC-2", "get k --at 14:00", `TZ="UTC-2", which is no zone`},
		{"Europe/Berln", "history k --since 14:00", `TZ="Europe/Berln", which is no zone`},
		{"Europe/Berln", "audit --since 14:00", `TZ="Europe/Berln", which is no zone`},
		{"Europe/Berln", "get k --at 2999-01-01T12:00Z", "12:00:00 +0000 is in the future"},
	} {
		command := exec.Command(program(t, cleatctl), append([]string{"--socket=/nonexistent"}, strings.Fields(c.line)...)...)
		command.Env = append(command.Environ(), "TZ="+c.tz)
		if out, _ := command.CombinedOutput(); !strings.Contains(string(out), c.want) {
			t.Errorf("TZ=%s cleatctl %s: %s, want %q", c.tz, c.line, out, c.want)
		}
	}
}

// Who may not read keys does not see their history.
func TestHistory_NeedsReadPermission(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	alice := m.issue(t)
	for _, line := range []string{
		"put /app/a 1", "put /other/b 2", "role add app", "role grant-permission app read /app/ --prefix", "user add --no-password alice", "user grant-role alice app",
		"user add root:root", "user grant-role root root", "auth enable",
	} {
		m.must(t, line)
	}
	if out, ok := m.ctlTLS(t, alice, "history --prefix /app/ --values"); !ok || !strings.Contains(out, "/app/a = 1") {
		t.Errorf("alice sees %q of her keys", out)
	}
	for _, line := range []string{"history --prefix /other/", "history /other/b", "history --prefix /", "undo --prefix /other/ --to 2 --yes", "undo --prefix /app/ --to 1 --yes"} {
		if out, ok := m.ctlTLS(t, alice, line); ok || !strings.Contains(out, "permission denied") {
			t.Errorf("cleatctl %s as alice: %q", line, out)
		}
	}
}

// times returns the revisions of a key with their times, newest first.
func (m member) times(t testing.TB, key string) (revisions []int64, times []time.Time) {
	t.Helper()
	for line := range strings.Lines(m.must(t, "history --json "+key)) {
		var change struct {
			Revision int64
			Time     time.Time
		}
		if err := json.Unmarshal([]byte(line), &change); err != nil {
			t.Fatal(err)
		}
		revisions, times = append(revisions, change.Revision), append(times, change.Time)
	}
	return revisions, times
}

// A time leads to the value that a client saw then.
func TestHistory_FindsRevisionsByTime(t *testing.T) {
	t.Parallel()
	m := startTimed(t)
	m.must(t, "put k old")
	testprocess.Eventually(t, "the value is of the second before", func() error {
		if _, times := m.times(t, "k"); time.Since(times[0]) < 2*time.Second {
			return fmt.Errorf("it is of %v", times[0])
		}
		return nil
	})
	before := time.Now().Add(-time.Second).UTC().Format(time.RFC3339)
	m.must(t, "put k new")
	if out := m.must(t, "get k --print-value-only --at "+before); out != "old\n" {
		t.Errorf("at %s: %q", before, out)
	}
	if out := m.must(t, "get k --print-value-only --at now"); out != "new\n" {
		t.Errorf("now: %q", out)
	}
	if out := m.must(t, "history k --since "+before); strings.Count(out, "\n") != 1 {
		t.Errorf("since %s: %q", before, out)
	}
	m.must(t, "undo k --yes --to "+before)
	if out := m.must(t, "get k --print-value-only"); out != "old\n" {
		t.Errorf("after the undo: %q", out)
	}
	revisions, times := m.times(t, "k")
	for i := range revisions {
		if i > 0 && (revisions[i] >= revisions[i-1] || times[i].After(times[i-1])) {
			t.Errorf("the history is not in order: %v %v", revisions, times)
		}
	}
	for _, line := range []string{"get k --at 2020-01-01", "undo k --yes --to 2020-01-01"} {
		if _, stderr, ok := m.ctl(t, line); ok || !strings.Contains(stderr, "2020-01-01 00:00:00 is before the history, which has times since revision ") {
			t.Errorf("cleatctl %s: %s", line, stderr)
		}
	}
}

// loadClient writes and reads keys of its own until it is stopped.
type loadClient struct {
	*clientv3.Client
	written map[string]string
	failed  error
}

func (c *loadClient) run(ctx context.Context) {
	for i := 0; ctx.Err() == nil && c.failed == nil; i++ {
		key, value := fmt.Sprint("/load/", i%100), fmt.Sprint(i)
		if _, err := c.Put(context.Background(), key, value); err != nil {
			c.failed = err
		}
		c.written[key] = value
	}
}

// Somebody deletes a prefix by mistake. Its history tells when and who, and one
// command brings it back, while other clients write on.
func TestUndo_BringsADeletedPrefixBackUnderLoad(t *testing.T) {
	t.Parallel()
	m := startTimed(t)
	client := m.Client(t)
	const keys = 1000 // more than one transaction takes
	for i := range keys {
		if _, err := client.Put(t.Context(), fmt.Sprintf("/app/%04d", i), strings.Repeat(fmt.Sprint(i), 100)); err != nil {
			t.Fatal(err)
		}
	}
	want := m.must(t, "get --prefix /app/")
	load, ctx := &loadClient{Client: client, written: map[string]string{}}, t.Context()
	ctx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { load.run(ctx) })
	defer running.Wait()
	defer stop()

	if out := m.must(t, "del --prefix /app/"); out != "1000\n" {
		t.Fatalf("deleted %s", out)
	}
	last := strings.Fields(m.must(t, "history --prefix /app/ --limit 1"))
	revision, err := strconv.ParseInt(last[0], 10, 64)
	if err != nil || last[3] != "root" || last[4] != "delete" {
		t.Fatalf("the last change is %q", last)
	}
	out := m.must(t, fmt.Sprint("undo --prefix /app/ --yes --to ", revision-1))
	if !strings.Contains(out, "Put back 1,000 keys in 8 transactions") {
		t.Errorf("undo printed %q", out)
	}
	if got := m.must(t, "get --prefix /app/"); got != want {
		t.Errorf("%d bytes of keys and values came back, want %d", len(got), len(want))
	}
	stop()
	running.Wait()
	if load.failed != nil || len(load.written) == 0 {
		t.Errorf("after %d keys: %v", len(load.written), load.failed)
	}
	for key, value := range load.written {
		if out := m.must(t, "get --print-value-only "+key); out != value+"\n" {
			t.Errorf("%s is %q, want %s", key, out, value)
		}
	}
}

// etcd keeps no times and users, but old revisions.
func TestUndo_WorksWithEtcd(t *testing.T) {
	t.Parallel()
	etcd := member{client: startEtcd(t)}
	for _, step := range []struct{ line, want string }{
		{"put a 1", "OK\n"}, {"put a 2", "OK\n"}, {"del a", "1\n"}, {"get a --at 3", "at revision 3\na\n2\n"},
		{"undo a --yes --to 2", "Put back 1 key in 1 transaction; --to 4 takes that back\n"}, {"get a", "a\n1\n"},
	} {
		if out, ok := etcd.ctlTLS(t, nil, step.line); !ok || !strings.HasSuffix(out, step.want) {
			t.Errorf("cleatctl %s: %q, want %q", step.line, out, step.want)
		}
	}
	for _, line := range []string{"history a", "undo a --yes --to 1m"} {
		if out, ok := etcd.ctlTLS(t, nil, line); ok || !strings.Contains(out, "the member does not support this request") {
			t.Errorf("cleatctl %s: %q", line, out)
		}
	}
}
