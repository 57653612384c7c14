// SPDX-License-Identifier: Apache-2.0

package health

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/usertext"
)

// LimitState tells how close a team is to a limit.
type LimitState int

// The states of a limit, from the best to the worst.
const (
	LimitOK LimitState = iota
	LimitNear
	LimitReached
)

func (s LimitState) String() string { return [...]string{"ok", "near", "reached"}[s] }

const (
	// nearLimit is the fraction of a limit from which its use is reported.
	nearLimit = 0.8

	// maxSubjectBytes keeps a long prefix from filling a screen or a label.
	maxSubjectBytes = 256
)

// limitProblems has the problem of each kind of limit and state.
var limitProblems = map[admin.LimitUse_Kind][3]*Problem{
	admin.LimitUse_QUOTA:      {LimitNear: prefixNearQuota, LimitReached: prefixAtQuota},
	admin.LimitUse_WRITE_RATE: {LimitNear: roleNearRate, LimitReached: roleAtRate},
	admin.LimitUse_BYTE_RATE:  {LimitNear: roleNearRate, LimitReached: roleAtRate},
	admin.LimitUse_LEASES:     {LimitNear: userNearLeases, LimitReached: userAtLeases},
}

// Limit is the use of a limit. Status, top, du and the metrics all judge and name it by these methods.
type Limit struct {
	*admin.LimitUse
	Member string // the name of the member that measured it; empty for a quota, which is the cluster's
}

// Limits returns the limits in a status, sorted by kind, subject and member. Every member counts
// each quota, so the count of the one that has applied the most stands for all.
func Limits(s *admin.StatusResponse) (all []Limit) {
	var statuses []*admin.StatusResponse
	for _, m := range s.GetMembers() {
		statuses = append(statuses, m.GetStatus())
	}
	slices.SortStableFunc(statuses, func(a, b *admin.StatusResponse) int {
		return cmp.Compare(b.GetRaft().GetApplied(), a.GetRaft().GetApplied())
	})
	counted := map[string]bool{}
	for _, own := range statuses {
		name := cmp.Or(s.Member(own.GetMemberId()).GetName(), hexid.Short(own.GetMemberId()))
		for _, use := range own.GetLimits() {
			if use.GetKind() != admin.LimitUse_QUOTA {
				all = append(all, Limit{use, name})
			} else if prefix := string(use.GetSubject()); !counted[prefix] {
				counted[prefix] = true
				all = append(all, Limit{LimitUse: use})
			}
		}
	}
	slices.SortFunc(all, func(a, b Limit) int { return cmp.Or(a.compare(b), cmp.Compare(a.Member, b.Member)) })
	return all
}

func (l Limit) compare(other Limit) int {
	return cmp.Or(cmp.Compare(l.GetKind(), other.GetKind()), slices.Compare(l.GetSubject(), other.GetSubject()))
}

// KindName returns quota, write_rate, byte_rate or leases.
func (l Limit) KindName() string { return strings.ToLower(l.GetKind().String()) }

// Name returns the prefix, role or user as printable text, which differs for different subjects.
func (l Limit) Name() string {
	subject := l.GetSubject()
	if len(subject) == 0 && l.GetKind() == admin.LimitUse_QUOTA { // an agent has removed the prefix
		return "(your namespace)"
	}
	if len(subject) <= maxSubjectBytes {
		return cmp.Or(usertext.Printable(string(subject)), `""`)
	}
	sum := sha256.Sum256(subject)
	return fmt.Sprintf("%q…%x", subject[:maxSubjectBytes], sum[:8])
}

// Fraction returns the used part of the limit, which may exceed 1.
func (l Limit) Fraction() float64 { return float64(l.GetUsed()) / float64(max(l.GetLimit(), 1)) }

// State judges the use.
func (l Limit) State() LimitState {
	switch {
	case l.GetReached():
		return LimitReached
	case l.Fraction() >= nearLimit:
		return LimitNear
	}
	return LimitOK
}

// Amount formats a number in the unit of the limit.
func (l Limit) Amount(n int64) string {
	switch l.GetKind() {
	case admin.LimitUse_QUOTA:
		return humanize.Bytes(uint64(n))
	case admin.LimitUse_WRITE_RATE:
		return humanize.Comma(n) + " writes/s"
	case admin.LimitUse_BYTE_RATE:
		return humanize.Bytes(uint64(n)) + "/s"
	}
	return humanize.Comma(n)
}

// Problem returns the row of the table for the state. It is nil if the limit is far, or of a kind
// that only a later version knows.
func (l Limit) Problem() *Problem { return limitProblems[l.GetKind()][l.State()] }

// Finding describes the problem, or returns nil if there is none.
func (l Limit) Finding() *admin.Notice {
	name, used, limit := l.Name(), l.Amount(l.GetUsed()), l.Amount(l.GetLimit())
	switch l.Problem() {
	case prefixNearQuota:
		return prefixNearQuota.Finding(name, used, limit)
	case prefixAtQuota:
		return prefixAtQuota.Finding(name, limit)
	case roleNearRate:
		return roleNearRate.Finding(name, limit, l.Member)
	case roleAtRate:
		return roleAtRate.Finding(name, limit, l.Member)
	case userNearLeases:
		return userNearLeases.Finding(name, used, limit, l.Member)
	case userAtLeases:
		return userAtLeases.Finding(name, used, l.Member)
	}
	return nil
}

// limits reports each limit once, with all members at which it is in its worst state.
func (j *judge) limits() {
	var worst []Limit
	for _, l := range Limits(j.status) {
		switch last := len(worst) - 1; {
		case l.Problem() == nil:
		case last < 0 || worst[last].compare(l) != 0:
			worst = append(worst, l)
		case l.State() > worst[last].State():
			worst[last] = l
		case l.State() == worst[last].State():
			worst[last].Member += ", " + l.Member
		}
	}
	for _, l := range worst {
		j.found = append(j.found, Finding{Notice: l.Finding()})
	}
}
