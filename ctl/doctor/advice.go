// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cluster"
	"github.com/cleatd/cleat/internal/reason"
)

const (
	// maxLag is far more than the lag that results from asking the members at
	// slightly different times.
	maxLag       = 5000
	maxClockSkew = time.Second // besides half of the round trip, which may look like skew

	// backdate is how long before its issuance a member's certificate is valid.
	backdate = 6 * time.Minute
)

// Advise returns the problems that the members of a cluster report, the worst
// first, or those of an agent. Each fault needs an alert; the tests of package daemon
// list them in faultAlerts.
func Advise(s *admin.StatusResponse, now time.Time) Findings {
	var f Findings
	if w := s.GetWaiting(); w != nil || s.GetAgent() != nil {
		f = adviseAgent(s.GetAgent(), now)
		if w != nil {
			f.add(Fault, w.GetCheck(), w.GetAdvice(), "%s", w.GetWhat())
		}
		f.reload("this machine", s)
		f.kept("this machine", s)
		return f
	}
	if why := s.GetSuperseded(); why != "" { // everything else follows from it
		f.add(Fault, "cluster", "", "%s", why)
		return f
	}
	f.otherClusters(s)
	f.leader(s)
	f.disks(s)
	f.alarms(s)
	f.follow(s.GetDatabase())
	for _, m := range s.GetMembers() {
		f.member(s, m, now)
	}
	f.backups(s)
	f.backupTargets(s)
	f.backupRetention(s)
	f.foreignWriters(s)
	f.refused(s)
	f.caCertificates(s, now)
	f.rotation(s)
	f.versions(s)
	f.trust(s)
	f.clientTLS(s)
	f.voters(s)
	slices.SortStableFunc(f, func(a, b Finding) int {
		return strings.Compare(string(a.Grade), string(b.Grade)) // "fault" < "warning"
	})
	return f
}

func (f *Findings) leader(s *admin.StatusResponse) {
	down, lastResort := outage(s)
	if lastResort != "" {
		down.Mend += "; " + lastResort
	}
	if down.What != "" {
		*f = append(*f, down)
	}
}

// withLeader returns advice to change the membership only if that is possible.
func withLeader(s *admin.StatusResponse, format string, args ...any) string {
	if s.GetRaft().GetLeader() == 0 {
		return ""
	}
	return fmt.Sprintf(format, args...)
}

func (f *Findings) alarms(s *admin.StatusResponse) {
	for _, a := range s.GetAlarms() {
		advice := "remove the cause, then run cleatctl alarm disarm"
		switch a.GetType() {
		case "NOSPACE":
			if isShort(cluster.Member(s, a.GetMember())) {
				continue // space reports it
			}
			advice = "delete keys and compact, enlarge the disk, or raise quota-backend-bytes; " +
				"the alarm clears itself once there is space, unless it was raised by hand"
		case "CORRUPT":
			if a.GetMember() == 0 {
				f.add(Fault, "alarm", `use the cluster that has taken over; `+
					`if none has, search the members' logs for "data corruption", `+
					"and find out which data is right before you run cleatctl alarm disarm",
					"a take-over has fenced this cluster with the CORRUPT alarm, or the members' data differs")
				continue
			}
			advice = "the member's data differs from the others': " +
				"run cleatctl member remove and cleatctl invite, " +
				"and on its machine cleatd join with the printed arguments; " +
				"run cleatctl alarm disarm once cleat_hash_comparisons_total has risen on the leader " +
				"and cleat_divergent_members is 0 there"
			namesNoMember := func(a *admin.Alarm) bool { return a.GetType() == "CORRUPT" && a.GetMember() == 0 }
			if slices.ContainsFunc(s.GetAlarms(), namesNoMember) {
				advice = "find out which data is right before you remove a member: the majority may be wrong"
			}
		}
		f.add(Fault, "alarm", advice, "%s raised the %s alarm", cluster.Name(s, a.GetMember()), a.GetType())
	}
}

// refused reports members that were started twice, or with outdated data. Each
// member knows only what it was told itself.
func (f *Findings) refused(s *admin.StatusResponse) {
	reported := map[uint64]bool{}
	for _, by := range s.GetMembers() {
		for _, r := range by.GetStatus().GetRefused() {
			if reported[r.GetIncarnation()] || cluster.Member(s, r.GetMember()) == nil {
				continue
			}
			reported[r.GetIncarnation()] = true
			name, when := cluster.Name(s, r.GetMember()), r.GetTime().AsTime().Format(time.RFC3339)
			if r.GetReason() == "duplicate" {
				f.add(Warning, "member",
					"run cleatd join there with the arguments that cleatctl invite prints, or delete that machine",
					"%s was started a second time, at %s, and that process exited on %s", name, r.GetAddress(), when)
				continue
			}
			f.add(Warning, "member", "run cleatd join there with the arguments that cleatctl invite prints"+
				withLeader(s, "; if the member runs nowhere else, run cleatctl member remove %x first", r.GetMember()),
				"%s was started with an outdated data directory, at %s, and that process exited on %s",
				name, r.GetAddress(), when)
		}
	}
}

func (f *Findings) member(s *admin.StatusResponse, m *admin.MemberStatus, now time.Time) {
	name := cluster.Name(s, m.GetId())
	switch {
	case m.GetAnnounced():
		f.add(Warning, "member",
			fmt.Sprintf("run the command that cleatctl invite --member %x prints on its machine", m.GetId())+
				withLeader(s, ", or remove it with cleatctl member remove %x", m.GetId()),
			"%s was added but has not joined yet", name)
		return
	case m.GetStatus() == nil:
		f.add(Fault, "member", "on its machine, check systemctl status cleatd and cleatctl doctor"+
			withLeader(s, "; if it is lost for good, run cleatctl member remove %x", m.GetId()),
			"%s is unreachable from this member (%s)", name, m.GetUnreached())
		return
	}
	own := m.GetStatus()
	f.lag(s, name, own)
	if own.GetRaft().GetCatchingUp() {
		advice := "it catches up once there is a leader"
		if own.GetRaft().GetIncomplete() { // otherwise its log has the data, as after a crash
			advice = "it gets the data from the leader; the cluster cannot be recovered from it"
		}
		f.add(Warning, "replay", advice,
			"%s has joined and has not caught up yet, and refuses reads, watches and backups", name)
	} else if own.GetRaft().GetReplaying() {
		f.add(Warning, "replay",
			"it catches up once there is a leader; to choose a member to recover, compare logs, not revisions",
			"%s has not replayed its log since a crash, and refuses reads, watches and backups", name)
	}
	f.space(name, own)
	catchUp := "free space on its disk, or delete keys and compact through another member; " +
		"it then catches up by itself"
	leaderData := cluster.Member(s, s.GetRaft().GetLeader()).GetStatus().GetDatabase()
	if filledByOthers(&admin.StatusResponse{Database: leaderData, Space: own.GetSpace()}) {
		catchUp = freeDisk + "; it then catches up by itself" // what it lacks is small too
	}
	switch disk := own.GetSpace(); {
	case disk.GetStalled():
		f.add(Fault, "disk", catchUp, "%s has no disk space for the data that it lacks: "+
			"it does not replicate, and linearizable reads and watches wait there", name)
	case isShort(m) && cluster.Lag(s, own) > 0 && disk.GetFree() < disk.GetReserve()/4*3:
		// Older versions do not report a stall.
		f.add(Warning, "disk", catchUp,
			"%s has a nearly full disk and is behind, so linearizable reads and watches wait there", name)
	}
	if why := own.GetBackupFailure(); why != "" {
		f.add(Warning, "backup", "remove the cause, then run cleatctl backup now on its machine",
			"%s cannot make its backups: %s", name, why)
	}
	f.reload(name, own)
	f.notices(name, own)
	f.kept(name, own)
	f.clusterKey(name, own.GetClusterKey())
	for _, c := range own.GetCertificates() {
		if c.GetKind() == "member" && !expiresWithCA(own, c) {
			f.certificate(name, c, now)
		}
	}
	if skew := m.GetAhead().AsDuration(); skew.Abs()-m.GetRoundTrip().AsDuration()/2 > maxClockSkew {
		f.add(Warning, "clock",
			"synchronize both clocks (timedatectl shows their state): certificates and tokens depend on them",
			"the clock of %s differs by %s from this machine's", name, skew.Abs().Round(time.Millisecond))
	}
}

func (f *Findings) reload(name string, own *admin.StatusResponse) {
	if why := own.GetReloadFailure(); why != "" {
		f.add(Warning, "reload", "correct that and run systemctl reload cleatd there, or its next start may fail",
			"%s failed to reload its settings, and runs with the previous ones: %s",
			name, strings.TrimPrefix(why, "configuration: "))
	}
}

func (f *Findings) notices(name string, own *admin.StatusResponse) {
	for _, n := range own.GetNotices() {
		grade := Warning
		if n.GetFault() {
			grade = Fault
		}
		f.add(grade, n.GetCheck(), n.GetAdvice(), "%s reports: %s", name, n.GetWhat())
	}
}

// lag reports a member that responds, but is behind.
func (f *Findings) lag(s *admin.StatusResponse, name string, own *admin.StatusResponse) {
	lag, state := s.NewestLagReport().Of(own.GetMemberId()), ""
	if sent := lag.GetCheckpointBytes(); sent > 0 {
		state = ": " + humanize.Bytes(uint64(sent)) + " of a checkpoint were sent to it"
	} else if lacks := lag.GetLogBytes(); lacks > 0 {
		state = ": it lacks " + humanize.Bytes(uint64(lacks)) + " of the log"
	}
	if own.GetRaft().GetFarBehind() {
		state += "; it takes no clients meanwhile"
	}
	switch entries := cluster.Lag(s, own); {
	case own.GetSpace().GetStalled(): // its disk is reported
	case lag.GetLosing():
		f.add(Fault, "lag", "its link or its disk is too slow for the writes, or the leader cannot connect to it: "+
			"see the leader's log, and run cleatctl doctor on its machine",
			"%s does not gain on the leader%s", name, state)
	case lag != nil || own.GetRaft().GetFarBehind():
		f.add(Warning, "lag", "wait for it before you stop another member", "%s is catching up%s", name, state)
	case entries > maxLag:
		f.add(Warning, "lag",
			"if it does not catch up, its disk or network is too slow: run cleatctl doctor on its machine",
			"%s is %s log entries behind", name, humanize.Comma(entries))
	}
}

// space checks a member's disk and quota. A member that cannot read its disk's
// free space reports neither free nor reserved bytes.
func (f *Findings) space(name string, own *admin.StatusResponse) {
	advice := SpaceAdvice(own)
	disk, d := own.GetSpace(), own.GetDatabase()
	switch free, reserve := disk.GetFree(), disk.GetReserve(); {
	case free == 0 && reserve == 0:
		f.add(Warning, "disk", "see the log of that member", "the free disk space of %s is unknown", name)
	case !disk.GetOk():
		why := humanize.Bytes(reserve) + " is reserved"
		if LacksSpaceToCompact(disk) {
			why = "too little for a Pebble compaction"
		}
		f.add(Fault, "disk", advice, "%s refuses writes: %s of its disk is free, %s", name, humanize.Bytes(free), why)
	case free < reserve+reserve/2:
		f.add(Warning, "disk", advice, "%s is running out of disk space: %s is free, writes stop below %s",
			name, humanize.Bytes(free), humanize.Bytes(reserve))
	}
	if quota := d.GetQuota(); quota > 0 && d.GetSize() > quota/10*9 {
		f.add(Warning, "quota", "delete keys and compact, or raise quota-backend-bytes",
			"%s uses %s of its %s quota", name, humanize.Bytes(uint64(d.GetSize())), humanize.Bytes(uint64(quota)))
	}
}

func (f *Findings) clusterKey(name string, key *admin.ClusterKey) {
	if why := key.GetLocked(); why != "" {
		f.add(Warning, "authority", "on its machine, run cleatctl ca unlock, with the exported key if its own is gone",
			"the CA is locked on %s, which cannot issue or renew certificates: %s",
			name, strings.TrimPrefix(why, "pki: "))
	}
	if key.GetStale() {
		f.add(Warning, "authority", "on its machine, run cleatctl ca key seal, after cleatctl ca key export FILE",
			"the systemd credential of %s contains an old cluster key", name)
	}
	if key.GetPlain() {
		f.add(Warning, "authority", "on its machine, run cleatctl ca key seal",
			"%s has the cluster key as a systemd credential, and also unencrypted on disk", name)
	}
}

// certificate checks a member's certificate, which the member renews before a
// fifth of its lifetime is left.
func (f *Findings) certificate(name string, c *admin.Certificate, now time.Time) {
	const advice = "on its machine, journalctl -u cleatd shows why the renewal fails"
	end := c.GetNotAfter().AsTime()
	switch left := end.Sub(now); {
	case now.Before(c.GetNotBefore().AsTime()):
		f.add(Fault, "certificate", "correct the clock of its machine, or of this one; "+
			"the member then replaces the certificate within a minute",
			"the certificate of %s is valid only from %s", name, c.GetNotBefore().AsTime().Format(time.RFC3339))
	case left <= 0:
		f.add(Fault, "certificate", advice, "the certificate of %s expired on %s", name, end.Format(time.RFC3339))
	case left < (lifetime(c)-backdate)/5:
		f.add(Fault, "certificate", advice,
			"the certificate of %s was not renewed in time and expires on %s", name, end.Format(time.RFC3339))
	}
}

func lifetime(c *admin.Certificate) time.Duration {
	return c.GetNotAfter().AsTime().Sub(c.GetNotBefore().AsTime())
}

// rotation is a warning because a rotation may wait for a person, and invalidates
// old certificates and tokens.
func (f *Findings) rotation(s *admin.StatusResponse) {
	if step := s.GetRotation(); step != "" {
		f.add(Warning, "ca", "cleatctl ca status shows what it waits for", "a CA rotation is in progress (%s)", step)
	}
}

func (f *Findings) versions(s *admin.StatusResponse) {
	if each := differences(s, (*admin.StatusResponse).GetVersion); each != "" {
		f.add(Warning, "version", "upgrade all members to the newest version, one at a time",
			"the members run different versions: %s", each)
	}
}

func (f *Findings) trust(s *admin.StatusResponse) {
	trustOf := func(own *admin.StatusResponse) string { return cmp.Or(own.GetTrust(), "none") }
	if each := differences(s, trustOf); each != "" {
		f.add(Warning, "trust",
			"make trusted-ca-file, trusted-ca-users, client-crl-file and their files the same on all members",
			"the members admit different outside certificates: %s", each)
	}
}

// differences lists a value with the members that report it, or nothing if they agree.
func differences(s *admin.StatusResponse, value func(*admin.StatusResponse) string) string {
	members := map[string][]string{}
	for _, m := range s.GetMembers() {
		if v := value(m.GetStatus()); v != "" && m.GetStatus() != nil {
			members[v] = append(members[v], m.GetName())
		}
	}
	if len(members) < 2 {
		return ""
	}
	var each []string
	for v, names := range members {
		each = append(each, v+" on "+strings.Join(names, ", "))
	}
	slices.Sort(each)
	return strings.Join(each, "; ")
}

func adviseAgent(a *admin.Agent, now time.Time) Findings {
	const logInAgain = "log in again: cleatctl login --agent, " +
		"with a new token from cleatctl token create --client NAME on a member"
	var f Findings
	for _, u := range a.GetUsers() {
		end := u.GetCertificate().GetNotAfter().AsTime()
		problem := reason.New(reason.Reason(u.GetProblemReason()), u.GetProblem())
		switch {
		case now.After(end):
			f.add(Fault, "agent", logInAgain, "the certificate of user %s expired on %s",
				u.GetName(), end.Format(time.RFC3339))
		case reason.Is(problem, reason.AgentNeedsLogin): // it has named the next step
			f.add(Fault, "agent", "", "%s", u.GetProblem())
		case !u.GetConnected():
			f.add(Fault, "agent", "run cleatctl status on a member; if the cluster is healthy, check the network to it",
				"user %s is not connected: %s", u.GetName(), u.GetProblem())
		case u.GetProblem() != "":
			f.add(Fault, "agent", "run cleatctl status on a member",
				"the requests of user %s fail: %s", u.GetName(), u.GetProblem())
		}
		if u.GetRenewal() != "" && now.Before(end) {
			f.add(Warning, "agent", "cleatd tries again; if the certificate was revoked, "+logInAgain,
				"the certificate of user %s, valid until %s, cannot be renewed: %s",
				u.GetName(), end.Format(time.RFC3339), u.GetRenewal())
		}
	}
	return f
}

// disks reports whether the members that are stalled or below their reserve stop the
// whole cluster's writes.
func (f *Findings) disks(s *admin.StatusResponse) {
	var short []string
	var roomy, down int
	voters := votersOf(s)
	for _, m := range voters {
		switch {
		case isShort(m):
			short = append(short, cluster.Name(s, m.GetId()))
		case m.GetStatus() == nil:
			down++
		case m.GetStatus().CanCommit(s.NewestLagReport()):
			roomy++
		}
	}
	if roomy > len(voters)/2 || len(voters) == 1 || len(short) == 0 {
		return
	}
	slices.Sort(short)
	fix := "delete keys and compact (cleatctl del, cleatctl compaction), " +
		"or free space on those disks; writes then resume by themselves"
	if FilledByOthers(s) != "" {
		fix = freeDisk + "; writes then resume by themselves"
	}
	if down > 0 {
		fix = "start the members that are down, or " + fix
	}
	f.add(Fault, "disk", fix,
		"all members refuse writes: %d of %d voters are up to date and have disk space, and space is short on %s",
		roomy, len(voters), strings.Join(short, ", "))
}

func isShort(m *admin.MemberStatus) bool {
	space := m.GetStatus().GetSpace()
	return space.GetStalled() || !space.GetOk() && space.GetReserve() > 0
}

func votersOf(s *admin.StatusResponse) []*admin.MemberStatus {
	return slices.DeleteFunc(slices.Clone(s.GetMembers()), func(m *admin.MemberStatus) bool {
		return m.GetLearner() || m.GetAnnounced()
	})
}
