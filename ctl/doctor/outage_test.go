// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
)

func TestOutage_AdvisesOnlyWhatCanWork(t *testing.T) {
	sees := func(relation string, member uint64) func(*admin.StatusResponse) {
		return func(s *admin.StatusResponse) {
			s.Member(1).Status.OtherClusters = []*admin.OtherCluster{{Address: "b:2380", ClusterId: 0xc2, MemberId: member, Relation: relation}}
		}
	}
	for name, c := range map[string]struct {
		change   func(*admin.StatusResponse)
		want     string
		recovery bool
	}{
		"the majority is down": {func(*admin.StatusResponse) {}, "one (1) reaches 1 of 3 voters and needs 2; ", true},
		"a learner has the newest log": {func(s *admin.StatusResponse) {
			s.Members = append(s.Members, &admin.MemberStatus{Id: 4, Learner: true, Status: &admin.StatusResponse{Raft: &admin.Raft{Term: 4, LastTerm: 4, LastIndex: 9}}})
		}, "cleatctl recover on member 4", true},
		"a corrupt member has the newest log": {func(s *admin.StatusResponse) {
			s.Member(2).Corrupt = &admin.CorruptMember{LastTerm: 4, LastIndex: 9}
		}, "stop cleatd on two (2), which is corrupt but has the newest log", false},
		"a corrupt member has no newer log": {func(s *admin.StatusResponse) {
			s.Member(2).Corrupt = new(admin.CorruptMember)
		}, "cleatctl recover on one (1)", true},
		"a running corrupt member has an equal log": {func(s *admin.StatusResponse) {
			own := s.Member(1).Status
			own.Corrupt = true
			s.Members = append(s.Members, &admin.MemberStatus{Id: 4, Learner: true, Status: &admin.StatusResponse{Raft: own.Raft}})
		}, "cleatctl recover on member 4", true},
		"the only survivor runs and is corrupt": {func(s *admin.StatusResponse) {
			s.Member(1).Status.Corrupt = true
		}, "stop cleatd on one (1), which is corrupt", false},
		"the corrupt one of two voters has the newest log": {func(s *admin.StatusResponse) {
			s.Members = []*admin.MemberStatus{s.Member(1), s.Member(2)}
			s.Member(1).Status.Raft.LastIndex = 8
			s.Member(2).Corrupt = &admin.CorruptMember{LastTerm: 4, LastIndex: 9}
		}, "cleatctl recover on one (1)", true},
		"this member has not got its data": {func(s *admin.StatusResponse) {
			s.Raft.Incomplete, s.Member(1).Status.Raft.Incomplete = true, true
		}, "no member that responds has the cluster's data", false},
		"two voters and an announced member": {func(s *admin.StatusResponse) { s.Member(3).Announced = true }, "1 of 2 voters and needs 2; two (2) is missing", true},
		"a member was recovered":             {sees("former", 2), "two (2) was recovered as cluster c2, so do not recover this member too: run cleatctl invite at b:2380", false},
		"a machine was reinstalled":          {sees("member", 9), "do not discard this member's: the second cluster at b:2380 may be empty", true},
		"join names another cluster":         {sees("join", 9), "cleatctl recover on one (1)", true},
		"the disks were copied":              {sees("copy", 2), "cleatctl recover on one (1)", true},
		"the root CA was rotated without this member": {func(s *admin.StatusResponse) {
			s.Member(2).Unreached = "TLS handshake with member 2: x509: certificate signed by unknown authority"
		}, "run cleatctl invite there, and its command here with --discard", true},
		"the others have disk images from before a rotation": {func(s *admin.StatusResponse) {
			s.Member(2).Unreached = "TLS handshake with member 2: x509: certificate signed by unknown authority"
		}, "if only those machines were reset to old disk images, this member has the newest data", true},
		"a machine has another CA": {func(s *admin.StatusResponse) {
			s.Member(2).Unreached = "TLS handshake with member 2: x509: certificate signed by unknown authority"
		}, "if it shows another cluster or none, and they are lost for good, use cleatctl recover on one (1)", true},
		"an election": {func(s *admin.StatusResponse) {
			s.Member(2).Status = &admin.StatusResponse{Raft: new(admin.Raft)}
		}, "three (3) is missing: wait for the election", false},
		"only this member is cut off": {func(s *admin.StatusResponse) {
			s.Member(2).Status = &admin.StatusResponse{Raft: &admin.Raft{Leader: 3}}
		}, "one (1) has no leader, but other members follow three (3)", false},
	} {
		s := healthyCluster()
		s.Raft.Leader, s.Member(1).Status.Raft.Leader = 0, 0
		s.Member(2).Status, s.Member(3).Status = nil, nil
		c.change(s)
		var got string
		for _, f := range Advise(s, time.Now()) {
			got += f.String() + "\n"
		}
		if !strings.Contains(got, c.want) || strings.Contains(got, "cleatctl recover") != c.recovery ||
			c.recovery && strings.Contains(got, "do not recover") || strings.Contains(got, "member remove") || strings.Contains(got, "remove one") {
			t.Errorf("%s: want %q, got\n%s", name, c.want, got)
		}
	}
}
