// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/unraced"
)

// leaves returns the commands without subcommands, by their full names.
func leaves(commands []*cli.Command, words ...string) map[string]*cli.Command {
	found := map[string]*cli.Command{}
	for _, command := range commands {
		path := append(slices.Clip(words), command.Name)
		if len(command.Subcommands) == 0 {
			found[strings.Join(path, " ")] = command
		}
		maps.Copy(found, leaves(command.Subcommands, path...))
	}
	return found
}

func sorted(found map[string]*cli.Command) []string {
	var names []string
	for name := range found {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// typed is the meaning of a command line, whatever the order of its words.
type typed struct {
	command string
	flags   map[string]string
	args    []string
	rest    []string // after the separator
	split   bool
}

// Flags may stand anywhere and in each spelling: the command gets the same
// flags, and the same arguments in the same order.
func TestFlags_MeanTheSameInAnyOrder(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	app := App()
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 1))
		want := invent(random, app)
		line := spell(random, want)
		if got := run(t, line); got != describe(want) {
			t.Fatalf("seed %d: cleatctl %q\n got %s\nwant %s", seed, line, got, describe(want))
		}
	}
}

func invent(random *rand.Rand, app *cli.App) typed {
	all := leaves(app.Commands)
	names := sorted(all)
	want := typed{command: names[random.IntN(len(names))], flags: map[string]string{}}
	for _, flag := range append(slices.Clone(all[want.command].Flags), app.Flags...) {
		// Where PREFIX is an argument, the flag may become one. See conventions_test.go.
		mayMove := flag.Names()[0] == "prefix" && strings.Contains(all[want.command].ArgsUsage, "PREFIX")
		if random.IntN(3) == 0 && !mayMove {
			want.flags[flag.Names()[0]] = value(random, flag)
		}
	}
	for range random.IntN(4) {
		want.args = append(want.args, []string{"foo", "", "-", "get", "help", "prefix", "a=b"}[random.IntN(7)])
	}
	want.split = random.IntN(2) == 0
	if want.split {
		for range random.IntN(4) {
			want.rest = append(want.rest, []string{"-1", "--prefix", "--", "-w", "plain", "--nonsense=1"}[random.IntN(6)])
		}
	}
	return want
}

func value(random *rand.Rand, flag cli.Flag) string {
	switch flag.(type) {
	case *cli.BoolFlag:
		return fmt.Sprint(random.IntN(3) > 0)
	case *cli.UintFlag:
		return fmt.Sprint(random.IntN(100))
	case *cli.Int64Flag, *cli.IntFlag, *cmdline.SecondsFlag:
		return fmt.Sprint(random.IntN(100) - 50)
	case interface {
		Get(*cli.Context) time.Duration
	}:
		return fmt.Sprintf("%ds", random.IntN(60))
	}
	return []string{"x", "-y", "--prefix", "a=b", "get"}[random.IntN(5)]
}

// spell writes the command and the arguments in their order, and the flags
// anywhere between them.
func spell(random *rand.Rand, want typed) []string {
	chunks := [][]string{}
	for _, word := range append(strings.Fields(want.command), want.args...) {
		chunks = append(chunks, []string{word})
	}
	for name, value := range want.flags {
		at := random.IntN(len(chunks) + 1)
		chunks = slices.Insert(chunks, at, spellFlag(random, name, value))
	}
	line := slices.Concat(chunks...)
	if want.split {
		line = append(append(line, cmdline.Separator), want.rest...)
	}
	return line
}

func spellFlag(random *rand.Rand, name, value string) []string {
	short := map[string]string{"write-out": "-w", "interactive": "-i", "listen": "-l", "discovery-srv": "-d"}[name]
	spellings := [][]string{{"--" + name + "=" + value}}
	switch isSwitch := value == "true" || value == "false"; {
	case value == "true":
		spellings = append(spellings, []string{"--" + name})
		if short != "" {
			spellings = append(spellings, []string{short})
		}
	case name == "prefix": // only --prefix=VALUE works before make-mirror and check
	case !isSwitch:
		spellings = append(spellings, []string{"--" + name, value})
		if short != "" {
			spellings = append(spellings, []string{short, value}, []string{short + "=" + value}, []string{short + value})
		}
	}
	return spellings[random.IntN(len(spellings))]
}

// run parses the line with the real commands, whose actions only record what
// they got.
func run(t *testing.T, line []string) string {
	t.Helper()
	app := newApp(nil, io.Discard, io.Discard)
	var got string
	for name, leaf := range leaves(app.Commands) {
		leaf.Action = func(c *cli.Context) error {
			seen := typed{command: name, flags: map[string]string{}, args: c.Args().Slice()}
			for _, flag := range append(slices.Clone(leaf.Flags), app.Flags...) {
				if name := flag.Names()[0]; c.IsSet(name) {
					seen.flags[name] = shown(c, name)
				}
			}
			got = describe(seen)
			return nil
		}
	}
	arranged, err := cmdline.Reorder(app, append([]string{"cleatctl"}, line...))
	if err != nil {
		t.Fatalf("cleatctl %q: %v", line, err)
	}
	if err := app.Run(arranged); err != nil {
		t.Fatalf("cleatctl %q, arranged as %q: %v", line, arranged, err)
	}
	return got
}

func shown(c *cli.Context, name string) string {
	if list := c.StringSlice(name); list != nil {
		return strings.Join(list, " ")
	}
	return fmt.Sprint(c.Value(name))
}

func describe(s typed) string {
	args := s.args
	if s.split && (s.command == "watch" || s.command == "exec" || s.command == "maintain") {
		args = append(slices.Clip(args), cmdline.Separator)
	}
	return fmt.Sprintf("%s %v %q", s.command, s.flags, append(slices.Clip(args), s.rest...))
}

func FuzzReorder(f *testing.F) {
	f.Add("get\x00foo\x00--prefix\x00-wjson")
	f.Add("--\x00get\x00-")
	f.Add("-w\x00=\x00-=")
	f.Fuzz(func(t *testing.T, joined string) {
		app := newApp(nil, io.Discard, io.Discard)
		once, err := cmdline.Reorder(app, append([]string{"cleatctl"}, strings.Split(joined, "\x00")...))
		if err != nil || slices.Contains(once, "watch") || slices.Contains(once, "exec") || slices.Contains(once, "maintain") {
			return // watch keeps its separator as an argument
		}
		twice, err := cmdline.Reorder(app, once)
		if err != nil || !slices.Equal(once, twice) {
			t.Fatalf("%q arranged again is %q, %v", once, twice, err)
		}
	})
}

// Values are recognized before the command is known, so a flag must take a
// value in all commands or in none.
func TestFlags_TakeAValueInAllCommandsOrNone(t *testing.T) {
	app := newApp(nil, io.Discard, io.Discard)
	kinds := map[string]string{}
	check := func(where string, flags []cli.Flag) {
		for _, flag := range flags {
			for _, name := range flag.Names() {
				if name == "prefix" && hasValue(flag) {
					continue // covered by the next test
				}
				if !hasValue(flag) && (where == "ls" && name == "l" || where == "grep" && name == "i") {
					continue // see TestFlags_LettersOfUnixToolsLeaveOthersAlone
				}
				kind := fmt.Sprintf("%s %v", flag.Names()[0], hasValue(flag))
				if name == "at" || name == "yes" { // they are also aliases
					kind = fmt.Sprintf("%s %v", name, hasValue(flag))
				}
				if before, ok := kinds[name]; ok && before != kind {
					t.Errorf("--%s of %s is %s, elsewhere %s", name, where, kind, before)
				}
				kinds[name] = kind
			}
		}
	}
	check("cleatctl", append(app.Flags, cli.HelpFlag, cli.VersionFlag))
	for name, leaf := range leaves(app.Commands) {
		check(name, leaf.Flags)
	}
}

func TestFlags_PrefixTakesAValueAfterSomeCommands(t *testing.T) {
	for line, want := range map[string]string{
		"get --prefix a":                      `get map[prefix:true] ["a"]`,
		"--prefix get a":                      `get map[prefix:true] ["a"]`,
		"make-mirror --prefix a d":            `make-mirror map[prefix:a] ["d"]`,
		"make-mirror d --prefix=a":            `make-mirror map[prefix:a] ["d"]`,
		"--prefix=a make-mirror d":            `make-mirror map[prefix:a] ["d"]`,
		"check --prefix a perf":               `check perf map[prefix:a] []`,
		"check perf --prefix get":             `check perf map[prefix:get] []`,
		"check datascale --prefix a -- b":     `check datascale map[prefix:a] ["b"]`,
		"role grant-p a read --prefix k":      `role grant-permission map[prefix:true] ["a" "read" "k"]`,
		"get make-mirror --prefix check -w x": `get map[prefix:true write-out:x] ["make-mirror" "check"]`,
	} {
		if got := run(t, strings.Fields(line)); got != want {
			t.Errorf("cleatctl %s\n got %s\nwant %s", line, got, want)
		}
	}
}

func TestFlags_LettersOfUnixToolsLeaveOthersAlone(t *testing.T) {
	for line, want := range map[string]string{
		"ls -l a": "long:true", "elect -l a": "listen:true", "-l elect a": "listen:true",
		"grep -i a": "ignore-case:true", "watch -i": "interactive:true", "-i watch": "interactive:true", "-i txn": "interactive:true",
	} {
		if got := run(t, strings.Fields(line)); !strings.Contains(got, want) {
			t.Errorf("cleatctl %s: got %s, want %s", line, got, want)
		}
	}
}

func TestFlags_VersionDoesNotReplaceACommand(t *testing.T) {
	for line, want := range map[string]int{"grep -v a": cmdline.ExitUsage, "apply a -v": cmdline.ExitUsage, "put -v -- k v": cmdline.ExitUsage, "-v": cmdline.ExitOK, "version -v": cmdline.ExitOK, "get --version": cmdline.ExitOK} {
		if got := Main(strings.Fields("cleatctl "+line), nil, io.Discard, io.Discard); got != want {
			t.Errorf("cleatctl %s: exit code %d, want %d", line, got, want)
		}
	}
}

// etcdctl accepts unique prefixes of its commands. cleatctl's other commands
// must not make them ambiguous.
func TestCommandNames_CanBeShortened(t *testing.T) {
	for line, want := range map[string]string{
		"compact 5": "compaction", "mem li": "member list", "t": "txn", "r l": "role list", "le g 5": "lease grant",
		"endp --cluster st": "endpoint status", "g me": "get", "ali": "", "d": "", "e": "", "c": "", "tok l": "token list",
	} {
		app := newApp(nil, io.Discard, io.Discard)
		var got string
		for name, leaf := range leaves(app.Commands) {
			leaf.Action = func(*cli.Context) error { got = name; return nil }
		}
		arranged, err := cmdline.Reorder(app, append([]string{"cleatctl"}, strings.Split(line, " ")...))
		if err != nil {
			t.Fatalf("cleatctl %s: %v", line, err)
		}
		if err := app.Run(arranged); got != want || (err == nil) != (want != "") {
			t.Errorf("cleatctl %s is %q, not %q: %v", line, got, want, err)
		}
	}
}

func TestFlags_TypographicDashIsAnArgumentBehindTheSeparator(t *testing.T) {
	for _, line := range []string{"put a — x", "put a —alice", "put a -- —prefix"} {
		if _, err := cmdline.Reorder(newApp(nil, io.Discard, io.Discard), strings.Fields("cleatctl "+line)); err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// The lines are valid and end at the missing socket.
func TestEnumeratedValues_InAnyCase(t *testing.T) {
	for _, line := range []string{
		"get a -w JSON", "get a --json -w Json", "get a --consistency S", "get a --order descend", "put a b --lease 0x1F", "lease timetolive 1f\r",
		"cert list --profile Client", "cert revoke a --reason keyCompromise", "cert revoke a --reason Key-Compromise", "audit --act Issue",
	} {
		args := append(strings.Split(line, " "), "--socket", filepath.Join(t.TempDir(), "none"))
		if code, _, stderr := ctltest.Run(t, args...); code != cmdline.ExitFailed || !strings.Contains(stderr, "does not exist") {
			t.Errorf("%q: exit code %d, stderr %q", line, code, stderr)
		}
	}
}

func TestUsageErrors_ExitWithCode2(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{"nosuch", `unknown command "nosuch"`},
		{"lease nosuch", `unknown command "nosuch"`},
		{"get", "get needs KEY"},
		{"get a b c", "get needs KEY"},
		{"get a --nope", "unknown flag --nope"},
		{"-l ls a b", `unexpected argument "b"`},
		{"grep -l x", `"grep" has no flag -l:`},
		{"get a --physical", `"get" has no flag --physical:`},
		{"get a -x", "unknown flag -x"},
		{"del a —prefix", `"—prefix" begins with a dash of a word processor: use --prefix`},
		{"del a –-prefix=true", "use --prefix"},
		{"get a –w json", "use --write-out"},
		{"get a --rev", "flag --rev needs a value"},
		{"get a --rev x", `--rev "x" is not a whole number`},
		{"get a --command-timeout x", `--command-timeout "x" is not a duration such as 90s, 1h30m or 90d`},
		{"get a --limit 99999999999999999999", "--limit 99999999999999999999 is out of range: use a whole number"},
		{"get a --prefix=maybe", `--prefix "maybe" is not true or false`},
		{"get a --prefix --from-key", "cannot be combined"},
		{"get a b --prefix", "KEY without RANGE_END"},
		{"get a --keys-only --count-only", "cannot be combined"},
		{"get a --count-only", "--count-only needs -w fields"},
		{"get a --print-value-only -w json", "--print-value-only needs -w simple"},
		{"get a --order up", `invalid --order "up"`},
		{"get a --sort-by size", `invalid --sort-by "size"`},
		{"get a --consistency x", `invalid --consistency "x"`},
		{"get a --min-mod-rev 5 --max-mod-rev 4", "--min-mod-rev 5 is above --max-mod-rev 4"},
		{"get a -w yaml", "get does not support -w yaml"},
		{"get a -w table", "get does not support -w table"},
		{"put", "put needs KEY and VALUE"},
		{"put a", "put needs KEY and VALUE"}, // stdin is empty
		{"put a b c", "put needs KEY and VALUE"},
		{"put a b --ignore-value", "takes KEY without VALUE"},
		{"put a b --lease zz", `invalid lease ID "zz"`},
		{"del", "del needs KEY"},
		{"txn x", "txn takes no argument"},
		{"watch", "watch needs KEY"},
		{"watch --", "watch needs a COMMAND"},
		{"watch a b c", "watch needs KEY"},
		{"watch a b --prefix", "KEY without RANGE_END"},
		{"lease grant", "lease grant needs TTL"},
		{"lease grant x", "lease grant needs TTL"},
		{"lease revoke", "lease revoke needs one lease ID"},
		{"lease keep-alive xyz", `invalid lease ID "xyz"`},
		{"compaction", "compaction needs a REVISION"},
		{"endpoint health -w protobuf", "endpoint health does not support -w protobuf"},
		{"cert issue", "cert issue needs NAME"},
		{"cert issue ../a", "cert issue needs NAME"},
		{"cert issue a --out “b”", "write b"},
		{"cert issue a --ttl=-1s", "invalid --ttl -1s"},
		{"cert issue a --endpoints h:1", "only works through the Unix socket"},
		{"status x", "status takes no argument"},
		{"completion ksh", "completion needs a shell"},
		{"get a --socket /x --endpoints h:1", "--socket and --endpoints cannot be combined"},
		{"get a --endpoints=,", "--endpoints is empty"},
		{"get a --endpoints h:1 --cert c", "--cert needs --key"},
		{"get a --endpoints h:1 --key k", "--key needs --cert"},
		{"get a --cacert c", "--cacert needs --endpoints"},
		{"auth enable x", "auth enable takes no argument"}, {"auth status -w fields", "auth status does not support -w fields"},
		{"user add", "user add needs NAME"}, {"user add x", "needs a terminal"}, {"user add :x", "NAME before the colon"}, {"user add x:", "is a variable empty"}, {"user add x --new-user-password=", "--new-user-password is empty"},
		{"snapshot restore x --data-dir=", "--data-dir is empty"}, {"snapshot restore x --cluster-key=", "--cluster-key is empty"}, {"snapshot restore x --data-dir=“y”", "write y"}, {"user passwd x", "needs a terminal"},
		{"user add x --interactive=false", "user add: no password on standard input"}, {"user passwd x --interactive=false", "user passwd: no password on standard input"},
		{"user get", "user get needs NAME"}, {"user list -w fields", "does not support -w fields"}, {"user grant-role a", "user grant-role needs USER and ROLE"},
		{"role add", "role add needs NAME"}, {"role list x", "takes no argument"}, {"role grant-permission a read", "needs ROLE"},
		{"role grant-permission a see k", `invalid permission "see"`}, {"role grant-permission a read k z --prefix", "KEY without RANGE_END"},
		{"role grant-permission a read k z y", "needs ROLE"}, {"role revoke-permission a", "needs ROLE"}, {"role revoke-permission a k --prefix --from-key", "cannot be combined"},
		{"get a --password p", "--password needs --user"},
		{"alarm list x", "alarm list takes no argument"}, {"alarm disarm -w table", "alarm disarm does not support -w table"},
		{"defrag x", "defrag takes no argument"}, {"downgrade validate", "needs VERSION"}, {"downgrade enable 3.6 3.5", "needs VERSION"},
		{"downgrade cancel 3.6", "takes no argument"}, {"downgrade cancel -w fields", "does not support -w fields"},
		{"lock", "lock needs NAME"}, {"lock a --ttl 0", "--ttl is at least 1 second, not 0"}, {"lock a -w table", "does not support -w table"},
		{"elect", "elect needs NAME"}, {"elect a", "needs a PROPOSAL"}, {"elect a b -l", "takes no PROPOSAL"}, {"elect a b c", "elect needs NAME"},
		{"make-mirror", "needs DESTINATION"}, {"make-mirror h:1 --dest-prefix a --no-dest-prefix", "cannot be combined"},
		{"make-mirror h:1 --max-txn-ops 0", "invalid --max-txn-ops 0"}, {"make-mirror h:1 --rev=-1", "invalid --rev -1"}, {"--prefix make-mirror h:1", "--prefix needs a value"},
		{"make-mirror h:1 --dest-key k", "must be used together"}, {"make-mirror h:1 --dest-password p", "--dest-password needs --dest-user"},
		{"make-mirror h:1 --dest-user u", "--dest-user u needs --dest-password"},
		{"snapshot restore f --wal-dir w", "the log is always in the data directory"}, {"snapshot restore f --initial-cluster a=https://a:1,b=https://b:1", "starts with one member"},
		{"check perf --load huge", `not "huge"`}, {"check perf x", "takes no argument"}, {"check perf --duration 1ms", "at least 1s"},
		{"check datascale --load huge", `not "huge"`}, {"options x", "takes no argument"},
		{"get a --socket /x -d example.com", "cannot be combined"},
	} {
		t.Run(c.line, func(t *testing.T) {
			var stdout, stderr bytes.Buffer
			code := Main(append([]string{"cleatctl"}, strings.Fields(c.line)...), strings.NewReader(""), &stdout, &stderr)
			if code != cmdline.ExitUsage || stdout.Len() > 0 || !strings.Contains(stderr.String(), c.want) || !strings.HasPrefix(stderr.String(), "cleatctl: ") {
				t.Fatalf("exit code %d, stdout %q, stderr %q; want 2, none, and %q", code, &stdout, &stderr, c.want)
			}
		})
	}
}

func TestFlags_VersionDoesNotPassForASuccess(t *testing.T) {
	for _, line := range []string{"endpoint health -v", "defrag -v", "auth enable -v", "txn -v", "get k --version 3"} {
		if got := Main(strings.Fields("cleatctl "+line), nil, io.Discard, io.Discard); got != cmdline.ExitUsage {
			t.Errorf("cleatctl %s: exit code %d, want %d", line, got, cmdline.ExitUsage)
		}
	}
}
