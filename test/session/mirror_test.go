// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// mirrorTarget is a server that receives a copy. Each client copies to a target of
// its own.
type mirrorTarget struct {
	name      string
	flags     []string // of make-mirror, with the address
	readFlags []string // of etcdctl, to read the copy
}

// contents returns the keys and values with their versions.
func (d mirrorTarget) contents(t *testing.T) string {
	t.Helper()
	out := mustRun(t, etcdctl, append(d.readFlags, "get", "", "--prefix", "-w", "fields")...)
	var text []string
	for line := range strings.Lines(out) {
		for _, part := range []string{`"Key"`, `"Value"`, `"Version"`} {
			if strings.HasPrefix(line, part) {
				text = append(text, strings.TrimSpace(line))
			}
		}
	}
	return strings.Join(text, "\n")
}

func mirrorToCleatd(t *testing.T) mirrorTarget {
	m := startCleatd(t)
	files := m.issue(t)
	flags := []string{"make-mirror", "https://" + m.client}
	for _, file := range files {
		flags = append(flags, "--dest-"+strings.TrimPrefix(file, "--"))
	}
	return mirrorTarget{"cleatd over mutual TLS", append(flags, "--dest-insecure-transport=false"), []string{"--endpoints=unix://" + m.Socket()}}
}

func mirrorToEtcd(t *testing.T, what string, flags ...string) mirrorTarget {
	p := etcdStore(t, filepath.Join(t.TempDir(), "etcd"))
	return mirrorTarget{what, append([]string{"make-mirror", strings.TrimPrefix(p.flags[0], "--endpoints=")}, flags...), p.flags}
}

func mirrorToEtcdWithAuth(t *testing.T, flags ...string) mirrorTarget {
	const slowLogin = "--dial-timeout=30s" // on a busy machine
	d := mirrorToEtcd(t, "etcd with authentication", append(flags, slowLogin)...)
	for _, line := range []string{"user add root:word", "role add root", "user grant-role root root", "auth enable"} {
		mustRun(t, etcdctl, append(d.readFlags, strings.Fields(line)...)...)
	}
	d.readFlags = append(d.readFlags, "--user=root:word", slowLogin)
	return d
}

// cleatctl copies the same keys and changes as etcdctl.
func TestMakeMirror_CopiesWhatEtcdctlCopies(t *testing.T) {
	t.Parallel()
	source := cleatStore(t)
	for i := range 30 {
		source.ctl("put", fmt.Sprintf("a/%02d", i), "before")
	}
	source.ctl("put", "other", "a/ is not at its beginning: a/")
	kinds := []func() mirrorTarget{
		func() mirrorTarget { return mirrorToCleatd(t) },
		func() mirrorTarget {
			return mirrorToEtcd(t, "below another prefix", "--prefix=a/", "--dest-prefix=b/a/")
		},
		func() mirrorTarget { return mirrorToEtcd(t, "from a revision", "--rev=20") },
		func() mirrorTarget {
			return mirrorToEtcdWithAuth(t, "--prefix=a/", "--no-dest-prefix", "--max-txn-ops=2", "--dest-user=root", "--dest-password=word")
		},
	}
	var pairs [][2]mirrorTarget
	for _, kind := range kinds {
		pairs = append(pairs, [2]mirrorTarget{kind(), kind()})
	}
	for _, pair := range pairs {
		for i, client := range []string{cleatctl, etcdctl} {
			_ = newCLI(t, client, strings.TrimPrefix(source.flags[0], "--endpoints=")).start(t, pair[i].flags...)
		}
	}
	// Once the last key is copied, everything that follows is copied as a change.
	for _, pair := range pairs {
		for _, each := range pair {
			testprocess.Eventually(t, each.name, func() error {
				if got := each.contents(t); !strings.Contains(got, `29"`) {
					return fmt.Errorf("the copy has %s", got)
				}
				return nil
			})
		}
	}
	source.ctl("put", "a/01", "after")
	source.ctl("del", "a/02")
	source.txn("\nput a/03 x\nput a/04 y\nput a/05 z\ndel a/06\nput outside x\n\n\n")
	source.ctl("del", "a/1", "--prefix")
	source.ctl("put", "a/end", "end")
	for _, pair := range pairs {
		for _, each := range pair {
			testprocess.Eventually(t, each.name, func() error {
				if got := each.contents(t); !strings.Contains(got, `end"`) {
					return fmt.Errorf("the copy has %s", got)
				}
				return nil
			})
		}
		if got, want := pair[0].contents(t), pair[1].contents(t); got != want {
			t.Errorf("%s\ncopy of cleatctl\n%s\ncopy of etcdctl\n%s", pair[0].name, got, want)
		}
	}
}

// The keys exceed what one read of the source may take, one value exceeds the client's
// default limit, and one revision exceeds the destination's.
func TestMakeMirror_CopiesLargeValuesAndRevisions(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t, "--memory-bytes=134217728", "--max-request-bytes=8388608"), startCleatd(t, "--max-request-bytes=3145728")
	source := faultyClient(t, nil, first.Endpoint())
	put := func(key string, bytes int) clientv3.Op { return clientv3.OpPut(key, strings.Repeat("v", bytes)) }
	for i := range 40 {
		mustDo(t, source, put(fmt.Sprint("a", i), 1<<20))
	}
	mustDo(t, source, put("b", 5<<19))
	mirror := testprocess.Start(t, first.Command(t, "make-mirror", second.Endpoint()))
	await := func(key string) {
		testprocess.Eventually(t, key+" is copied", func() error {
			if second.must(t, "get --keys-only "+key) == "" {
				return fmt.Errorf("make-mirror printed %q", mirror)
			}
			return nil
		})
	}
	await("b")
	mustDo(t, source, put("c", 7<<18), put("d", 7<<18))
	await("d")
	if keys := strings.Fields(second.must(t, "get --keys-only --from-key a")); len(keys) != 43 {
		t.Errorf("the copy has %q", keys)
	}
}

func TestMakeMirror_CopiesARevisionThatChangesAKeyTwice(t *testing.T) {
	t.Parallel()
	address, _ := startEtcdIn(t, t.TempDir())
	source, second := faultyClient(t, nil, address), startCleatd(t)
	nested := func(op clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, []clientv3.Op{op}, nil) }
	mustDo(t, source, clientv3.OpPut("k", "old"))
	mustDo(t, source, nested(clientv3.OpPut("k", "new")), nested(clientv3.OpDelete("k")), clientv3.OpPut("other", "v"))
	mirror := testprocess.Start(t, exec.Command(program(t, cleatctl), "--endpoints="+address, "make-mirror", "--rev=2", second.Endpoint()))
	testprocess.Eventually(t, "both revisions are copied", func() error {
		if got := second.must(t, "get --from-key a"); got != "other\nv\n" {
			return fmt.Errorf("the copy has %q, and make-mirror printed %q", got, mirror)
		}
		return nil
	})
	if got := second.must(t, "get k --rev=2"); got != "k\nold\n" {
		t.Errorf("the first revision has %q", got)
	}
}

func (s store) txn(text string) {
	s.t.Helper()
	command := exec.Command(program(s.t, etcdctl), append(s.flags, "txn")...)
	command.Stdin = strings.NewReader(text)
	if out, err := command.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
}

// With --rev, cleatctl still replaces the prefix, which etcdctl does not. After a
// failure it prints the revision to continue from.
func TestMakeMirror_PrintsWhereToContinue(t *testing.T) {
	t.Parallel()
	source, d := cleatStore(t), mirrorToEtcd(t, "", "--prefix=a/", "--rev=2")
	source.ctl("put", "a/1", "x")
	h := newCLI(t, cleatctl, strings.TrimPrefix(source.flags[0], "--endpoints=")).start(t, d.flags...)
	testprocess.Eventually(t, "the first change is copied", func() error {
		if got := d.contents(t); !strings.Contains(got, `"a/1"`) {
			return fmt.Errorf("the copy has %s", got)
		}
		return nil
	})
	mustRun(t, etcdctl, append(d.readFlags, "user", "add", "root:word")...)
	mustRun(t, etcdctl, append(d.readFlags, "auth", "enable")...) // from now on the copy is refused
	source.ctl("put", "a/2", "x")
	if code := h.Wait(); code != 1 || !strings.Contains(h.stderr.String(), "continue with --rev 3") {
		t.Errorf("exit code %d: %s", code, h.stderr)
	}
	source.ctl("compaction", "3")
	past := newCLI(t, cleatctl, strings.TrimPrefix(source.flags[0], "--endpoints=")).start(t, d.flags...)
	if code := past.Wait(); code != 1 || !strings.Contains(past.stderr.String(), "has been compacted") {
		t.Errorf("from a compacted revision: exit code %d: %s", code, past.stderr)
	}
}
