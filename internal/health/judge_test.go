// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
)

// healthyCluster is a cluster of three without problems.
func healthyCluster(now time.Time) *admin.StatusResponse {
	certificates := func() []*admin.Certificate {
		var all []*admin.Certificate
		for kind, days := range map[string]int{"root": 3650, "intermediate": 3650, "member": 30} {
			life := time.Duration(days) * 24 * time.Hour
			all = append(all, &admin.Certificate{Kind: kind, NotBefore: timestamppb.New(now.Add(-life / 2)), NotAfter: timestamppb.New(now.Add(life / 2))})
		}
		return all
	}
	one := func(id uint64) *admin.StatusResponse {
		return &admin.StatusResponse{
			Version: "1.2.3", MemberId: id, ClusterId: 0xc1, Name: "n", Started: timestamppb.New(now),
			Raft: &admin.Raft{Leader: 1, Term: 4, Applied: 100, Commit: 100}, Database: &admin.Database{Size: 20000, Compacted: -1},
			Space: &admin.Space{Ok: true, Free: 5e9, Reserve: 1e9}, Certificates: certificates(),
		}
	}
	s := one(1)
	for id, name := range map[uint64]string{1: "one", 2: "two", 3: "three"} {
		s.Members = append(s.Members, &admin.MemberStatus{Id: id, Name: name, Status: one(id), RoundTrip: durationpb.New(time.Millisecond), Ahead: durationpb.New(0)})
	}
	return s
}

// judged returns each finding as "SEVERITY TEXT: NEXT STEP".
func judged(s *admin.StatusResponse, now time.Time) (texts []string) {
	for _, f := range Judge(s, now) {
		severity := (&Problem{Fault: f.Fault}).Severity()
		texts = append(texts, strings.TrimSuffix(severity+" "+f.What+": "+f.Advice, ": "))
	}
	return texts
}

func TestJudge_NamesEachProblemWithItsRemedy(t *testing.T) {
	now := time.Now()
	third := func(s *admin.StatusResponse) *admin.MemberStatus {
		for _, m := range s.Members {
			if m.Id == 3 {
				return m
			}
		}
		panic("there is no third")
	}
	continuous := func(c *admin.ContinuousBackup) func(*admin.StatusResponse) {
		return func(s *admin.StatusResponse) {
			c.Every = durationpb.New(10 * time.Second)
			s.Backups = &admin.BackupSchedule{Continuous: c}
			for _, m := range s.Members {
				m.Status.Backups = s.Backups
			}
		}
	}
	lag := func(s *admin.StatusResponse, l *admin.Lag) {
		s.Members[0].Status.Raft.LagReport = &admin.LagReport{Members: []*admin.Lag{l}}
	}
	for name, c := range map[string]struct {
		spoil func(*admin.StatusResponse)
		want  string // grade, text and a part of the remedy; empty: no finding
	}{
		"no problems":     {func(*admin.StatusResponse) {}, ""},
		"a little behind": {func(s *admin.StatusResponse) { third(s).Status.Raft.Applied = 90 }, ""},
		"a second site that follows": {func(s *admin.StatusResponse) {
			s.Database.Source, s.Database.SourceLag = 0xc2, durationpb.New(9*time.Second)
		}, ""},
		"a second site that has stopped": {func(s *admin.StatusResponse) {
			s.Database.Source, s.Database.SourceLag = 0xc2, durationpb.New(time.Minute)
		},
			"fault this cluster may lack the changes that cluster c2 has made in the last 1m0s: check cleatctl follow"},
		"a second site with an older follower": {func(s *admin.StatusResponse) { s.Database.Source = 0xc2 }, "warning this cluster follows cluster c2, and its lag is unknown"},
		"far behind": {func(s *admin.StatusResponse) {
			for _, m := range s.Members {
				m.Status.Raft.Commit, m.Status.Raft.Applied = 123456, 123456
			}
			third(s).Status.Raft = &admin.Raft{}
		}, "warning three (3) is 123,456 log entries behind: "},
		"catching up": {func(s *admin.StatusResponse) { lag(s, &admin.Lag{Member: 3, CheckpointBytes: 5e6}) },
			"warning three (3) is catching up: 5.0 MB of a checkpoint were sent to it: wait"},
		"taking no clients": {func(s *admin.StatusResponse) { third(s).Status.Raft.FarBehind = true },
			"warning three (3) is catching up; it takes no clients meanwhile: wait"},
		"not catching up": {func(s *admin.StatusResponse) { lag(s, &admin.Lag{Member: 3, LogBytes: 12e6, Losing: true}) },
			"fault three (3) does not gain on the leader: it lacks 12 MB of the log: its link or its disk is too slow"},
		"a full disk":         {func(s *admin.StatusResponse) { third(s).Status.Space = &admin.Space{Free: 5e8, Reserve: 1e9} }, "fault three (3) refuses writes: 500 MB of its disk is free, 1.0 GB is reserved: remove files outside"},
		"no space to compact": {func(s *admin.StatusResponse) { third(s).Status.Space.Ok = false }, "fault three (3) refuses writes: 5.0 GB of its disk is free, too little for a Pebble compaction: remove files outside"},
		"a nearly full disk":  {func(s *admin.StatusResponse) { third(s).Status.Space.Free = 1.4e9 }, "warning three (3) is running out of disk space: 1.4 GB is free, writes stop below 1.0 GB: remove files outside"},
		"twice the reserve":   {func(s *admin.StatusResponse) { third(s).Status.Space.Free = 2e9 }, ""},
		"less than twice the reserve": {func(s *admin.StatusResponse) { third(s).Status.Space.Free = 1.9e9 },
			"warning three (3) is running out of disk space"},
		"a disk of unknown size": {func(s *admin.StatusResponse) { third(s).Status.Space = &admin.Space{} }, "warning the free disk space of three (3) is unknown"},
		"a nearly used quota":    {func(s *admin.StatusResponse) { third(s).Status.Database.Quota = 21000 }, "warning three (3) uses 20 kB of its 21 kB quota: delete keys and compact, or raise quota-backend-bytes"},
		"a failed backup":        {func(s *admin.StatusResponse) { third(s).Status.BackupFailure = "the disk is full" }, "warning three (3) cannot make its backups: the disk is full: remove the cause"},
		"a continuous backup that another member takes over": {continuous(&admin.ContinuousBackup{Exposure: durationpb.New(35 * time.Second)}), ""},
		"a continuous backup that is behind": {continuous(&admin.ContinuousBackup{Exposure: durationpb.New(2 * time.Minute)}),
			"warning the continuous backup lacks the writes of the last 2m0s"},
		"a continuous backup that fails everywhere": {continuous(&admin.ContinuousBackup{Exposure: durationpb.New(time.Hour), Failure: "refused"}), "warning the continuous backup fails on "},
		"a gap in the continuous backup": {func(s *admin.StatusResponse) {
			third(s).Status.Backups = &admin.BackupSchedule{Continuous: &admin.ContinuousBackup{Gap: "a gap"}}
		}, "warning three (3) reports: a gap: cleatctl backup list"},
		"an untested identity": {func(s *admin.StatusResponse) { third(s).Status.Backups = &admin.BackupSchedule{IdentityUnproven: true} },
			"warning the backups are encrypted, and no identity was tested"},
		"an unexported key without backups": {func(s *admin.StatusResponse) { s.ClusterKey = &admin.ClusterKey{Id: "k"} }, ""},
		"an unexported key with backups": {func(s *admin.StatusResponse) {
			s.ClusterKey = &admin.ClusterKey{Id: "k"}
			continuous(new(admin.ContinuousBackup))(s)
		}, "warning cluster key k was never exported"},
		"a failed reload": {func(s *admin.StatusResponse) { third(s).Status.ReloadFailure = "cert-ttl: too long" },
			"warning three (3) failed to reload its settings, and runs with the previous ones: cert-ttl: too long: correct"},
		"a NOSPACE alarm": {func(s *admin.StatusResponse) { s.Alarms = []*admin.Alarm{{Type: "NOSPACE", Member: 3}} },
			"fault three (3) raised the NOSPACE alarm: delete keys and compact"},
		"a fence": {func(s *admin.StatusResponse) { s.Database = &admin.Database{FencedBy: 0xb} },
			"fault this cluster refuses writes, because cluster b has begun to take over from it: wait for"},
		"a closed cluster": {func(s *admin.StatusResponse) { s.Database = &admin.Database{FencedBy: 0xb, Closed: true} },
			"fault this cluster has handed over to cluster b, and serves only serializable reads: use that cluster"},
		"the alarm of an older take-over": {func(s *admin.StatusResponse) { s.Alarms = []*admin.Alarm{{Type: "CORRUPT"}} },
			"fault a take-over has fenced this cluster with the CORRUPT alarm, or the members' data differs: use the cluster that has taken over"},
		"a CORRUPT alarm": {func(s *admin.StatusResponse) { s.Alarms = []*admin.Alarm{{Type: "CORRUPT", Member: 3}} },
			"fault three (3) raised the CORRUPT alarm: the member's data differs"},
		"an expired certificate":             {func(s *admin.StatusResponse) { expire(third(s).Status, "member", now.Add(-time.Hour)) }, "fault the certificate of three (3) expired on "},
		"a certificate that was not renewed": {func(s *admin.StatusResponse) { expire(third(s).Status, "member", now.Add(3*24*time.Hour)) }, "fault the certificate of three (3) was not renewed in time"},
		"a certificate from the future":      {func(s *admin.StatusResponse) { expire(third(s).Status, "member", now.AddDate(1, 0, 0)) }, "fault the certificate of three (3) is valid only from "},
		"a CA from the future":               {func(s *admin.StatusResponse) { expire(s, "root", now.AddDate(11, 0, 0)) }, "fault the CA's root certificate is valid only from "},
		"an expired CA":                      {func(s *admin.StatusResponse) { expire(s, "root", now.Add(-time.Hour)) }, "fault the CA's root certificate expired on "},
		"a rotation":                         {func(s *admin.StatusResponse) { s.Rotation = "issuing" }, "warning a CA rotation is in progress (issuing): cleatctl ca status"},
		"a CA that expires soon":             {func(s *admin.StatusResponse) { expire(s, "root", now.Add(300*24*time.Hour)) }, "warning the CA's root certificate expires on "},
		"two voters":                         {func(s *admin.StatusResponse) { third(s).Learner = true }, "warning the cluster has an even number of voters: with 1 of the 2 down it has no quorum, whereas 3 voters would still have one: add another"},
		"an old credential":                  {func(s *admin.StatusResponse) { third(s).Status.ClusterKey = &admin.ClusterKey{Stale: true} }, "warning the systemd credential of three (3) contains an old cluster key: on its machine, run cleatctl ca key seal"},
		"a sealed key on disk":               {func(s *admin.StatusResponse) { third(s).Status.ClusterKey = &admin.ClusterKey{Plain: true} }, "warning three (3) has the cluster key as a systemd credential, and also unencrypted on disk: on its machine, run cleatctl ca key seal"},
		"a member that runs twice": {func(s *admin.StatusResponse) {
			refused := []*admin.RefusedIncarnation{{Member: 3, Incarnation: 7, Address: "c:2380", Reason: "duplicate", Time: timestamppb.New(now)}}
			s.Members[0].Status.Refused, s.Members[1].Status.Refused = refused, refused
		}, "warning three (3) was started a second time, at c:2380, and that process exited on "},
		"a member with old data": {func(s *admin.StatusResponse) {
			s.Members[1].Status.Refused = []*admin.RefusedIncarnation{{Member: 3, Incarnation: 7, Address: "c:2380", Reason: "outdated", Time: timestamppb.New(now)}}
		}, "warning three (3) was started with an outdated data directory, at c:2380, and that process exited on "},
		"a removed member that ran twice": {func(s *admin.StatusResponse) {
			s.Members[1].Status.Refused = []*admin.RefusedIncarnation{{Member: 4, Incarnation: 7, Reason: "duplicate"}}
		}, ""},
	} {
		s := healthyCluster(now)
		c.spoil(s)
		got := judged(s, now)
		if c.want == "" {
			if len(got) > 0 {
				t.Errorf("%s: %v", name, got)
			}
			continue
		}
		if len(got) != 1 || !strings.HasPrefix(got[0], c.want) || Judge(s, now)[0].Advice == "" {
			t.Errorf("%s: got %+v\nwant %s", name, got, c.want)
		}
	}
}

// expire moves the validity of a certificate.
func expire(s *admin.StatusResponse, kind string, at time.Time) {
	for _, c := range s.Certificates {
		if c.Kind == kind {
			life := lifetime(c)
			c.NotAfter, c.NotBefore = timestamppb.New(at), timestamppb.New(at.Add(-life))
		}
	}
}

// The leader adds the alarm for member 0 when it no longer trusts the majority. It cannot
// raise that alarm twice, so a comparison without a further alarm proves nothing then.
func TestJudge_RemovesNoMemberWithoutAReliableMajority(t *testing.T) {
	now := time.Now()
	s := healthyCluster(now)
	s.Alarms = []*admin.Alarm{{Type: "CORRUPT"}, {Type: "CORRUPT", Member: 3}}
	for _, f := range judged(s, now) {
		if strings.Contains(f, "remove it") || strings.Contains(f, "without a further alarm") {
			t.Errorf("it advises: %s", f)
		}
	}
}

func TestJudge_JudgesAnAgentByItsConnections(t *testing.T) {
	now := time.Now()
	user := func(end time.Duration, connected bool, problem, renewal string) *admin.AgentUser {
		return &admin.AgentUser{Name: "web", Connected: connected, Problem: problem, Renewal: renewal,
			Certificate: &admin.Certificate{NotAfter: timestamppb.New(now.Add(end))}}
	}
	for _, c := range []struct {
		name  string
		user  *admin.AgentUser
		grade string // "": no finding
		want  string
	}{
		{"a connected user", user(time.Hour, true, "", ""), "", ""},
		{"no connection", user(time.Hour, false, "the agent reaches no member at https://db:2379: no response yet", ""), "fault", "reaches no member at https://db:2379"},
		{"a revoked certificate", user(time.Hour, false, "the certificate was refused: run cleatctl login --agent again", ""), "fault", "run cleatctl login --agent again"},
		{"no quorum", user(time.Hour, true, "no quorum", ""), "fault", "the requests of user web fail: no quorum"},
		{"an expired certificate", user(-time.Hour, true, "", ""), "fault", "the certificate of user web expired on "},
		{"a failed renewal", user(time.Hour, true, "", "nobody answers"), "warning", "cannot be renewed: nobody answers"},
	} {
		found := judged(&admin.StatusResponse{Agent: &admin.Agent{Users: []*admin.AgentUser{c.user}}}, now)
		if c.grade == "" && len(found) == 0 {
			continue
		}
		if len(found) != 1 || !strings.HasPrefix(found[0], c.grade) || !strings.Contains(found[0], c.want) {
			t.Errorf("%s: %v, want a %s with %q", c.name, found, c.grade, c.want)
		}
	}
}

func TestJudge_AddsNoStepToAnAgentThatNeedsALogin(t *testing.T) {
	now := time.Now()
	user := &admin.AgentUser{
		Problem:       "reworded",
		ProblemReason: string(reason.AgentNeedsLogin),
		Certificate:   &admin.Certificate{NotAfter: timestamppb.New(now.Add(time.Hour))},
	}
	found := judged(&admin.StatusResponse{Agent: &admin.Agent{Users: []*admin.AgentUser{user}}}, now)
	if len(found) != 1 || found[0] != "fault "+user.Problem {
		t.Errorf("got %v", found)
	}
}

func TestDisks_NamesTheMembersThatStopAllWrites(t *testing.T) {
	roomy := &admin.StatusResponse{Space: &admin.Space{Ok: true, Free: 9, Reserve: 5}}
	short := &admin.StatusResponse{Space: &admin.Space{Free: 4, Reserve: 5}}
	stalled := &admin.StatusResponse{Space: &admin.Space{Ok: true, Stalled: true, Free: 9, Reserve: 5}}
	for name, c := range map[string]struct {
		b, c    *admin.StatusResponse
		learner bool // c
		want    string
	}{
		"a minority is short":           {b: roomy, c: short},
		"a majority is down":            {},
		"a learner is short":            {b: roomy, c: short, learner: true},
		"a majority is short":           {b: short, c: short, want: "short on b (2), c (3): delete keys and compact"},
		"one is short, another stalled": {b: short, c: stalled, want: "short on b (2), c (3)"},
		"one is short, another down":    {b: short, want: "short on b (2): start the members that are down"},
	} {
		s := &admin.StatusResponse{Members: []*admin.MemberStatus{
			{Id: 1, Name: "a", Status: roomy}, {Id: 2, Name: "b", Status: c.b}, {Id: 3, Name: "c", Status: c.c, Learner: c.learner},
		}}
		j := &judge{status: s}
		j.disks()
		f := j.found
		if (len(f) > 0) != (c.want != "") || len(f) > 0 && !strings.Contains(f[0].What+": "+f[0].Advice, c.want) {
			t.Errorf("%s: %v, want %q", name, f, c.want)
		}
	}
}

// A member renews such a certificate with at least a minute left.
func TestJudge_AcceptsACertificateOfFiveMinutes(t *testing.T) {
	now := time.Now()
	for left, faults := range map[time.Duration]int{70 * time.Second: 0, 50 * time.Second: 1} {
		end := now.Add(left)
		s := healthyCluster(now)
		s.Members[0].Status.Certificates = []*admin.Certificate{
			{Kind: "member", NotBefore: timestamppb.New(end.Add(-5*time.Minute - certificate.Backdate)), NotAfter: timestamppb.New(end)},
		}
		if found := judged(s, now); strings.Count(strings.Join(found, "\n"), "fault ") != faults {
			t.Errorf("with %s left: %v", left, found)
		}
	}
}

func TestVoters_AreComparedWithTheSetting(t *testing.T) {
	for name, c := range map[string]struct {
		settings []int64 // of each member; the first leads
		voters   int     // the others are learners
		want     string
	}{
		"a standby":       {[]int64{3, 3, 3, 3}, 3, ""},
		"too many":        {[]int64{3, 3, 3, 3}, 4, "has 4 voters, but the setting voters is 3"},
		"too few":         {[]int64{3, 3}, 2, "only 2 of the 3 voters"},
		"an even setting": {[]int64{2, 2, 2}, 2, "set voters to 3"},
	} {
		s := &admin.StatusResponse{Raft: &admin.Raft{Leader: 1}}
		for i, setting := range c.settings {
			s.Members = append(s.Members, &admin.MemberStatus{
				Id: uint64(i + 1), Name: string(rune('a' + i)), Learner: i >= c.voters, Status: &admin.StatusResponse{Voters: setting},
			})
		}
		j := &judge{status: s}
		j.voters()
		f := j.found
		if len(f) != min(len(c.want), 1) || len(f) == 1 && !strings.Contains(f[0].What+": "+f[0].Advice, c.want) {
			t.Errorf("%s: %v, want %q", name, f, c.want)
		}
	}
}

func TestJudge_ReportsAFormatThatAcceptsNoWrites(t *testing.T) {
	for format, want := range map[uint32]string{
		state.MinFormat - 1: "^fault the cluster has data format 8, in which",
		state.MinFormat:     "",
	} {
		s := healthyCluster(time.Now())
		s.DataFormat = &admin.DataFormat{Current: 1} // as while it catches up
		s.Member(s.Raft.Leader).Status.DataFormat = &admin.DataFormat{Current: format}
		wantFinding(t, "the format", judged(s, time.Now()), want)
	}
}
