// SPDX-License-Identifier: Apache-2.0

package members

import (
	"bufio"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// threeMembers is the status of a cluster without problems.
func threeMembers() *admin.StatusResponse {
	one := func(id uint64) *admin.StatusResponse {
		return &admin.StatusResponse{
			Version: "1.2.3", MemberId: id, ClusterId: 0xc1, Started: timestamppb.Now(),
			Raft: &admin.Raft{Leader: 1, Applied: 100, Commit: 100}, Database: &admin.Database{Size: 20000, Compacted: -1},
			Space: &admin.Space{Ok: true, Free: 5e9, Reserve: 1e9},
		}
	}
	s := one(1)
	for i, name := range []string{"one", "two", "three"} {
		id := uint64(i + 1)
		s.Members = append(s.Members, &admin.MemberStatus{Id: id, Name: name, Status: one(id)})
	}
	return s
}

func TestStatus_ListsMembersAndFailsOnAFault(t *testing.T) {
	s := threeMembers()
	o := &ctltest.Admin{Reports: s}
	socket := o.Open(t)
	code, stdout, stderr := ctltest.Run(t, "status", "--socket", socket)
	for _, want := range []string{
		"MEMBER  ID  ROLE    REACHED   VERSION  BEHIND  DATABASE  DISK FREE\n",
		"one     1   leader  this one  1.2.3    0       20 kB     5.0 GB\n",
		"three   3   voter   yes       1.2.3    0       20 kB     5.0 GB\ntwo ", // sorted by name, not by ID
		"alarms        none\n", "backups       not reported by this version", "\nNo problems found.\n",
	} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s", want, stdout)
		}
	}
	if code != cmdline.ExitOK || stderr != "" || !proto.Equal(o.Wanted, &admin.StatusRequest{Members: true}) {
		t.Errorf("exit code %d, %q, asked for %v", code, stderr, o.Wanted)
	}
	for _, m := range s.Members {
		if m.Id == 3 {
			m.Status, m.Unreached, m.Learner = nil, "refused", true
		}
	}
	code, stdout, stderr = ctltest.Run(t, "status", "--socket", socket)
	if code != cmdline.ExitFailed || stderr != "cleatctl: found 1 fault, see above\n" {
		t.Errorf("exit code %d, %q", code, stderr)
	}
	if want := "\nProblems:\n  fault    three (3) is unreachable from this member (refused): "; !strings.Contains(stdout, want) || !strings.Contains(stdout, "three   3   learner  NO        ?") {
		t.Errorf("no %q in\n%s", want, stdout)
	}
	code, stdout, _ = ctltest.Run(t, "status", "--json", "--socket", socket)
	if code != cmdline.ExitFailed || !strings.Contains(stdout, `"todo":[{"check":"member","grade":"fault","what":"three (3) is unreachable`) {
		t.Errorf("exit code %d, JSON: %s", code, stdout)
	}
}

func TestStatus_ShowsTheLogsWithoutALeader(t *testing.T) {
	s := threeMembers()
	s.Raft = &admin.Raft{Term: 4, Applied: 11, LastTerm: 4, LastIndex: 121, Replaying: true}
	s.Members[0].Status.Raft = s.Raft
	s.Members[1].Status.Raft = &admin.Raft{Term: 4, Applied: 90, LastTerm: 3, LastIndex: 90}
	s.Members[2].Status = nil
	_, stdout, _ := ctltest.Run(t, "status", "--socket", (&ctltest.Admin{Reports: s}).Open(t))
	for _, want := range []string{
		"DISK FREE  LOG ENDS AT\n", "GB     term 4, index 121\n", "GB     term 3, index 90\n",
		"log           ends at term 4, index 121\n", "; MAY BE OUTDATED: the log is not replayed yet\n",
		"one (1) has not replayed its log",
	} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s", want, stdout)
		}
	}
}

func TestStatus_DescribesThisMember(t *testing.T) {
	now := time.Now()
	o := &ctltest.Admin{Reports: &admin.StatusResponse{
		Version: "1.2.3", Name: "one", MemberId: 0xabc, ClusterId: 0xdef, Started: timestamppb.New(now.Add(-90 * time.Second)),
		Raft:     &admin.Raft{Leader: 0xabc, Term: 4, Applied: 10, Commit: 11},
		Database: &admin.Database{Revision: 7, Compacted: -1, Size: 20000, SizeInUse: 16000},
		Space:    &admin.Space{Free: 5e8, Reserve: 1e9},
		Doors:    &admin.Doors{Socket: "/s", Client: "127.0.0.1:1"},
		Certificates: []*admin.Certificate{
			{Kind: "root", NotAfter: timestamppb.New(now.Add(48*time.Hour + time.Minute))},
			{Kind: "member", NotAfter: timestamppb.New(now.Add(-time.Hour))},
		},
	}}
	socket := o.Open(t)
	_, stdout, stderr := ctltest.Run(t, "status", "--socket", socket)
	for _, want := range []string{
		"member        one, ID abc, cluster def\n",
		"version       1.2.3, up 1m3", // 30 s and what the test took
		"raft          leader, term 4, applied 10 of 11\n",
		"revision      7, never compacted\n",
		"database      20 kB, 16 kB in use, no quota\n",
		"disk          500 MB free, writes stop below 1.0 GB: WRITES ARE REFUSED",
		"listeners     socket /s, client 127.0.0.1:1\n",
		"certificate   root, valid until ", "(2 days from now)\n",
		"certificate   member, EXPIRED on ",
	} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s%s", want, stdout, stderr)
		}
	}
	_, stdout, _ = ctltest.Run(t, "status", "-w", "json", "--socket", socket)
	if !strings.Contains(stdout, `"name":"one"`) {
		t.Errorf("JSON: %s", stdout)
	}
}

func TestStatus_DescribesTheClusterKey(t *testing.T) {
	member := &admin.StatusResponse{Name: "one", MemberId: 1, Raft: &admin.Raft{Leader: 1}, Space: &admin.Space{Ok: true, Free: 10}}
	for want, key := range map[string]*admin.ClusterKey{
		"cluster key   k1, on disk, never exported\n":                                                                               {Id: "k1"},
		"cluster key   k1, systemd credential, exported; replaces k0, not yet on one (1)\n":                                         {Id: "k1", Credential: true, Exported: true, Previous: "k0", Waiting: []uint64{1}},
		"cluster key   k0, on disk, exported; replaced by a new key, not yet on one (1)\n":                                          {Id: "k0", Exported: true, Previous: "k0", Waiting: []uint64{1}},
		"the CA is locked on one (1), which cannot issue or renew certificates: the reason: on its machine, run cleatctl ca unlock": {Id: "k1", Locked: "pki: the reason"},
		"one (1) contains an old cluster key":                                                                                       {Id: "k1", Credential: true, Stale: true},
		"rotation to k2 is incomplete":                                                                                              {Id: "k1", Next: "k2"},
		"one (1) has the cluster key as a systemd credential, and also":                                                             {Id: "k1", Credential: true, Plain: true},
	} {
		own := &admin.StatusResponse{ClusterKey: key, Space: member.Space, Raft: member.Raft}
		member.ClusterKey, member.Members = key, []*admin.MemberStatus{{Id: 1, Name: "one", Status: own}}
		o := &ctltest.Admin{Reports: member}
		_, stdout, stderr := ctltest.Run(t, "status", "--socket", o.Open(t))
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s%s", want, stdout, stderr)
		}
	}
}

func TestStatus_DescribesTheBackups(t *testing.T) {
	now, hourly := time.Now(), durationpb.New(time.Hour)
	for want, b := range map[string]*admin.BackupSchedule{
		"not scheduled on this member: set backup-to or continuous-backup-to": {},
		"none yet, every 1h30m to /b":                                         {To: "/b", Every: durationpb.New(90 * time.Minute)},
		"newest 5 minutes ago, every 1h":                                      {Every: hourly, Newest: timestamppb.New(now.Add(-5 * time.Minute))},
	} {
		if got := backupState(&admin.StatusResponse{Backups: b}, now); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	s := threeMembers()
	s.Backups, s.Members[1].Status.Backups = new(admin.BackupSchedule), &admin.BackupSchedule{Every: hourly}
	if got := backupState(s, now); got != "scheduled on two, not on this member" {
		t.Error(got)
	}
}

func TestStatus_ShowsTheExposure(t *testing.T) {
	c := &admin.ContinuousBackup{To: "/b", Every: durationpb.New(10 * time.Second), Exposure: durationpb.New(4200 * time.Millisecond)}
	if got := continuousState(c, true); got != "continuous, every 10s to /b; no restorable moment is known yet" {
		t.Error(got)
	}
	c.Revision = 7
	if got := continuousState(c, true); got != "continuous, every 10s to /b; 4s of writes would be lost now" {
		t.Error(got)
	}
	if got := continuousState(c, false); got != "continuous, every 10s to /b; it has at least revision 7" {
		t.Error(got)
	}
}

func TestStatus_DoesNotCallAnUnreadableTargetEmpty(t *testing.T) {
	hourly := durationpb.New(time.Hour)
	c := &admin.ContinuousBackup{To: "/b", Every: hourly, Failure: "wrong keys"}
	if got := continuousState(c, true); got != "continuous, every 1h to /b; what can be restored is unknown: wrong keys" {
		t.Error(got)
	}
	s := &admin.StatusResponse{Backups: &admin.BackupSchedule{To: "/b", Every: hourly}, BackupFailure: "wrong keys"}
	if got := backupState(s, time.Now()); got != "every 1h to /b; the newest is unknown: wrong keys" {
		t.Error(got)
	}
}

func TestStatus_FitsTheTerminal(t *testing.T) {
	s := threeMembers()
	s.Raft.Leader, s.Members[0].Status.Raft.Leader, s.Members[1].Status, s.Members[2].Status = 0, 0, nil, nil
	s.Members[1].Name, s.Members[1].Id = "ip-10-0-113-204.eu-central-1", 0xfedcba9876543210
	var text strings.Builder
	p := &output.Printer{Out: bufio.NewWriter(&text)}
	printClusterStatus(p, s, doctor.Advise(s, time.Now()), time.Now(), 80)
	if err := p.Out.Flush(); err != nil || !strings.Contains(text.String(), "LOG ENDS AT") {
		t.Errorf("%v\n%s", err, &text)
	}
	for line := range strings.SplitSeq(text.String(), "\n") {
		if len(line) > 80 {
			t.Errorf("%d columns: %s", len(line), line)
		}
	}
}

func TestStatus_DoesNotReplaceTheLocalMember(t *testing.T) {
	stopped, missing, running := t.TempDir(), filepath.Join(t.TempDir(), "missing"), new(ctltest.Admin).Open(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("ETCDCTL_ENDPOINTS", "other:1") // never dialed
	for name, c := range map[string]struct{ trace, socket, context, flags, want string }{
		"the member is stopped":         {stopped, "", "", "", "failed: no socket"},
		"and the user is logged in":     {stopped, "", "prod", "", "failed: no socket; to ask the cluster that you are logged in to, add --context prod"},
		"the socket cannot be opened":   {stopped, missing, "prod", "", "add --context prod"},
		"the member runs":               {stopped, running, "prod", "", "chosen: [" + running},
		"a flag selects another":        {stopped, running, "", "--endpoints=flag:1", "chosen: [flag:1]"},
		"the machine has had no member": {missing, "", "", "", "no member on this machine: using other:1\nchosen: [other:1]"},
	} {
		t.Setenv("CLEATCTL_CONTEXT", c.context)
		var got strings.Builder
		app := &cli.App{Flags: cmdline.GlobalFlags(), Before: cmdline.ApplyEnvironment, Writer: &got, ErrWriter: &got}
		app.Action = func(line *cli.Context) error {
			d, err := statusDialer(line, []string{c.trace}, func(*cli.Context) (connect.Dialer, error) {
				if c.socket == "" {
					return connect.Dialer{}, errors.New("no socket")
				}
				return connect.Dialer{Socket: c.socket, Endpoints: []string{c.socket}}, nil
			})
			fmt.Fprint(&got, "chosen: ", d.Endpoints)
			return err
		}
		if err := app.Run(strings.Fields("cleatctl " + c.flags)); err != nil {
			fmt.Fprint(&got, "failed: ", err)
		}
		if !strings.Contains(got.String(), c.want) {
			t.Errorf("%s: want %q in %q", name, c.want, got.String())
		}
	}
}

func TestStatus_SaysHowManyMoreVotersMayFail(t *testing.T) {
	turn := func(s *admin.StatusResponse) {
		s.Turn = &admin.Turn{Member: 2, Age: durationpb.New(time.Minute)}
		s.Members[1].Status.Turn = &admin.Turn{Member: 2, Remains: "a shutdown is scheduled"}
	}
	for _, c := range []struct {
		change     func(*admin.StatusResponse)
		text, json string
	}{
		{func(*admin.StatusResponse) {}, "quorum        3 of 3 voters ready; 1 more may fail\n", "1"},
		{func(s *admin.StatusResponse) { s.Members[1].Status = nil }, "2 of 3 voters ready; no more may fail\n", "0"},
		{func(s *admin.StatusResponse) { s.Members[1].Status, s.Members[2].Status = nil, nil }, "1 of 3 voters ready; writes need 2\n", "-1"},
		{func(s *admin.StatusResponse) { s.Members[1].Leaving = true }, "2 of 3 voters ready; no more may fail\n", "0"},
		{turn, "3 of 3 voters ready, 1 in maintenance; no more may fail\n" +
			"maintenance   two (2) has had the turn for 1m0s: a shutdown is scheduled\n", "0"},
		{func(s *admin.StatusResponse) { turn(s); s.Members[1].Status = nil }, "2 of 3 voters ready; no more may fail\n" +
			"maintenance   two (2) has had the turn for 1m0s: it is not back yet\n", "0"},
	} {
		s := threeMembers()
		c.change(s)
		socket := (&ctltest.Admin{Reports: s}).Open(t)
		if _, stdout, _ := ctltest.Run(t, "status", "--socket", socket); !strings.Contains(stdout, c.text) {
			t.Errorf("no %q in\n%s", c.text, stdout)
		}
		if _, stdout, _ := ctltest.Run(t, "status", "--socket", socket, "-w", "json"); !strings.Contains(stdout, `"mayFail":`+c.json+",") {
			t.Errorf("mayFail is not %s in\n%s", c.json, stdout)
		}
	}
}
