// SPDX-License-Identifier: Apache-2.0

package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
)

const (
	// maxLag is far more log entries than the difference that results from asking the members
	// at slightly different times.
	maxLag = 5000

	// maxFollowLag is six times the interval at which cleatctl follow reports.
	maxFollowLag = 30 * time.Second

	// minFormat is state.MinFormat. cleatctl must not link that package.
	minFormat = 9
)

// judge is the state of one call of Judge.
type judge struct {
	status  *admin.StatusResponse
	now     time.Time
	subject uint64 // the member that is being judged; 0: the cluster, or a machine without a member
	found   []Finding
}

// Finding is a problem that [Judge] has found.
type Finding struct {
	*admin.Notice
	Member uint64 // the member that has the problem; 0: the cluster, or a machine without a member
}

// Judge returns the problems in a status, which is that of an agent, of a machine that waits, or of
// a member with the statuses of all members. It does not repeat their notices.
func Judge(s *admin.StatusResponse, now time.Time) []Finding {
	j := &judge{status: s, now: now}
	if s.GetWaiting() != nil || s.GetAgent() != nil {
		j.agent()
		j.machine("this machine", s)
		return j.found
	}
	if why := s.GetSuperseded(); why != "" { // everything else follows from it
		j.add(superseded, why)
		return j.found
	}
	j.otherClusters()
	j.disks()
	j.alarms()
	j.format()
	j.follow()
	for _, m := range s.GetMembers() {
		if !m.GetAnnounced() && m.GetStatus() != nil {
			j.subject = m.GetId()
			j.member(m.GetStatus())
		}
	}
	if s.Member(s.GetMemberId()) == nil { // a joiner knows no members until it has its first checkpoint
		j.subject = s.GetMemberId()
		j.member(s)
	}
	j.subject = 0
	j.backups()
	j.foreignWriters()
	j.refusedStarts()
	j.ca()
	j.voters()
	j.limits()
	return j.found
}

func (j *judge) add(p *Problem, values ...any) {
	j.found = append(j.found, Finding{p.Finding(values...), j.subject})
}

func (j *judge) member(own *admin.StatusResponse) {
	name, raft := j.status.MemberName(j.subject), own.GetRaft()
	j.lag(name, own)
	switch {
	case raft.GetCatchingUp() && raft.GetIncomplete():
		j.add(joinedWithoutData, name)
	case raft.GetCatchingUp(): // its log has the data, as after a crash
		j.add(joinedWithoutReplay, name)
	case raft.GetReplaying():
		j.add(replaying, name)
	}
	j.space(name, own)
	if why := own.GetBackupFailure(); why != "" {
		j.add(snapshotsFail, name, why)
	}
	j.machine(name, own)
	j.clusterKey(name, own.GetClusterKey())
	j.certificate(name, own)
}

// machine judges what members, agents and waiting machines have in common.
func (j *judge) machine(name string, own *admin.StatusResponse) {
	if why := own.GetReloadFailure(); why != "" {
		j.add(reloadFailed, name, strings.TrimPrefix(why, "configuration: "))
	}
	for _, k := range own.GetKept() {
		if !k.GetTemporary() {
			j.add(keptData, name, humanize.Bytes(uint64(k.GetBytes())), k.GetPath(), k.GetName())
		}
	}
}

// lag reports a member that responds, but is behind.
func (j *judge) lag(name string, own *admin.StatusResponse) {
	lag, progress := j.status.NewestLagReport().Of(own.GetMemberId()), ""
	if sent := lag.GetCheckpointBytes(); sent > 0 {
		progress = ": " + humanize.Bytes(uint64(sent)) + " of a checkpoint were sent to it"
	} else if lacks := lag.GetLogBytes(); lacks > 0 {
		progress = ": it lacks " + humanize.Bytes(uint64(lacks)) + " of the log"
	}
	if own.GetRaft().GetFarBehind() {
		progress += "; it takes no clients meanwhile"
	}
	switch entries := j.status.Unapplied(own); {
	case own.GetSpace().GetStalled(): // its disk is reported
	case lag.GetLosing():
		j.add(lagLosing, name, progress)
	case lag != nil || own.GetRaft().GetFarBehind():
		j.add(lagShrinking, name, progress)
	case entries > maxLag:
		j.add(lagUnapplied, name, humanize.Comma(entries))
	}
}

// voters compares the number of voters with the setting. A standby is no finding.
func (j *judge) voters() {
	count, seats := j.status.Quorum().Voters, j.status.Seats()
	switch {
	case count == 0 || !j.hasLeader():
	case seats > 0 && count > seats:
		j.add(tooManyVoters, count, seats)
	case count < seats:
		j.add(tooFewVoters, count, seats)
	case count%2 == 0:
		next := "add another member (cleatctl invite), or remove one"
		if seats > 0 {
			next = fmt.Sprintf("set voters to %d, and add another member", count+1)
		}
		j.add(evenVoters, count/2, count, count+1, next)
	}
}

// refusedStarts reports members that were started twice, or with outdated data. Each member knows
// only the starts that it was told of.
func (j *judge) refusedStarts() {
	reported := map[uint64]bool{}
	for _, by := range j.status.GetMembers() {
		for _, r := range by.GetStatus().GetRefused() {
			if reported[r.GetIncarnation()] || j.status.Member(r.GetMember()) == nil {
				continue
			}
			reported[r.GetIncarnation()] = true
			name, exited := j.status.MemberName(r.GetMember()), r.GetTime().AsTime()
			if r.GetReason() == "duplicate" {
				j.add(startedTwice, name, r.GetAddress(), exited)
				continue
			}
			remove := ""
			if j.hasLeader() { // a removal needs one
				remove = fmt.Sprintf("; if the member runs nowhere else, run cleatctl member remove %x first",
					r.GetMember())
			}
			j.add(startedOutdated, name, r.GetAddress(), exited, remove)
		}
	}
}

// otherClusters reports each member of another cluster once, whichever members have found it.
func (j *judge) otherClusters() {
	type sighting struct {
		member  uint64
		stopped bool
	}
	reported := map[sighting]bool{}
	for _, by := range j.status.GetMembers() {
		for _, other := range by.GetStatus().GetOtherClusters() {
			seen := sighting{other.GetMemberId(), other.GetRelation() == "superseded"}
			if !reported[seen] {
				reported[seen] = true
				j.otherCluster(other, by.GetId())
			}
		}
	}
}

func (j *judge) otherCluster(other *admin.OtherCluster, foundBy uint64) {
	member, cluster, address := hexid.Short(other.GetMemberId()), hexid.Short(other.GetClusterId()), other.GetAddress()
	switch other.GetRelation() {
	case "superseded":
		j.add(formerMemberReturned, member, cluster, address)
	case "corrupt":
		j.add(formerMemberCorrupt, member, cluster, address)
	case "copy":
		j.add(secondClusterOnCopies, address)
	case "join":
		j.add(secondClusterInJoin, cluster, address, j.status.MemberName(foundBy))
	case "former":
		j.add(secondCluster, cluster, address, ": member "+member+" was in one cluster with this one before a recovery")
	case "snapshot":
		j.add(secondCluster, cluster, address, ", the address of a member in the backup that this one was restored from")
	default:
		j.add(secondCluster, cluster, address, ", the address of a member of this one")
	}
}

// follow reports a cluster that a take-over has fenced, or that has stopped following its source.
func (j *judge) follow() {
	d := j.status.GetDatabase()
	switch {
	case d.GetClosed():
		j.add(handedOver, hexid.Short(d.GetFencedBy()))
	case d.GetFencedBy() != 0:
		j.add(fenced, hexid.Short(d.GetFencedBy()))
	}
	switch lag := d.GetSourceLag(); {
	case d.GetSource() == 0:
	case lag == nil:
		j.add(followLagUnknown, hexid.Short(d.GetSource()))
	case lag.AsDuration() > maxFollowLag:
		j.add(followLag, hexid.Short(d.GetSource()), lag.AsDuration().Round(time.Second))
	}
}

// format asks the leader's status, because the format of a member that catches up is not yet the cluster's.
func (j *judge) format() {
	leader := j.status.Member(j.status.GetRaft().GetLeader()).GetStatus()
	if format := leader.GetDataFormat().GetCurrent(); format != 0 && format < minFormat {
		j.add(formatTooOld, format)
	}
}

func (j *judge) alarms() {
	// The leader raises the alarm for member 0 when it no longer trusts the majority's data.
	majorityInDoubt := slices.ContainsFunc(j.status.GetAlarms(), func(a *admin.Alarm) bool {
		return a.GetType() == "CORRUPT" && a.GetMember() == 0
	})
	for _, a := range j.status.GetAlarms() {
		switch name := j.status.MemberName(a.GetMember()); {
		case a.GetType() == "NOSPACE" && isShort(j.status.Member(a.GetMember()).GetStatus()): // its disk is reported
		case a.GetType() == "NOSPACE":
			j.add(alarmNoSpace, name)
		case a.GetType() != "CORRUPT":
			j.add(alarmOther, name, a.GetType())
		case a.GetMember() == 0:
			j.add(alarmCorruptCluster)
		case majorityInDoubt:
			j.add(alarmCorruptInDoubt, name)
		default:
			j.add(alarmCorrupt, name)
		}
	}
}

// agent reports at most one fault for each user of an agent.
func (j *judge) agent() {
	for _, u := range j.status.GetAgent().GetUsers() {
		expiry := u.GetCertificate().GetNotAfter().AsTime()
		switch {
		case j.now.After(expiry):
			j.add(agentExpired, u.GetName(), expiry)
		case reason.Reason(u.GetProblemReason()) == reason.AgentNeedsLogin:
			j.add(agentNeedsLogin, u.GetProblem())
		case !u.GetConnected():
			j.add(agentDisconnected, u.GetName(), u.GetProblem())
		case u.GetProblem() != "":
			j.add(agentRequestsFail, u.GetName(), u.GetProblem())
		}
		if u.GetRenewal() != "" && j.now.Before(expiry) {
			j.add(agentNotRenewed, u.GetName(), expiry, u.GetRenewal())
		}
	}
}

func (j *judge) hasLeader() bool { return j.status.GetRaft().GetLeader() != 0 }
