// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// cli is cleatctl or etcdctl with the server that it uses.
type cli struct {
	path, endpoint string
	lease          string // the last one that it has granted
}

func newCLI(t testing.TB, name, endpoint string) *cli {
	t.Helper()
	return &cli{path: program(t, name), endpoint: endpoint}
}

// invocation is a command line that runs with both clients.
type invocation struct {
	line     string // split at spaces; $LEASE is the client's lease, '' an empty word
	stdin    string
	readOnly bool
}

// On two copies of one etcd, which have the same IDs, revisions and terms, cleatctl
// prints the same as etcdctl.
func TestEtcdctl_SameOutput(t *testing.T) {
	t.Parallel()
	first, second := startTwinEtcds(t)
	theirs := newCLI(t, etcdctl, first)
	ours := newCLI(t, cleatctl, second)
	for _, s := range outputInvocations(outputForms) {
		got, want := ours.run(t, s), theirs.run(t, s)
		if got != want {
			t.Errorf("%s\n%s\ncleatctl: %q\n etcdctl: %q", s.line, s.stdin, got, want)
		}
		if want == "" && !strings.HasPrefix(s.line, "get none") {
			t.Errorf("%s: etcdctl printed nothing to compare", s.line)
		}
	}
}

// The size and the raft index differ even between copies, so both clients ask one
// server.
func TestEtcdctl_SameOutputOfEndpoint(t *testing.T) {
	t.Parallel()
	endpoint := startEtcd(t)
	for _, s := range endpointCommands() {
		got := newCLI(t, cleatctl, endpoint).run(t, s)
		want := newCLI(t, etcdctl, endpoint).run(t, s)
		if got != want || want == "" {
			t.Errorf("%s\ncleatctl:\n%s\netcdctl:\n%s", s.line, got, want)
		}
	}
}

// Both clients read the same from cleatd. TestEtcdctl_SameOutput compares the forms, so
// that three are enough here without -all-forms. The test leaves out --cluster, with which
// etcdctl connects to the advertised addresses, for which it has no certificate here.
func TestEtcdctl_ReadsTheSameFromCleatd(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	theirs := newCLI(t, etcdctl, m.Endpoint())
	ours := newCLI(t, cleatctl, m.Endpoint())
	forms := []string{"", " -w fields", " -w json"}
	if *allForms {
		forms = outputForms
	}
	for _, s := range append(endpointCommands(), outputInvocations(forms)...) {
		if strings.Contains(s.line, "--cluster") {
			continue
		}
		want := theirs.run(t, s)
		ours.lease = theirs.lease
		if !s.readOnly {
			continue
		}
		if got := ours.run(t, s); got != want {
			t.Errorf("%s\ncleatctl: %q\n etcdctl: %q", s.line, got, want)
		}
	}
}

// startTwinEtcds starts two etcds on copies of one data directory, so that their IDs,
// revisions and terms are the same.
func startTwinEtcds(t *testing.T) (first, second string) {
	t.Helper()
	origin, peer, closed := t.TempDir(), "http://"+testprocess.FreeAddress(t), "http://"+testprocess.ClosedAddress(t)
	start := func(dir string) (address string, process *testprocess.Process) {
		return startEtcdIn(t, dir, "--advertise-client-urls="+closed, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer, "--bcrypt-cost=4")
	}
	_, process := start(origin)
	process.Stop()
	var addresses []string
	for range 2 {
		dir := filepath.Join(t.TempDir(), "copy")
		if err := os.CopyFS(dir, os.DirFS(origin)); err != nil {
			t.Fatal(err)
		}
		address, _ := start(dir)
		addresses = append(addresses, address)
	}
	return addresses[0], addresses[1]
}

// outputForms are all combinations of flags that change how keys are printed.
var outputForms = []string{"", " -w simple", " -w fields", " -w json", " -w protobuf", " --hex", " -w fields --hex", " -w json --hex"}

// outputInvocations runs every command in each form, and those that have no form once.
func outputInvocations(forms []string) []invocation {
	var all []invocation
	for i, form := range forms {
		all = append(all, writeCommands(form, i)...)
		for _, line := range readCommands() {
			all = append(all, invocation{line: line + form, readOnly: true})
		}
		all = append(all, leaseCommands(form)...)
	}
	return append(all,
		invocation{line: "get a --prefix --count-only -w fields", readOnly: true},
		invocation{line: "get a --prefix --print-value-only", readOnly: true},
		invocation{line: "get a --prefix --print-value-only --hex", readOnly: true},
		invocation{line: "lease keep-alive 123", readOnly: true},
		invocation{line: "compaction 9"}, invocation{line: "compaction 12 --physical"})
}

// writeCommands change keys. The number n makes the keys of each output format
// different.
func writeCommands(form string, n int) []invocation {
	return []invocation{
		{line: fmt.Sprintf("put a%d <one>&\x7f%s", n, form)},
		{line: fmt.Sprintf("put a%d two --prev-kv%s", n, form)},
		{line: fmt.Sprintf("put a%d --ignore-value --prev-kv%s", n, form)},
		{line: fmt.Sprintf("put b%d%s", n, form), stdin: "from\nstdin \x00\xff"},
		{line: fmt.Sprintf("put --prev-kv%s -- b%d -dash", form, n)},
		{line: "del none" + form},
		{line: fmt.Sprintf("put c%d x%s", n, form)},
		{line: fmt.Sprintf("put d%d x%s", n, form)},
		{line: "del c d --range --prev-kv" + form},
		{line: "del d --prefix --prev-kv" + form},
		{line: "txn" + form, stdin: fmt.Sprintf("mod(\"a%d\") > \"0\"\nvalue(\"a%d\") = \"two\"\n\nput u%d \"a value\" --prev-kv\nget a --prefix --limit=2\ndel t0 --prev-kv\n\nput never x\n\n", n, n, n)},
		{line: "txn" + form, stdin: fmt.Sprintf("ver(\"a%d\") = \"77\"\ncreate(\"none\") != \"0\"\n\nput never x\n\nget a%d\ndel none\nput 't u' 'v \"w\"'\n\n", n, n)},
		{line: "txn -i" + form, stdin: "\nget a0\n\n\n"},
	}
}

func readCommands() []string {
	return []string{
		"get a0", "get none", "get a --prefix", "get '' --prefix", "get '' --from-key --limit=2", "get a0 a2", "get --limit 1 a --prefix",
		"get a --from-key --order=DESCEND", "get a --prefix --sort-by=MODIFY --order=descend", "get a --prefix --sort-by create",
		"get a --prefix --sort-by=VALUE --order=ASCEND", "get a --prefix --sort-by=VERSION", "get a --prefix --keys-only", "get a0 --rev=3",
		"get a0 --consistency=s", "get '' --prefix --stream", "get '' --prefix --min-mod-rev=4 --max-mod-rev=9",
		"get '' --prefix --min-create-rev=2 --max-create-rev=4",
	}
}

func leaseCommands(form string) []invocation {
	return []invocation{
		{line: "lease grant 1000" + form},
		{line: "lease grant 1000"},
		{line: "put leased x --lease=$LEASE" + form},
		{line: "put leased y --ignore-lease --prev-kv"},
		{line: "get leased --hex", readOnly: true},
		{line: "lease timetolive $LEASE" + form, readOnly: true},
		{line: "lease timetolive $LEASE --keys" + form, readOnly: true},
		{line: "lease timetolive 123" + form, readOnly: true},
		{line: "lease keep-alive --once $LEASE" + form, readOnly: true},
		{line: "lease revoke $LEASE" + strings.ReplaceAll(form, " -w protobuf", "")}, // etcdctl does not support this format here
	}
}

func endpointCommands() []invocation {
	var all []invocation
	for _, form := range []string{"", " -w fields", " -w json", " -w table", " -w fields --hex"} {
		for _, line := range []string{"endpoint health", "endpoint status", "endpoint hashkv", "endpoint hashkv --rev 1", "endpoint --cluster health", "endpoint status --cluster"} {
			all = append(all, invocation{line: line + form, readOnly: true})
		}
	}
	return append(all, invocation{line: "lease list", readOnly: true}, invocation{line: "lease list -w json", readOnly: true}, invocation{line: "lease list -w fields", readOnly: true})
}

// run returns a command's output without endpoints, lease IDs and durations.
func (c *cli) run(t *testing.T, each invocation) string {
	t.Helper()
	args := []string{"--endpoints=" + c.endpoint}
	for word := range strings.FieldsSeq(each.line) {
		args = append(args, strings.ReplaceAll(strings.ReplaceAll(word, "''", ""), "$LEASE", c.lease))
	}
	command := clientCommand(t.Context(), c.path, args...)
	command.Stdin = strings.NewReader(each.stdin)
	var stderr bytes.Buffer
	command.Stderr = &stderr
	out, err := command.Output()
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	if err != nil {
		t.Errorf("%s %s: %v: %s", filepath.Base(c.path), each.line, err, &stderr)
	}
	if found := grantedLease.FindSubmatch(out); found != nil {
		c.lease = string(found[1])
	}
	return c.mask(string(out))
}

var (
	grantedLease  = regexp.MustCompile(`^lease ([0-9a-f]{16}) granted`)
	leaseField    = regexp.MustCompile(`"(ID|id|lease|Lease|PrevLease)"( ?: ?)(\d{15,}|[0-9a-f]{16})\b`)
	idField       = regexp.MustCompile(`"(ID|id)"( ?: ?)\w+`)
	ttlField      = regexp.MustCompile(`(remaining\(|"TTL" : |"ttl":)\d+`)
	durationField = regexp.MustCompile(`(took = |\]\. took |"Took" : |"took":"|│ +true │ +)[\d.]+[mµn]?s`)
	tableLines    = regexp.MustCompile(`(─+| +)`)
)

func (c *cli) mask(text string) string {
	text = strings.ReplaceAll(text, c.endpoint, "HERE")
	if c.lease != "" {
		text = strings.ReplaceAll(text, c.lease, "LEASE")
	}
	text = leaseField.ReplaceAllString(text, `"$1"${2}LEASE`)
	text = idField.ReplaceAllString(text, `"$1"${2}LEASE`)
	text = ttlField.ReplaceAllString(text, "${1}TTL")
	if durationField.MatchString(text) {
		// The width of a table depends on the duration.
		text = tableLines.ReplaceAllStringFunc(durationField.ReplaceAllString(text, "${1}TOOK"), func(run string) string { return string([]rune(run)[:1]) })
	}
	return text
}

// process is a client that runs until it is stopped.
type process struct {
	*testprocess.Process
	args           []string
	stdout, stderr *testprocess.Output
}

// start starts a command in the background.
func (c *cli) start(t *testing.T, args ...string) *process {
	t.Helper()
	command := exec.Command(c.path, append([]string{"--endpoints=" + c.endpoint}, args...)...)
	p := &process{args: command.Args, stdout: new(testprocess.Output), stderr: new(testprocess.Output)}
	command.Stdout, command.Stderr = p.stdout, p.stderr
	p.Process = testprocess.Start(t, command)
	return p
}

// awaitOutput waits until stdout matches a pattern.
func (p *process) awaitOutput(t *testing.T, pattern string) {
	t.Helper()
	testprocess.Eventually(t, fmt.Sprint(p.args), func() error {
		if !regexp.MustCompile(pattern).MatchString(p.stdout.String()) {
			return fmt.Errorf("stdout is %q, stderr %q, want %s", p.stdout, p.stderr, pattern)
		}
		return nil
	})
}

// startBoth starts cleatd and etcd, and returns cleatctl and etcdctl for each.
func startBoth(t *testing.T) map[string][2]*cli {
	t.Helper()
	all := map[string][2]*cli{}
	for name, endpoint := range map[string]string{"cleatd": startCleatd(t).Endpoint(), "etcd": startEtcd(t)} {
		all[name] = [2]*cli{newCLI(t, cleatctl, endpoint), newCLI(t, etcdctl, endpoint)}
	}
	return all
}

func cleatctlAtCleatd(t *testing.T) *cli {
	t.Helper()
	return newCLI(t, cleatctl, startCleatd(t).Endpoint())
}

// lockKeys matches keys, revisions and IDs of locks and elections.
var lockKeys = regexp.MustCompile(`\b(name/)[0-9a-f]+|(_REV=|Revision" : |_revision":|"revision":|"Lease" : |"lease":|"key":")[^,}\n]+`)

// output returns the stdout of a command, followed by its exit code in parentheses.
func (c *cli) output(t *testing.T, args ...string) string {
	t.Helper()
	out, err := clientCommand(t.Context(), c.path, append([]string{"--endpoints=" + c.endpoint}, args...)...).Output()
	var ended *exec.ExitError
	if err != nil && !errors.As(err, &ended) {
		t.Fatal(err)
	}
	code := 0
	if ended != nil {
		code = ended.ExitCode()
	}
	return lockKeys.ReplaceAllString(string(out), "${1}${2}X") + fmt.Sprintf("(%d)", code)
}
