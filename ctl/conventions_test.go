// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// These are the conventions of CONTRIBUTING.md that need no member. test/session has the others.
func TestConventions_HoldForAllCommands(t *testing.T) {
	for name, command := range leaves(App().Commands) {
		t.Run(name, func(t *testing.T) {
			c := conventionCheck{t, strings.Fields(name), command}
			c.prefix()
			c.moment()
			c.consent()
			c.member()
			c.suggestions()
		})
	}
}

type conventionCheck struct {
	*testing.T
	words   []string
	command *cli.Command
}

func (c conventionCheck) flag(name string) cli.Flag {
	for _, f := range c.command.Flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

// meaning returns what the command's action gets.
func (c conventionCheck) meaning(line ...string) string {
	return run(c.T, slices.Concat(c.words, line))
}

func (c conventionCheck) prefix() {
	usage := strings.Fields(strings.NewReplacer("[", "", "]", "", "FILE | ", "").Replace(c.command.ArgsUsage))
	flag := c.flag("prefix")
	position := slices.Index(usage, "PREFIX")
	if flag == nil && position < 0 {
		return
	}
	if flag != nil && !hasValue(flag) {
		position = slices.Index(usage, "KEY")
	}
	before := usage[:max(position, 0)]
	want := c.meaning(slices.Concat(before, []string{"--prefix", "/app/"})...)
	if !strings.Contains(want, "/app/") {
		c.Errorf("--prefix /app/ means %s", want)
	}
	spellings := [][]string{slices.Concat(before, []string{"--prefix=/app/"}), slices.Concat([]string{"--prefix=/app/"}, before)}
	if position >= 0 {
		spellings = append(spellings, slices.Concat(before, []string{"/app/", "--prefix"}))
	}
	for _, line := range spellings {
		if got := c.meaning(line...); got != want {
			c.Errorf("%q means %s, want %s", line, got, want)
		}
	}
}

// moment requires --at of each command that takes a revision or a time, unless that only begins a range.
func (c conventionCheck) moment() {
	revisionBeginsRange := slices.Contains([]string{"watch", "make-mirror"}, c.command.Name)
	takesRevision := c.flag("rev") != nil && !revisionBeginsRange || strings.Contains(c.command.ArgsUsage, "REVISION")
	takesTime := slices.ContainsFunc(c.command.Flags, func(f cli.Flag) bool {
		return f.Names()[0] != "since" && strings.Contains(f.(cli.DocGenerationFlag).GetUsage(), "`TIME")
	})
	if (takesRevision || takesTime) && !strings.Contains(c.meaning("--at", "14:00"), "14:00") {
		c.Error("--at is dropped")
	}
}

var asks = regexp.MustCompile(`(?i)\bnot ask\b|without asking`)

func (c conventionCheck) consent() {
	for _, f := range c.command.Flags {
		name := f.Names()[0]
		consents := name == "discard" || asks.MatchString(f.(cli.DocGenerationFlag).GetUsage())
		if consents && c.meaning("--yes") != c.meaning("--"+name) {
			c.Errorf("--yes is not --%s", name)
		}
		if name == "discard" && !strings.Contains(f.(cli.DocGenerationFlag).GetUsage(), "--yes") {
			c.Error("the help does not say that --yes discards")
		}
	}
}

type oneMember struct{ pb.UnimplementedClusterServer }

func (oneMember) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{Members: []*pb.Member{{ID: 1, Name: "one"}}}, nil
}

type leader struct {
	pb.UnimplementedMaintenanceServer
}

func (leader) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: &pb.ResponseHeader{MemberId: 1}, Leader: 1}, nil
}

// member checks that the command looks for a name in the list of members.
func (c conventionCheck) member() {
	line := slices.Clone(c.words)
	otherID := slices.Contains([]string{"lease", "token"}, c.words[0])
	switch {
	case c.flag("member") != nil:
		line = append(line, "--member", "two")
	case strings.HasSuffix(c.command.ArgsUsage, "ID") && !otherID:
		line = append(line, "two")
	default:
		return
	}
	if c.flag("peer-urls") != nil {
		line = append(line, "--peer-urls=https://two:2380")
	}
	socket := ctltest.Serve(c.T, &ctltest.Admin{}, func(r grpc.ServiceRegistrar) {
		pb.RegisterClusterServer(r, oneMember{})
		pb.RegisterMaintenanceServer(r, leader{})
	})
	c.refuses(`no member has the name or ID "two": use 1 (one)`, append(line, "--socket", socket)...)
}

func (c conventionCheck) suggestions() {
	last := len(c.words) - 1
	mistyped := append(slices.Clone(c.words[:last]), c.words[last]+"q")
	c.refuses("cleatctl "+strings.Join(c.words, " "), mistyped...)
	for _, f := range c.command.Flags {
		name := f.Names()[0]
		c.refuses("did you mean --"+name, append(slices.Clone(c.words), "--"+name+"q")...)
	}
}

func (c conventionCheck) refuses(want string, line ...string) {
	c.Helper()
	if code, _, stderr := ctltest.Run(c.T, line...); code != cmdline.ExitUsage || !strings.Contains(stderr, want) {
		c.Errorf("%q: exit code %d, %q, want %q", line, code, stderr, want)
	}
}

func TestPrefix_KeepsItsOtherMeanings(t *testing.T) {
	for line, want := range map[string]string{
		"del a --prefix=false":              `del map[prefix:false] ["a"]`,
		"del --prefix=0 a":                  `del map[prefix:false] ["a"]`,
		"del --prefix=true":                 `del map[prefix:true] []`,
		"get --prefix=-a":                   `get map[prefix:true] ["-a"]`,
		"watch --prefix=a -- echo b":        `watch map[prefix:true] ["a" "--" "echo" "b"]`,
		"grep --prefix /app/ x":             `grep map[] ["x" "/app/"]`,
		"grep --prefix=/app/ -- -x":         `grep map[] ["-x" "/app/"]`,
		"grep x /app/ --prefix -i":          `grep map[ignore-case:true] ["x" "/app/"]`,
		"--prefix ls /app/":                 `ls map[] ["/app/"]`,
		"diff /app/ --prefix --at 5":        `diff map[at:5 prefix:/app/] []`,
		"diff app.yaml --prefix /app/":      `diff map[prefix:/app/] ["app.yaml"]`,
		"apply app.yaml --prefix --strange": `apply map[prefix:--strange] ["app.yaml"]`,
	} {
		if got := run(t, strings.Fields(line)); got != want {
			t.Errorf("cleatctl %s\n got %s\nwant %s", line, got, want)
		}
	}
}

func TestPrefix_DoubtfulLineIsRefused(t *testing.T) {
	for _, line := range []string{
		"del --prefix=", "del --prefix=\r", "del --prefix=yes", "del a --prefix=flase", "del --prefix=a -- b",
		"del --prefix=a --prefix=b", "del --prefix=a --prefix=false", "del --prefix=false --prefix=a", "del --prefix=a --from-key",
		"undo --prefix= --to 1 --yes", "role grant-permission r read --prefix=", "apply app.yaml --prefix",
		"ls --prefix", "ls a --prefix b", "ls --prefix a --prefix b", "grep /app/ --prefix", "grep --prefix /app/",
		"compaction 5 --at 5", "compaction --at=", "endpoint hashkv --at 5 --rev 5", "undo a --at 1 --to 2",
	} {
		code, _, stderr := ctltest.Run(t, append([]string{"--socket=/nonexistent"}, strings.Split(line, " ")...)...)
		if code != cmdline.ExitUsage {
			t.Errorf("%q: exit code %d, %s", line, code, stderr)
		}
	}
}

func TestSuggestions(t *testing.T) {
	for line, want := range map[string]string{
		"gte a --prefix":   "did you mean cleatctl get? ",
		"statsu --help":    "did you mean cleatctl status? ",
		"member rm a":      "did you mean cleatctl member remove? ",
		"restore":          "did you mean cleatctl snapshot restore? ",
		"ex":               "did you mean cleatctl export or cleatctl exec? ",
		"revoke":           "did you mean cleatctl lease revoke",
		"token rm a":       "did you mean cleatctl token revoke? ",
		"ls --prefix":      "flag --prefix needs a value\n",
		"undo a --at blah": "invalid --at",
		"recover --yes":    "has no flag --yes",
		"frobnicate":       `"frobnicate": see cleatctl --help`,
		"get a --endpont":  "did you mean --endpoints? ",
		"undo a --dry":     "did you mean --dry-run? ",
		"get a --keys":     `has no flag --keys: did you mean --key or --keys-only? `,
		"put a -4":         "unknown flag -4: see --help; put --",
	} {
		if code, _, stderr := ctltest.Run(t, strings.Fields(line)...); code != cmdline.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q, want %q", line, code, stderr, want)
		}
	}
}
