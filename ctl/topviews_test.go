// SPDX-License-Identifier: Apache-2.0

//go:build linux

package ctl

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/top"
)

// crowdedMember has more clients than a screen has lines.
type crowdedMember struct {
	admin.UnimplementedActivityServer
}

func (crowdedMember) Report(context.Context, *admin.ReportRequest) (*admin.ReportResponse, error) {
	m := &admin.MemberActivity{
		Time: timestamppb.Now(), Slow: []*admin.SlowRequest{{Call: "Defragment"}},
		Writes: []*admin.PrefixActivity{{Prefix: []byte("\x1b[2J/")}}, Reads: []*admin.PrefixActivity{{Prefix: []byte("popular/")}},
	}
	for i := range 500 {
		m.Clients = append(m.Clients, &admin.ClientActivity{Client: &admin.Requester{User: fmt.Sprint("user", i)}})
	}
	return &admin.ReportResponse{Members: []*admin.MemberActivity{m}}, nil
}

func TestTop_KeysSwitchTheView(t *testing.T) {
	b := &busyMember{}
	socket := b.serve(t, b, func(r grpc.ServiceRegistrar) { admin.RegisterActivityServer(r, crowdedMember{}) })
	terminal, program := pty(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	run := exec.CommandContext(t.Context(), self, "top", "--interval=1h", "--socket", socket)
	run.Env, run.Stdin, run.Stdout = append(os.Environ(), "CLEATCTL_TEST_MAIN=1"), program, program
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	screen := bufio.NewReader(terminal)
	press := func(key, end string) (seen string) {
		_, err := terminal.WriteString(key)
		for err == nil && !strings.HasSuffix(seen, end) {
			var piece string
			piece, err = screen.ReadString(end[len(end)-1])
			seen += piece
		}
		if err != nil {
			t.Fatalf("%v after %q", err, seen)
		}
		return seen
	}
	press("", "\x1b[?1049h")
	for _, step := range [][2]string{{"c", "user0"}, {"w", `"\x1b[2J/"`}, {"r", "popular/"}, {"s", "Defragment"}, {"m", "FSYNC99"}} {
		if frame := press(step[0], "\x1b[J"); !strings.Contains(frame, step[1]) || !strings.Contains(frame, "press q") {
			t.Errorf("%s shows %q, want %q and the keys", step[0], frame, step[1])
		}
	}
	press("q", "\x1b[?1049l")
	if err := run.Wait(); err != nil {
		t.Error(err)
	}
}

func TestActivity_ExplainsMisuseAndOlderMembers(t *testing.T) {
	old := new(fakeAdmin)
	socket := old.serve(t, old)
	const older = "older than cleatctl"
	for line, want := range map[string]string{
		"top --view clients": older, "locks": older, "watchers": older, "lease list --long": older,
		"top --view keys": "members, clients, writes", "locks a b": "at most one PREFIX", "watchers --limit 0": "between 1 and 10000",
	} {
		if code, _, stderr := cleatctl(t, append(strings.Fields(line), "--socket", socket)...); code == exitOK || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

func TestTop_ForgetsTheSampleOfAViewThatItLeaves(t *testing.T) {
	d := topDisplay{view: membersView, metrics: top.Sample{Outage: "old"}}
	for _, key := range []byte("mc") {
		d.switchView(key)
		if forgotten := reflect.ValueOf(d.metrics).IsZero(); forgotten != (key == 'c') {
			t.Errorf("after %c the sample is %+v", key, d.metrics)
		}
	}
}
