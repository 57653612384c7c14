// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testprocess"
)

var (
	// Cobra's help has a line for each command and for each flag.
	helpCommand = regexp.MustCompile(`(?m)^  ([a-z-]+) +\S`)
	helpFlag    = regexp.MustCompile(`(?m)^ +(?:-(\w), )?--([a-z-]+)(?: (\w+))?  `)
)

// peerHelp has the help texts that helpOfPeer has read.
var peerHelp = struct {
	sync.Mutex
	of map[string]map[string]string
}{of: map[string]map[string]string{}}

// helpOfPeer returns the help of every command that a program lists, by its words. Only
// the first call runs the program.
func helpOfPeer(t *testing.T, peer string) map[string]string {
	t.Helper()
	peerHelp.Lock()
	defer peerHelp.Unlock()
	if peerHelp.of[peer] == nil {
		all := map[string]string{}
		readHelp(t, peer, nil, all)
		peerHelp.of[peer] = all
	}
	return peerHelp.of[peer]
}

// readHelp adds the help of a command and its subcommands.
func readHelp(t *testing.T, peer string, path []string, all map[string]string) {
	t.Helper()
	help := mustRun(t, peer, append(slices.Clone(path), "--help")...)
	all[strings.Join(path, " ")] = help
	_, list, found := strings.Cut(help, "Available Commands:\n")
	if !found && len(path) == 0 {
		_, list, _ = strings.Cut(help, "ommands\n") // the top level has several groups
	}
	list, _, _ = strings.Cut(list, "Flags:\n")
	for _, line := range helpCommand.FindAllStringSubmatch(list, -1) {
		if line[1] != "help" {
			readHelp(t, peer, append(slices.Clone(path), line[1]), all)
		}
	}
}

// commandsOfPeer returns all commands of a program, with their subcommands.
func commandsOfPeer(t *testing.T, peer string) []string {
	t.Helper()
	return slices.Sorted(maps.Keys(helpOfPeer(t, peer)))[1:] // without the program itself
}

// cleatctl's help has every flag of etcdctl, with its short form, and with a value if
// etcdctl's has one.
func TestEtcdctl_SameFlags(t *testing.T) {
	t.Parallel()
	commands := commandsOfPeer(t, etcdctl)
	if len(commands) < 60 {
		t.Fatalf("found only %d commands: %q", len(commands), commands)
	}
	for _, command := range commands {
		if slices.ContainsFunc(commands, func(other string) bool { return strings.HasPrefix(other, command+" ") }) {
			continue // flags belong to the subcommands
		}
		ours := mustRun(t, cleatctl, append(strings.Fields(command), "--help")...)
		compareFlags(t, command, helpOfPeer(t, etcdctl)[command], ours)
	}
	compareFlags(t, "options", mustRun(t, etcdctl, "options"), mustRun(t, cleatctl, "options"))
}

func compareFlags(t *testing.T, command, theirs, ours string) {
	t.Helper()
	for _, flag := range helpFlag.FindAllStringSubmatch(theirs, -1) {
		short, name, kind := flag[1], flag[2], flag[3]
		pattern := `--` + name
		if kind != "" {
			pattern += ` [A-Z_:|a-z]+`
		}
		if short != "" {
			pattern += `.*-` + short + `\b`
		}
		if !regexp.MustCompile(pattern + `[\s,]`).MatchString(ours) {
			t.Errorf("%s has --%s (-%s, %s), cleatctl's help shows no %s:\n%s", command, name, short, kind, pattern, ours)
		}
	}
}

// cleatctl accepts the shortest abbreviation of a command that etcdctl accepts.
func TestEtcdctl_SameShortNames(t *testing.T) {
	t.Parallel()
	var names []string
	for _, command := range commandsOfPeer(t, etcdctl) {
		if !strings.Contains(command, " ") {
			names = append(names, command)
		}
	}
	names = append(names, "help")
	for _, name := range names {
		for n := 1; n < len(name); n++ {
			if name == "help" || slices.ContainsFunc(names, func(other string) bool { return other != name && strings.HasPrefix(other, name[:n]) }) {
				continue
			}
			if got := mustRun(t, cleatctl, name[:n], "--help"); !strings.Contains(got, "Usage:\n  cleatctl "+name+" ") {
				t.Errorf("cleatctl %s --help printed %s, want the help of %s", name[:n], got, name)
			}
			break
		}
	}
}

// docs/reference/etcdctl.md has a table row for every command of etcdctl and etcdutl.
func TestCommandTable_ListsEveryCommandAndFlag(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "etcdctl.md"))
	if err != nil {
		t.Fatal(err)
	}
	rows := map[string]string{}
	for line := range strings.Lines(string(raw)) {
		if cells := strings.Split(line, "|"); len(cells) > 3 {
			for name := range strings.SplitSeq(cells[1], ",") {
				rows[strings.Trim(strings.TrimSpace(name), "`")] = line
			}
		}
	}
	for _, peer := range []string{etcdctl, etcdutl} {
		for _, command := range commandsOfPeer(t, peer) {
			row, ok := rows[filepath.Base(peer)+" "+command]
			if !ok {
				t.Errorf("docs/reference/etcdctl.md has no row for %s %s", filepath.Base(peer), command)
				continue
			}
			help, _, _ := strings.Cut(helpOfPeer(t, peer)[command], "Global Flags:")
			for _, flag := range helpFlag.FindAllStringSubmatch(help, -1) {
				if flag[2] != "help" && !strings.Contains(row, "`--"+flag[2]+"`") {
					t.Errorf("docs/reference/etcdctl.md does not mention --%s of %s %s", flag[2], filepath.Base(peer), command)
				}
			}
		}
	}
	for _, peer := range [][]string{{etcdctl, "options"}, {etcdutl, "--help"}} {
		for _, flag := range helpFlag.FindAllStringSubmatch(mustRun(t, peer[0], peer[1]), -1) {
			if name := filepath.Base(peer[0]) + " --" + flag[2]; flag[2] != "help" && rows[name] == "" {
				t.Errorf("docs/reference/etcdctl.md has no row for %s", name)
			}
		}
	}
}

func TestCommandTable_ListsOnlyExistingCommands(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "etcdctl.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, found := range regexp.MustCompile("`cleatctl ([a-z -]+[a-z])`").FindAllStringSubmatch(string(raw), -1) {
		words := strings.Fields(found[1])
		words = slices.DeleteFunc(words, func(word string) bool { return strings.HasPrefix(word, "-") })
		out, err := exec.Command(program(t, cleatctl), append(words, "--help")...).Output()
		if err != nil || !strings.Contains(string(out), "Usage:\n  cleatctl "+strings.Join(words, " ")+" ") {
			t.Errorf("cleatctl has no command %s: %v %s", found[1], err, out)
		}
	}
}

// failingCommands are refused by the member or reach none. Scripts depend on their
// exit codes.
func failingCommands() []invocation {
	all := []invocation{
		{line: "get none"}, {line: "del none"}, {line: "lease timetolive 123"}, // these do not fail
		{line: "get a --rev=2"}, {line: "get a --rev=99"}, {line: "get '' --prefix --stream --rev=99"},
		{line: "get ''"}, {line: "del ''"}, {line: "put '' x"},
		{line: "put a b --lease=123"}, {line: "put none --ignore-value"}, {line: "put none x --ignore-lease"},
		{line: "compaction 3"}, {line: "compaction 99"}, {line: "compaction 99 --physical"},
		{line: "lease grant 99999999999"}, {line: "lease revoke 123"},
		{line: "endpoint hashkv --rev 99"},
		{line: "member add x --peer-urls=nonsense"}, {line: "member remove 123"}, {line: "member promote 123"},
		{line: "member update 123 --peer-urls=http://x:1"}, {line: "move-leader 123"},
		{line: "downgrade validate 3.7"}, {line: "downgrade enable 4.0"}, {line: "downgrade enable nonsense"}, {line: "downgrade cancel"}, // there is no downgrade to cancel
		{line: "lock a -- false"}, {line: "lock a -- /no/such/program"}, {line: "lock a -- true"},
		{line: "txn", stdin: "\nput a 1\nput a 2\n\n\n"}, {line: "txn", stdin: "\nput a 1 --lease=123\n\n\n"},
	}
	for _, line := range []string{"get a", "put a b", "del a", "endpoint status", "endpoint health", "endpoint hashkv", "member list", "compaction 4",
		"alarm list", "alarm disarm", "defrag", "downgrade cancel"} {
		all = append(all, invocation{line: line + " --endpoints=DEAD --command-timeout=500ms --dial-timeout=500ms"})
	}
	return all
}

// invalidCommands are refused by the clients themselves, by etcdctl with the exit
// codes 128, 4 and 1, by cleatctl with 2.
func invalidCommands() []invocation {
	var all []invocation
	for _, line := range []string{
		"get", "put", "put a", "del", "del a b c", "compaction", "compaction 1 2", "compaction x", "watch", "lease grant", "lease grant x",
		"lease revoke", "lease revoke zz", "lease timetolive", "lease timetolive zz", "lease keep-alive", "lease keep-alive zz",
		"member add", "member add x", "member remove", "member remove zz", "member update 123", "member update zz --peer-urls=http://x:1",
		"member promote", "member promote zz", "move-leader", "move-leader zz", "txn x", "nonsense", "--nonsense", "get a --nonsense",
		"get a -w nonsense", "get a --order=SIDEWAYS", "get a --sort-by=X", "get a --consistency=x", "get a --rev=zz", "watch a --rev=zz", "get a --command-timeout=zz",
		"alarm list x", "alarm disarm x", "downgrade validate", "downgrade enable", "downgrade enable 3.6 3.5", "lock", "lock a --ttl=zz", "elect", "elect a", "elect a b c", "elect a b -l",
		"make-mirror", "make-mirror a b", "make-mirror DEAD --prefix=a --dest-prefix=b --no-dest-prefix", "make-mirror DEAD --rev=zz", "check perf --load=huge", "check datascale --load=huge",
		"get a --prefix --from-key", "del a --prefix --from-key", "put a b --lease=zz", "put a b --ignore-value",
	} {
		all = append(all, invocation{line: line})
	}
	return append(all,
		invocation{line: "txn", stdin: "nonsense\n\n\n\n"}, invocation{line: "txn", stdin: "\nnonsense\n\n\n"},
		invocation{line: "txn", stdin: "ver(\"a\") ? \"1\"\n\n\n\n"}, invocation{line: "txn", stdin: "\nput a\n\n\n"})
}

// surplusArguments are ignored by etcdctl and refused by cleatctl.
func surplusArguments() []invocation {
	return []invocation{{line: "get a b c"}, {line: "put a b c"}, {line: "lease nonsense"}, {line: "endpoint nonsense"}, {line: "member list x"},
		{line: "options x"}, {line: "defrag x"}, {line: "alarm nonsense"}, {line: "check nonsense"}}
}

func TestEtcdctl_SameFailures(t *testing.T) {
	t.Parallel()
	first, second := startTwinEtcds(t)
	theirs := newCLI(t, etcdctl, first)
	ours := newCLI(t, cleatctl, second)
	for _, s := range []invocation{{line: "put a 1"}, {line: "put a 2"}, {line: "put a 3"}, {line: "compaction 3"}} {
		ours.run(t, s)
		theirs.run(t, s)
	}
	dead := testprocess.FreeAddress(t)
	compare := func(kind string, all []invocation, alike func(ours, theirs int) bool) {
		for _, s := range all {
			s.line = strings.ReplaceAll(s.line, "DEAD", dead)
			got, out := ours.exitCode(t, s)
			want, response := theirs.exitCode(t, s)
			if !alike(got, want) {
				t.Errorf("%s: %s\n%s\ncleatctl: exit code %d: %s\n etcdctl: exit code %d: %s", kind, s.line, s.stdin, got, out, want, response)
			}
		}
	}
	compare("failing command", failingCommands(), func(ours, theirs int) bool { return ours == theirs })
	compare("invalid command", invalidCommands(), func(ours, theirs int) bool { return ours == 2 && theirs != 0 })
	compare("surplus argument", surplusArguments(), func(ours, theirs int) bool { return ours == 2 && theirs == 0 })
	compare("stream ended by the member", []invocation{{line: "lease keep-alive --once 123"}, {line: "watch a --rev=2"}},
		func(ours, theirs int) bool { return ours == 1 && theirs > 1 })
}

// exitCode returns the exit code of a command and its stderr.
func (c *cli) exitCode(t *testing.T, each invocation) (code int, stderr string) {
	t.Helper()
	var args []string
	if !strings.Contains(each.line, "--endpoints") {
		args = append(args, "--endpoints="+c.endpoint)
	}
	for word := range strings.FieldsSeq(each.line) {
		args = append(args, strings.ReplaceAll(word, "''", ""))
	}
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	command := clientCommand(ctx, c.path, args...)
	command.Stdin = strings.NewReader(each.stdin)
	command.WaitDelay = time.Second
	var out bytes.Buffer
	command.Stderr = &out
	if err := command.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatalf("%s: %v", filepath.Base(c.path), err)
	}
	return command.ProcessState.ExitCode(), out.String()
}

// tryFlags reads a key with both clients. The value of each line says whether its
// flags work.
func tryFlags(t *testing.T, endpoint string, lines map[string]bool) {
	t.Helper()
	for line, works := range lines {
		for _, client := range []string{cleatctl, etcdctl} {
			limit := "--command-timeout=20s"
			if !works {
				limit = "--command-timeout=1s" // etcdctl waits that long before it fails
			}
			args := slices.Concat(strings.Fields(line), []string{"get", "k", "--print-value-only", "--dial-timeout=10s", limit})
			got := newCLI(t, client, endpoint).output(t, args...)
			if want := "value\n(0)"; (got == want) != works {
				t.Errorf("%s %s printed %q", filepath.Base(client), line, got)
			}
		}
	}
}

func TestEtcdctl_SameTLSFlags(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	newCLI(t, cleatctl, m.Endpoint()).output(t, "put", "k", "value")
	files := m.issue(t)
	ca, pair := files[0], strings.Join(files[1:], " ")
	tryFlags(t, "https://"+m.client, map[string]bool{
		ca + " " + pair:                      true,
		pair:                                 false, // the system does not trust the CA
		pair + " --insecure-skip-tls-verify": true,
		"--insecure-skip-tls-verify":         false, // the member still requires a client certificate
		ca + " " + pair + " --insecure-transport=false --insecure-discovery": true,
	})
	tryFlags(t, m.client, map[string]bool{
		ca + " " + pair: true,
		ca + " " + pair + " --insecure-transport":                       true,
		pair + " --insecure-transport=false --insecure-skip-tls-verify": true,
	})
}

// A JWT replaces user name and password.
func TestEtcdctl_SameJWTFlag(t *testing.T) {
	t.Parallel()
	public, private := jwtKeys(t)
	m := startCleatd(t, "--bcrypt-cost=4", "--auth-token=jwt,sign-method=EdDSA,pub-key="+public+",priv-key="+private)
	at := newCLI(t, cleatctl, m.Endpoint())
	for _, line := range []string{"put k value", "user add root:root", "user add alice:word", "role add all", "role grant-permission all readwrite k", "user grant-role alice all", "auth enable"} {
		at.output(t, strings.Fields(line)...)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{at.endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	response, err := client.Authenticate(t.Context(), "alice", "word")
	if err != nil {
		t.Fatal(err)
	}
	tryFlags(t, at.endpoint, map[string]bool{
		"--auth-jwt-token=" + response.Token:                     true,
		"--auth-jwt-token " + response.Token + " --user=no:word": true, // the token takes precedence
		"--user=no:word": false,
		"--auth-jwt-token=" + response.Token[:len(response.Token)-4] + "AAAA": false,
	})
}

func jwtKeys(t *testing.T) (public, private string) {
	t.Helper()
	one, other, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	write := func(name, kind string, der []byte, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	der, err := x509.MarshalPKIXPublicKey(one)
	public = write("public", "PUBLIC KEY", der, err)
	der, err = x509.MarshalPKCS8PrivateKey(other)
	return public, write("private", "PRIVATE KEY", der, err)
}
