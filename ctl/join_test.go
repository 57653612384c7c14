// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

func TestJoin_RequestsAndWaits(t *testing.T) {
	g := &fakeJoinAdmin{}
	socket := g.serve(t, g)
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(" cleat1.x.y\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line []string
		want *admin.JoinRequest
		said string
	}{
		{[]string{"--token", "cleat1.x.y", "10.0.0.1"}, &admin.JoinRequest{Address: "10.0.0.1:2380"}, "it becomes a voter once it has caught up"},
		{[]string{"--token-file", file, "[fd00::1]:77", "--advertise=fd00::2"}, &admin.JoinRequest{Address: "[fd00::1]:77", Advertise: "fd00::2"}, "it becomes a voter once it has caught up"},
		{[]string{"--token-file", file, "fd00::1", "--advertise=[fd00::2]"}, &admin.JoinRequest{Address: "[fd00::1]:2380", Advertise: "fd00::2"}, "it becomes a voter once it has caught up"},
		{[]string{"--token=cleat1.x.y", "https://one:1", "--advertise", "two", "--discard"}, &admin.JoinRequest{Address: "one:1", Advertise: "two", Discard: true}, "it stays a learner"},
	} {
		g.looks = 3
		code, stdout, stderr := cleatctl(t, append([]string{"join", "--socket", socket}, c.line...)...)
		end := "It has caught up and is a voter\n"
		if c.want.Discard {
			end = "It has caught up and is a learner\n"
		}
		if want := "Member a2 joined cluster c1; " + c.said + "\n" + end; code != exitOK || stdout != want {
			t.Errorf("%q: exit code %d, %q, %q", c.line, code, stdout, stderr)
		}
		if c.want.Token = "cleat1.x.y"; !proto.Equal(g.joined, c.want) {
			t.Errorf("%q: asked for %v, want %v", c.line, g.joined, c.want)
		}
	}
	if _, stdout, _ := cleatctl(t, "join", "--token", "t", "h", "-w", "json", "--socket", socket); stdout != `{"caughtUp":true,"clusterId":"193","memberId":"162"}`+"\n" {
		t.Errorf("JSON: %s", stdout)
	}
	g.looks = 1 << 30
	if code, stdout, stderr := cleatctl(t, "join", "--token", "t", "h", "--no-wait", "--socket", socket); code != exitOK || strings.Count(stdout, "\n") != 1 {
		t.Errorf("without waiting: exit code %d, %q, %q", code, stdout, stderr)
	}
	code, stdout, stderr := cleatctl(t, "join", "--token", "t", "h", "--command-timeout=200ms", "--json", "--socket", socket)
	if code != exitFailed || stdout != `{"caughtUp":false,"clusterId":"193","memberId":"162"}`+"\n" || !strings.Contains(stderr, "has joined, but has not caught up in time (") {
		t.Errorf("with a short timeout: exit code %d, %q, %q", code, stdout, stderr)
	}
}

// The texts are those of package pki's sentinel errors, which arrive as text.
func TestJoin_ErrorsSayWhatToDo(t *testing.T) {
	g := &fakeJoinAdmin{}
	socket := g.serve(t, g)
	for _, c := range []struct {
		code codes.Code
		text string
		want string
	}{
		{codes.InvalidArgument, pki.ErrTokenFormat.Error(), "run the whole command"},
		{codes.FailedPrecondition, pki.ErrTokenDigest.Error(), "check HOST in the command"},
		{codes.NotFound, pki.ErrTokenUnknown.Error(), "cleatctl invite on a member"},
		{codes.PermissionDenied, pki.ErrTokenExpired.Error(), "cleatctl invite on a member"},
		{codes.PermissionDenied, pki.ErrTokenUsed.Error(), "--uses N"},
		{codes.PermissionDenied, pki.ErrTokenRevoked.Error(), "cleatctl invite on a member"},
		{codes.FailedPrecondition, pki.ErrClock.Error(), "correct this machine's clock"},
		{codes.Unavailable, "reach h:2380: connection refused; is cleatd there?", "cleatctl: join the cluster at h:2380: reach h:2380: connection refused; is cleatd there?\n"},
		{codes.DeadlineExceeded, "x", "it is safe to run the same command again"},
		{codes.Unimplemented, "x", "older version"},
		{codes.FailedPrecondition, "the name one is taken: give this machine another", "cleatctl: join the cluster at h:2380: the name one is taken: give this machine another\n"},
	} {
		g.fail, g.joins = status.Error(c.code, c.text), 0
		code, stdout, stderr := cleatctl(t, "join", "--token", "t", "h", "--socket", socket)
		if code != exitFailed || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, c.want) || strings.Contains(stderr, "pki:") {
			t.Errorf("%s: exit code %d, %q, want %q", c.text, code, stderr, c.want)
		}
		if g.joins != 1 {
			t.Errorf("%s: asked %d times", c.text, g.joins)
		}
	}
}

func TestMemberAddress_WithoutWhatCopyingAdds(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.1": "10.0.0.1:2380", "“10.0.0.1:7”": "10.0.0.1:7", " db1\r": "db1:2380", "https://db1:7/": "db1:7", "fd00::1\u200b": "[fd00::1]:2380",
	} {
		if got, err := memberAddress(text, peerPort); err != nil || got != want {
			t.Errorf("%q: %s, %v, want %s", text, got, err, want)
		}
	}
}

func TestJoinPosition_AdvancesWithEntriesAndCheckpoints(t *testing.T) {
	var p joinPosition
	for i, step := range []struct {
		raft *admin.Raft
		want bool
	}{
		{&admin.Raft{}, false},
		{&admin.Raft{CheckpointBytes: 20}, true},
		{&admin.Raft{CheckpointBytes: 10}, false}, // it began again
		{&admin.Raft{Applied: 5, Commit: 9}, true},
		{&admin.Raft{Applied: 10, Commit: 10}, false},
	} {
		if got := p.advance(&admin.StatusResponse{Raft: step.raft}); got != step.want {
			t.Errorf("status %d: %t, want %t", i, got, step.want)
		}
	}
}
