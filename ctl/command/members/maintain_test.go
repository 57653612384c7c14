// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// turnServer is a member that gives the turn after its obstacles.
type turnServer struct {
	admin.UnimplementedMaintenanceServer

	mu        sync.Mutex
	obstacles []string     // guarded by mu, like all fields; of the next calls of CheckTurn
	take      func() error // runs in TakeTurn
	taken     uint64
	intended  []int64 // of each request; every check responds with 3
	report    *admin.FinishCommandRequest
}

func (s *turnServer) CheckTurn(_ context.Context, r *admin.CheckTurnRequest) (*admin.CheckTurnResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.intended = append(s.intended, r.IntendedVoters)
	if len(s.obstacles) == 0 {
		return &admin.CheckTurnResponse{LockFile: "lock", IntendedVoters: 3}, nil
	}
	obstacle := s.obstacles[0]
	s.obstacles = s.obstacles[1:]
	return &admin.CheckTurnResponse{Obstacle: obstacle, IntendedVoters: 3}, nil
}

func (s *turnServer) TakeTurn(_ context.Context, r *admin.TakeTurnRequest) (_ *admin.TakeTurnResponse, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.taken, s.intended = r.Id, append(s.intended, r.IntendedVoters)
	if s.take != nil {
		err = s.take()
	}
	return new(admin.TakeTurnResponse), err
}

func (s *turnServer) FinishCommand(_ context.Context, r *admin.FinishCommandRequest) (*admin.FinishCommandResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.report = r
	return new(admin.FinishCommandResponse), nil
}

func (s *turnServer) open(t *testing.T) (socket string) {
	socket = ctltest.Serve(t, &ctltest.Admin{Reports: threeMembers()}, func(r grpc.ServiceRegistrar) {
		admin.RegisterMaintenanceServer(r, s)
	})
	if err := os.WriteFile(filepath.Join(filepath.Dir(socket), "lock"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return socket
}

func (s *turnServer) wantReport(t *testing.T, failed, shuttingDown bool) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.report; r.GetId() == 0 || r.Id != s.taken || r.Failed != failed || r.ShuttingDown != shuttingDown {
		t.Errorf("the report is %v, after the request %d", r, s.taken)
	}
}

// fakeSystemd makes busctl and systemctl, the only programs in PATH, print these responses.
func fakeSystemd(t *testing.T, preparing, state string) {
	dir := t.TempDir()
	for name, response := range map[string]string{"busctl": preparing, "systemctl": state} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\necho "+response+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
}

func TestMaintain_ReportsTheOutcomeOfItsCommand(t *testing.T) {
	for name, c := range map[string]struct {
		script, preparing, state string
		code                     int
		shuttingDown             bool
	}{
		"a success":                      {"exit 0", "b false", "running", 0, false},
		"a failure":                      {"exit 7", "b false", "degraded", 7, false},
		"a failure without logind":       {"exit 7", "", "offline", 7, false},
		"Ctrl-C":                         {"kill -INT $PPID $$", "b false", "running", 255, false},
		"a failure during a shutdown":    {"exit 1", "", "stopping", 1, true},
		"a shutdown that logind delays":  {"exit 0", "b true", "running", 0, true},
		"systemd does not respond":       {"exit 1", "", "", 1, true},
		"the command gets SIGTERM":       {"kill $$", "b false", "running", 255, true},
		"cleatctl passes its SIGTERM on": {"trap 'exit 3' TERM; kill $PPID; while :; do :; done", "b false", "running", 3, true},
	} {
		t.Run(name, func(t *testing.T) {
			fakeSystemd(t, c.preparing, c.state)
			s := new(turnServer)
			code, _, stderr := ctltest.Run(t, "maintain", "--socket", s.open(t), "--", "/bin/sh", "-c", c.script)
			if code != c.code {
				t.Errorf("exit code %d: %s", code, stderr)
			}
			s.wantReport(t, c.code != 0, c.shuttingDown)
		})
	}
}

func TestMaintain_SaysEachObstacleOnce(t *testing.T) {
	fakeSystemd(t, "b false", "running")
	s := &turnServer{obstacles: []string{"two has the turn", "two has the turn"}}
	code, stdout, stderr := ctltest.Run(t, "maintain", "--socket", s.open(t), "--", "/bin/sh", "-c", "echo ran")
	const want = "cleatctl: waiting: two has the turn\ncleatctl: this member has the turn\ncleatctl: the turn has ended\n"
	if code != 0 || stdout != "ran\n" || stderr != want {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
}

func TestMaintain_RemembersHowManyVotersTheClusterHad(t *testing.T) {
	fakeSystemd(t, "b false", "running")
	s := &turnServer{obstacles: []string{"three does not respond"}}
	code, _, stderr := ctltest.Run(t, "maintain", "--socket", s.open(t), "--", "/bin/sh", "-c", ":")
	if code != 0 || !slices.Equal(s.intended, []int64{0, 3, 3}) {
		t.Errorf("exit code %d, %q; the requests had %v", code, stderr, s.intended)
	}
}

func TestMaintain_WaitsOnAMachineThatJoinsByItself(t *testing.T) {
	socket := (&ctltest.Admin{Reports: &admin.StatusResponse{Waiting: new(admin.Notice), JoinsByItself: true}}).Open(t)
	code, stdout, stderr := ctltest.Run(t, "maintain", "--socket", socket, "--command-timeout=2s", "--", "/bin/sh", "-c", "echo ran")
	if code != 1 || stdout != "" || !strings.Contains(stderr, "may become a member") {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
}

func TestMaintain_GivesUpAfterTheCommandTimeout(t *testing.T) {
	s := &turnServer{obstacles: strings.Split(strings.Repeat("two has the turn,", 100), ",")}
	code, stdout, stderr := ctltest.Run(t, "maintain", "--socket", s.open(t), "--command-timeout=200ms", "--", "/bin/sh", "-c", "echo ran")
	if code != 1 || stdout != "" || !strings.Contains(stderr, "the command has not run") {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
}

func TestMaintain_GivesBackATurnThatItMayHave(t *testing.T) {
	fakeSystemd(t, "b false", "running")
	s := &turnServer{take: func() error { return status.Error(codes.Internal, "the response is lost") }}
	code, stdout, stderr := ctltest.Run(t, "maintain", "--socket", s.open(t), "--", "/bin/sh", "-c", "echo ran")
	if code != 1 || stdout != "" {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
	s.wantReport(t, true, false)
}

func TestMaintain_RunsWithoutATurnOnlyWithoutAMember(t *testing.T) {
	for reason, c := range map[string]struct {
		status *admin.StatusResponse
		stdout string
	}{
		"is an agent": {&admin.StatusResponse{ClusterId: 1, Agent: new(admin.Agent)}, "ran\n"},
		"no cluster":  {new(admin.StatusResponse), "ran\n"},
		"too old":     {threeMembers(), ""},
	} {
		socket := (&ctltest.Admin{Reports: c.status}).Open(t)
		code, stdout, stderr := ctltest.Run(t, "maintain", "--socket", socket, "--", "/bin/sh", "-c", "echo ran")
		if stdout != c.stdout || (code == 0) != (stdout != "") || !strings.Contains(stderr, reason) {
			t.Errorf("%s: exit code %d, %q, %q", reason, code, stdout, stderr)
		}
	}
}

func TestMaintain_RefusesBeforeItAsks(t *testing.T) {
	s := new(turnServer)
	socket := s.open(t)
	for line, want := range map[string]int{"": 2, "/bin/sh": 2, "--release=": 2, "--release two -- /bin/sh": 2, "-- /no/such/program": 1} {
		code, _, stderr := ctltest.Run(t, append([]string{"maintain", "--socket", socket}, strings.Fields(line)...)...)
		if code != want || s.taken != 0 {
			t.Errorf("%q: exit code %d: %s", line, code, stderr)
		}
	}
}
