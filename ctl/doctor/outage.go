// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/cleatd/cleat/admin"
)

// Outage says why a member serves no writes and linearizable reads, with the next step.
// It returns false if the member has a leader.
func Outage(s *admin.StatusResponse) (Finding, bool) {
	f, _ := outage(s)
	return f, f.What != ""
}

// outage is Outage. If the quorum may be lost for good, it also returns the advice to recover.
func outage(s *admin.StatusResponse) (_ Finding, lastResort string) {
	if why := s.GetSuperseded(); why != "" {
		return Finding{Check: "cluster", Grade: Fault, What: why}, ""
	}
	// The notice of a salvage explains why there is no leader.
	salvaging := slices.ContainsFunc(s.GetNotices(), func(n *admin.Notice) bool { return n.GetCheck() == "salvage" })
	if s.GetRaft() == nil || s.GetRaft().GetLeader() != 0 || salvaging {
		return Finding{}, ""
	}
	self := s.MemberName(s.GetMemberId())
	f := Finding{Check: "leader", Grade: Fault, What: "the cluster has no leader, so writes and linearizable reads wait"}
	voters, missing := len(votersOf(s)), missingVoters(s)
	reached, quorum := voters-len(missing), voters/2+1
	if len(missing) > 0 {
		f.What = fmt.Sprintf("the cluster has no leader: %s reaches %d of %d voters and needs %d; %s %s missing",
			self, reached, voters, quorum,
			english.WordSeries(missing, "and"), english.PluralWord(len(missing), "is", "are"))
	}
	switch leader, recovered := leaderOfOthers(s), Recovered(s); {
	case recovered != nil:
		f.Mend = fmt.Sprintf("%s was recovered as cluster %x, so do not recover this member too: "+
			"run cleatctl invite at %s, and its command here with --discard",
			s.MemberName(recovered.GetMemberId()), recovered.GetClusterId(), recovered.GetAddress())
	case leader != 0:
		f.What = fmt.Sprintf("%s has no leader, but other members follow %s", self, s.MemberName(leader))
		f.Mend = "check that these two can connect to each other's peer listeners"
	case s.GetRaft().GetIncomplete() && len(missing) == 0: // it does not know the members yet
		f.What = self + " has joined, and no leader has sent it the cluster's data yet"
		f.Mend = "run cleatctl status on another member, and fix what it reports"
	case len(missing) == 0 || reached >= quorum:
		f.Mend = "wait for the election; " +
			"if no leader is elected, check that the members can connect to each other's peer listeners"
	case secondCluster(s) == nil && slices.ContainsFunc(votersOf(s), hasUnknownCA):
		f.Mend = fmt.Sprintf("a certificate there is from a CA that this member does not know: "+
			"if only those machines were reset to old disk images, this member has the newest data "+
			"(\"Diverged data\" in docs/operate/recover.md); otherwise, if cleatctl status there shows "+
			"cluster %x, that has removed this member and rotated its root CA, "+
			"so run cleatctl invite there, and its command here with --discard", s.GetClusterId())
		lastResort = "if it shows another cluster or none, and they are lost for good, " + lastResortOf(s)
	default:
		f.Mend = "start cleatd there, or restore the connection"
		if second := secondCluster(s); second != nil { // it may be new, and this member may be the last copy
			f.Mend = fmt.Sprintf("start them with their data, and do not discard this member's: "+
				"the second cluster at %s may be empty or outdated", second.GetAddress())
		}
		lastResort = "if they are lost for good, " + lastResortOf(s)
	}
	return f, lastResort
}

// hasUnknownCA reports whether a member runs, with a certificate that the asking one cannot verify. The
// cause arrives as a string.
func hasUnknownCA(m *admin.MemberStatus) bool {
	return strings.Contains(m.GetUnreached(), x509.UnknownAuthorityError{}.Error())
}

// Recovered returns a member of this cluster that now runs a cluster of its own, or nil.
func Recovered(s *admin.StatusResponse) *admin.OtherCluster {
	for _, o := range sightings(s) {
		if o.GetRelation() == "former" && s.Member(o.GetMemberId()) != nil {
			return o
		}
	}
	return nil
}

// secondCluster returns a member of another cluster that accepts writes, or nil.
func secondCluster(s *admin.StatusResponse) *admin.OtherCluster {
	for _, o := range sightings(s) {
		if o.GetRelation() != "superseded" && o.GetRelation() != "corrupt" {
			return o
		}
	}
	return nil
}

func sightings(s *admin.StatusResponse) (all []*admin.OtherCluster) {
	for _, m := range s.GetMembers() {
		all = append(all, m.GetStatus().GetOtherClusters()...)
	}
	return all
}

func votersOf(s *admin.StatusResponse) []*admin.MemberStatus {
	return slices.DeleteFunc(slices.Clone(s.GetMembers()), func(m *admin.MemberStatus) bool {
		return m.GetLearner() || m.GetAnnounced()
	})
}

// missingVoters returns the names of the voters that do not respond.
func missingVoters(s *admin.StatusResponse) (missing []string) {
	for _, m := range votersOf(s) {
		if m.GetStatus() != nil {
			continue
		}
		name := s.MemberName(m.GetId())
		if m.GetAddress() != "" {
			name += " at " + m.GetAddress()
		}
		missing = append(missing, name)
	}
	return missing
}

// leaderOfOthers returns the leader that another member knows, or 0.
func leaderOfOthers(s *admin.StatusResponse) uint64 {
	for _, m := range s.GetMembers() {
		if leader := m.GetStatus().GetRaft().GetLeader(); leader != 0 && leader != s.GetMemberId() {
			return leader
		}
	}
	return 0
}

// lastResortOf says how to get a new cluster with the fewest lost writes.
func lastResortOf(s *admin.StatusResponse) string {
	var newest *admin.MemberStatus
	for _, m := range admin.RecoveryCandidates(s.GetMembers()) {
		if !m.GetStatus().GetRaft().GetIncomplete() && (newest == nil || admin.CompareLogs(m, newest) > 0) {
			newest = m
		}
	}
	switch {
	case newest == nil:
		return "restore a backup, because no member that responds has the cluster's data"
	case newest.IsCorrupt():
		return fmt.Sprintf("stop cleatd on %s, which is corrupt but has the newest log, "+
			"save its data with cleatd salvage, and restore that file; "+
			"a salvage may lose keys, and the entries that only this log has may be unacknowledged",
			s.MemberName(newest.GetId()))
	}
	return fmt.Sprintf("use cleatctl recover on %s, "+
		"unless another member was recovered already: a second recovery splits the cluster",
		s.MemberName(newest.GetId()))
}
