// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func (m member) putTree(t testing.TB) {
	t.Helper()
	for _, line := range []string{"put /app/db/host old", "put /app/db/host DB1", "put /app/port 80", "put /gone/k v", "del /gone/k", "put /other/\x1b db\xff"} {
		m.must(t, line)
	}
}

// wantOutputs compares the output of commands, with one space between words.
func wantOutputs(t *testing.T, run func(testing.TB, string) string, outputs map[string]string) {
	t.Helper()
	for line, want := range outputs {
		if got := strings.Join(strings.Fields(run(t, line)), " "); got != want {
			t.Errorf("cleatctl %s\ngot  %s\nwant %s", line, got, want)
		}
	}
}

func TestBrowse_AtAFollower(t *testing.T) {
	t.Parallel()
	one := startCleatd(t, joinable...)
	two, m := startJoined(t, one, "--name=two"), startJoined(t, one, "--name=three")
	one.putTree(t)
	wantOutputs(t, m.must, map[string]string{
		"ls":                      "/",
		"ls /":                    "/app/ /other/",
		"ls / --limit 1":          "/app/",
		"ls -l /app/":             "- - - /app/db/ 2 4 - /app/port",
		"ls -w json":              `{"key":"Lw==","folder":true,"size":0}`,
		"du --limit 3":            "KEYS LIVE HISTORY NAME 3 37 B 30 B / 2 26 B 15 B /app/ 0 0 B 15 B /gone/ 3 37 B 30 B (total)",
		"du --depth 0 -w json":    `{"revision":7,"total":{"folder":true,"keys":3,"live_bytes":37,"history_bytes":30},"entries":[],"omitted":0}`,
		"grep db":                 `/app/db/host "/other/\x1b": "db\xff"`,
		"grep --keys db":          "/app/db/host",
		"grep -i --values db /ap": "/app/db/host: DB1",
		"grep 80 -w json":         `{"key":"L2FwcC9wb3J0","excerpt":"ODA="}`,
	})
	if out, err := m.Command(t, "grep", "old").CombinedOutput(); err != nil || string(out) != "cleatctl: no key matches\n" {
		t.Errorf("without a match: %q, %v", out, err)
	}
	for line, want := range map[string]string{
		"grep (": "RE2", "grep (abc){1000}": "maximum is 2000", "grep": "needs PATTERN",
		"ls a b": "unexpected argument", "ls --limit 0": "positive", "du --depth 65": "0 to 64", "du --limit 10001": "maximum of 10000",
	} {
		if _, stderr, ok := m.ctl(t, line); ok || !strings.Contains(stderr, want) {
			t.Errorf("cleatctl %s: %q", line, stderr)
		}
	}
	one.Stop()
	two.Stop()
	testprocess.Eventually(t, "the quorum is lost", func() error {
		if out, _, ok := m.ctl(t, "ls / --command-timeout 1s"); ok {
			return fmt.Errorf("it lists %q", out)
		}
		return nil
	})
	for _, line := range []string{"ls /app/", "export /app/"} {
		if out := m.must(t, line+" --consistency s"); !strings.Contains(out, "port") {
			t.Errorf("cleatctl %s without a quorum: %q", line, out)
		}
	}
}

func TestBrowse_ShowsOnlyReadableKeysThroughAnAgent(t *testing.T) {
	t.Parallel()
	log := filepath.Join(t.TempDir(), "access.log")
	m, agent := startAgent(t, "--access-log="+log, "--access-log-rules=reads:/other/")
	m.putTree(t)
	for _, line := range []string{
		"role add app", "role grant-permission app read /app/port", "role grant-permission app read /other/missing",
		"user add --no-password alice", "user grant-role alice app", "user add --no-password root", "user grant-role root root", "auth enable",
	} {
		m.must(t, line)
	}
	wantOutputs(t, agent.must, map[string]string{
		"ls /": "/app/", "ls /app/": "/app/port", "grep .": "/app/port: 80",
		"du / --depth 1": "KEYS LIVE HISTORY NAME 1 11 B 0 B /app/ 1 11 B 0 B (total)",
	})
	for _, line := range []string{"ls /app/db/", "du --depth 1 /gone/", "grep . /missing/"} {
		if _, stderr, ok := agent.ctl(t, line); ok || !strings.Contains(stderr, "permission denied") {
			t.Errorf("cleatctl %s: %q", line, stderr)
		}
	}
	testprocess.Eventually(t, "the access log has the search", func() error {
		if text, err := os.ReadFile(log); !strings.Contains(string(text), `"Search"`) {
			return fmt.Errorf("%s, %v", text, err)
		}
		return nil
	})
}

func TestBrowse_DefaultDepthShowsWhatFillsTheStore(t *testing.T) {
	t.Parallel()
	for name, line := range map[string]string{
		"beside kube-apiserver's compaction key": "put compact_rev_key 5",
		"with only history left":                 "del /registry/ --prefix",
	} {
		m := startCleatd(t)
		m.must(t, "put /registry/events/a "+strings.Repeat("x", 10_000))
		m.must(t, "put /registry/pods/a "+strings.Repeat("x", 5000))
		m.must(t, line)
		if out := m.must(t, "du"); !strings.Contains(out, "/registry/events/") || strings.Contains(out, "/registry/events/a") {
			t.Errorf("%s:\n%s", name, out)
		}
	}
}

// BenchmarkBrowse uses a million keys with values of 100 bytes, in 100 folders.
func BenchmarkBrowse(b *testing.B) {
	m := startCleatd(b)
	client, err := newClient(b, []string{"--endpoints=unix://" + m.Socket()})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	ops := make([]clientv3.Op, 125)
	for i := range 1_000_000 {
		ops[i%len(ops)] = clientv3.OpPut(fmt.Sprintf("/%02d/%04d", i/10_000, i%10_000), fmt.Sprintf("%0100d", i))
		if (i+1)%len(ops) == 0 {
			mustDo(b, client, ops...)
		}
	}
	b.Run("rpc/list", func(b *testing.B) {
		for b.Loop() {
			stream, err := admin.NewBrowseClient(client.ActiveConnection()).List(b.Context(), &admin.ListRequest{Prefix: []byte("/")})
			for err == nil {
				_, err = stream.Recv()
			}
			if !errors.Is(err, io.EOF) {
				b.Fatal(err)
			}
		}
	})
	b.Run("rpc/range", func(b *testing.B) {
		for b.Loop() {
			if _, err := client.Get(b.Context(), "/00/00", clientv3.WithPrefix(), clientv3.WithKeysOnly()); err != nil {
				b.Fatal(err)
			}
		}
	})
	const du, grep = "du / --depth 2", "grep [89]{6} /"
	for _, c := range [][2]string{{"ls", "ls /"}, {"get", "get /00/00 --prefix --keys-only"}, {"du", du}, {"grep-literal", "grep 999999 /"}, {"grep", grep}} {
		b.Run("command/"+c[0], func(b *testing.B) {
			for b.Loop() {
				m.must(b, c[1])
			}
		})
	}
	for _, c := range [][2]string{{"alone", ""}, {"beside-du", du}, {"beside-grep", grep}} {
		b.Run("put/"+c[0], func(b *testing.B) { m.measurePutsBeside(b, client, c[1]) })
	}
}

// measurePutsBeside reports the p99 of puts while a command, if any, runs repeatedly.
func (m member) measurePutsBeside(b *testing.B, client *clientv3.Client, line string) {
	ctx, cancel := context.WithCancel(b.Context())
	path, done := program(b, cleatctl), make(chan struct{})
	defer func() { cancel(); <-done }()
	go func() {
		defer close(done)
		for line != "" && ctx.Err() == nil {
			if err := exec.CommandContext(ctx, path, append(strings.Fields(line), "--socket", m.Socket())...).Run(); err != nil && ctx.Err() == nil {
				b.Error(err)
				return
			}
		}
	}()
	var took []time.Duration
	for b.Loop() {
		start := time.Now()
		if _, err := client.Put(ctx, "put", "value"); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(start))
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "p99-µs")
}
