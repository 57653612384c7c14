// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/health"
)

// Advise returns the problems in a status that has those of all members, faults first. To the
// findings of package health it adds the members that are missing, and the differences between members.
func Advise(s *admin.StatusResponse, now time.Time) Findings {
	var judged Findings
	for _, finding := range health.Judge(s, now) {
		judged.relay("", finding.Notice)
	}
	if s.GetSuperseded() != "" { // everything else follows from it
		return judged
	}
	var f Findings
	down, lastResort := outage(s)
	if lastResort != "" {
		down.Mend += "; " + lastResort
	}
	if down.What != "" {
		f = append(f, down)
	}
	if waiting := s.GetWaiting(); waiting != nil {
		f.relay("", waiting)
	}
	f = append(f, judged...)
	for _, m := range s.GetMembers() {
		f.member(s, m)
	}
	f.differences(s)
	slices.SortStableFunc(f, func(a, b Finding) int {
		return strings.Compare(string(a.Grade), string(b.Grade)) // "fault" < "warning"
	})
	return f
}

// relay adds problems of the table in package health, with a prefix before each text.
func (f *Findings) relay(prefix string, notices ...*admin.Notice) {
	for _, n := range notices {
		grade := Warning
		if n.GetFault() {
			grade = Fault
		}
		*f = append(*f, Finding{
			Check: n.GetCheck(), Grade: grade, What: prefix + n.GetWhat(), Mend: n.GetAdvice(), Code: n.GetCode(),
		})
	}
}

// member reports a member that has sent no status, and relays the notices of one that has.
func (f *Findings) member(s *admin.StatusResponse, m *admin.MemberStatus) {
	name := s.MemberName(m.GetId())
	switch {
	case m.GetAnnounced():
		f.add(Warning, "member",
			fmt.Sprintf("run the command that cleatctl invite --member %x prints on its machine", m.GetId())+
				withLeader(s, ", or remove it with cleatctl member remove %x", m.GetId()),
			"%s was added but has not joined yet", name)
	case m.GetStatus() == nil:
		f.add(Fault, "member", "on its machine, check systemctl status cleatd and cleatctl doctor"+
			withLeader(s, "; if it is lost for good, run cleatctl member remove %x", m.GetId()),
			"%s is unreachable from this member (%s)", name, m.GetUnreached())
	default:
		f.relay(name+" reports: ", m.GetStatus().GetNotices()...)
	}
}

// withLeader returns advice to change the membership only if that is possible.
func withLeader(s *admin.StatusResponse, format string, args ...any) string {
	if s.GetRaft().GetLeader() == 0 {
		return ""
	}
	return fmt.Sprintf(format, args...)
}
