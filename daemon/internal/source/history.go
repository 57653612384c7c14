// SPDX-License-Identifier: Apache-2.0

package source

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/state"
)

// history is the backups of one cluster. Every restore, recovery and drill adds one to a place.
type history struct {
	cluster uint64
	backups []*candidate // the oldest first
}

func (h history) newest() *candidate { return h.backups[len(h.backups)-1] }

// last is the latest time in its backups.
func (h history) last() time.Time { return latestDated(h.backups).end.Time }

// first is the moment of its oldest backup. Earlier ones may have been deleted.
func (h history) first() Moment {
	first := h.backups[0].start()
	for _, c := range h.backups {
		if start := c.start(); start.Time.Before(first.Time) {
			first.Time = start.Time
		}
		first.Revision = min(first.Revision, c.start().Revision)
	}
	return first
}

// A cluster that was restored or recovered from another one is its successor if that one had
// ended when it began. Otherwise it ran beside it, as a drill does. Nothing else tells the two
// apart, and a wrong guess loses writes or certificates. So only a successor stands in for its
// ancestor, whether for the keys ([place.rivals]) or for the CA ([place.successors]).
//
// Times are in whole seconds, and a restore may take less than one.
func succeeds(began, ended time.Time) bool { return ended.Sub(began) < time.Second }

// ended returns the last time at which the cluster of a history is known to have run.
func (p *place) ended(h history) time.Time {
	if h.cluster == p.Member.Cluster {
		return later(h.last(), p.Member.active)
	}
	return h.last()
}

// began returns a time by which the cluster of a history existed.
func (p *place) began(h history) time.Time {
	if m := p.Member; h.cluster == m.Cluster && !m.began.IsZero() && m.began.Before(h.first().Time) {
		return m.began
	}
	return h.first().Time
}

// historyOf returns the history that has a backup, which may be all that is known of it.
func (p *place) historyOf(c *candidate) history {
	for _, h := range p.histories() {
		if h.cluster == c.cluster {
			return h
		}
	}
	return history{c.cluster, []*candidate{c}}
}

// histories returns those of the place, the one with the latest backup first.
func (p *place) histories() (all []history) {
	for _, c := range p.all {
		i := slices.IndexFunc(all, func(h history) bool { return h.cluster == c.cluster })
		if i < 0 {
			i, all = len(all), append(all, history{cluster: c.cluster})
		}
		all[i].backups = append(all[i].backups, c)
	}
	slices.SortStableFunc(all, func(a, b history) int { return b.last().Compare(a.last()) })
	return all
}

// line returns the histories of the member's cluster and of its ancestors, the youngest first.
func (p *place) line(ctx context.Context) []history {
	m, all := &p.Member, p.histories()
	own := slices.IndexFunc(all, func(h history) bool { return h.cluster == m.Cluster })
	if m.Ancestors == nil && own >= 0 && len(all) > 1 {
		m.Ancestors = p.ledgerOf(ctx, all[own].newest()).items.Ancestors()
	}
	line := slices.DeleteFunc(all, func(h history) bool { return !m.continues(h.cluster) })
	slices.SortStableFunc(line, func(a, b history) int { return cmp.Compare(m.kept(b.cluster), m.kept(a.cluster)) })
	return line
}

// continues reports whether a cluster is the member's, or one of its ancestors.
func (m *Member) continues(cluster uint64) bool {
	_, isAncestor := m.Ancestors[cluster]
	return isAncestor || cluster == m.Cluster
}

// kept returns the last revision of such a cluster that the member's has.
func (m *Member) kept(cluster uint64) int64 {
	if cluster == m.Cluster {
		return maxRevision
	}
	return m.Ancestors[cluster]
}

// chooseHistory returns the backups of the member's cluster, or of the ancestor that has the
// moment. It returns all backups if a person must choose, with the reason if there is a member.
func (p *place) chooseHistory(ctx context.Context) (_ []*candidate, why string) {
	all, line := p.histories(), p.line(ctx)
	if len(all) < 2 || len(line) == 0 {
		return p.all, ""
	}
	i := 0
	for i+1 < len(line) && p.precedes(line[i], line[i+1]) {
		i++
	}
	if i+1 < len(line) && p.isBefore(line[i]) {
		return p.all, fmt.Sprintf("that time is between the last backup of cluster %016x and the first of cluster %016x", line[i+1].cluster, line[i].cluster)
	}
	var others []string
	for _, h := range all {
		if why := p.rivals(ctx, h, line, line[i]); why != "" {
			return p.all, fmt.Sprintf("cluster %016x %s", h.cluster, why)
		}
		if !p.Member.Running && (!p.Member.continues(h.cluster) || p.leavesBehind(h, line[i])) {
			others = append(others, fmt.Sprintf("%s (up to %s)", h.newest().name, h.newest().end))
		}
	}
	if others != nil {
		p.warn("chose cluster %016x, whose history this member has, and passed over others, such as those of drills or from before a restore: %s; to restore one of them, append its name",
			line[i].cluster, strings.Join(others, ", "))
	}
	return line[i].backups, ""
}

// leavesBehind reports whether the ancestor h has recent writes that the member's cluster lacks.
// A point-in-time restore discards such writes on purpose, but a drill is indistinguishable from it.
func (p *place) leavesBehind(h, chosen history) bool {
	return h.cluster != chosen.cluster && h.newest().end.Revision > p.Member.kept(h.cluster) && chosen.last().Sub(h.last()) <= forgotten
}

// precedes reports whether the requested moment is from before h continued its parent. It is
// not enough that h lacks the moment: it may have run without backups, or they were deleted.
// A time after the parent's end is therefore the parent's only if no key has changed between them.
func (p *place) precedes(h, parent history) bool {
	first, end, kept := h.first(), parent.newest().end, p.Member.kept(parent.cluster)
	if p.At.Revision != 0 { // later revisions of the parent are h's too, unless a restore skipped them
		skipped := first.Revision-end.Revision >= minStep && !before(end, p.At)
		return p.At.Revision < first.Revision && (p.At.Revision <= kept || skipped)
	}
	unchanged := first.Revision == kept && end.Revision == kept
	return p.isBefore(h) && (unchanged || !parent.last().Before(p.At.Time))
}

// isBefore reports whether the request is for a time before the backups of h.
func (p *place) isBefore(h history) bool {
	return !p.At.Time.IsZero() && p.At.Time.Before(h.first().Time)
}

const (
	// maxOverlap is how long a drill may outlast the member's cluster. After that it may be
	// the successor of a cluster that was not stopped in time.
	maxOverlap = time.Hour
	// forgotten is how long a cluster must outlast another one to be taken for production anyway.
	forgotten = 7 * 24 * time.Hour
)

// rivals returns why h may have the writes that matter, although the member has another history.
// With wrong clocks, the caller's warning remains.
func (p *place) rivals(ctx context.Context, h history, line []history, chosen history) string {
	m, own := p.Member, line[0]
	active := p.ended(own)
	recent := active.Sub(h.last()) <= forgotten
	switch {
	case h.cluster == chosen.cluster || h.cluster == own.cluster:
		return ""
	case !m.continues(h.cluster) && p.isCloser(h, chosen):
		return "is closer to that moment than this member's"
	case m.Running:
		return ""
	case m.continues(h.cluster):
		if chosen.cluster == own.cluster && recent && !succeeds(p.began(own), h.last()) {
			return "ran beside this member's, which was restored or recovered from it and may have been a drill"
		}
		return ""
	case recent && !h.first().Time.After(line[len(line)-1].first().Time) && p.isUnrelated(ctx, h):
		// A member that has lost its disk founds an empty cluster, to which clients may then write.
		return "is older than this member's, which does not continue it"
	case p.At != Moment{} && !before(chosen.newest().end, p.At):
		return ""
	case m.Superseded, succeeds(h.first().Time, active), h.last().Sub(active) > maxOverlap:
		return "may have replaced this member's, and have later writes"
	}
	return ""
}

// isCloser reports whether the chosen history lacks the requested moment, and h has it or has
// writes between the chosen one's end and it.
func (p *place) isCloser(h, chosen history) bool {
	if at := p.At.Revision; at != 0 {
		has := func(h history) bool { return h.first().Revision <= at && at <= h.newest().end.Revision }
		return has(h) && !has(chosen)
	}
	at, end := p.At.Time, p.ended(chosen)
	if at.IsZero() || at.Before(h.first().Time) {
		return false
	}
	if at.Before(chosen.first().Time) {
		return !at.After(h.last())
	}
	stillRuns := p.Member.Running && chosen.cluster == p.Member.Cluster // an idle cluster saves nothing
	return !stillRuns && at.After(end) && h.last().After(end)
}

func (p *place) isUnrelated(ctx context.Context, h history) bool {
	l := p.ledgerOf(ctx, h.newest())
	return l.items != nil && !related(h.cluster, l.items.Ancestors(), p.Member.Cluster, p.Member.Ancestors)
}

// successors returns the histories that followed the backup's one after the other, and when the
// last one ended. Of those that ran beside each other, it prefers the member's and its ancestors.
func (p *place) successors(ctx context.Context, c *candidate, ancestors state.Lineage) (next []history, end time.Time) {
	line, others := p.line(ctx), p.histories()
	slices.Reverse(line)
	slices.SortStableFunc(others, func(a, b history) int { return a.first().Time.Compare(b.first().Time) })
	end = p.ended(p.historyOf(c))
	seen := map[uint64]bool{c.cluster: true}
	for _, h := range slices.Concat(line, others) {
		if seen[h.cluster] || !succeeds(p.began(h), end) || isMixed(h.backups) {
			continue
		}
		seen[h.cluster] = true
		if related(h.cluster, p.newestOf(ctx, h.backups).items.Ancestors(), c.cluster, ancestors) {
			next, end = append(next, h), p.ended(h)
		}
	}
	return next, end
}

// refuseMixture refuses to choose between clusters, and between the histories of a cluster
// that has lost changes.
func (p *place) refuseMixture(ctx context.Context, all []*candidate, why string) error {
	if len(all) == 0 {
		return fmt.Errorf("%w: %s has none; name the folder or the file of a backup", ErrWhich, p.Name)
	}
	if !isMixed(all) {
		return nil
	}
	var markers []string
	clusters, chains := map[uint64]bool{}, 0
	for _, c := range slices.Backward(all) {
		clusters[c.cluster] = true
		if c.diverged {
			markers = append(markers, c.name+archive.DivergedSuffix)
		} else if c.isChain() {
			chains++
		}
	}
	choice := p.describeChoice(ctx, all)
	if why != "" {
		why = ", and " + why
	}
	const forked = "%w: %s has those of a cluster that went back to an earlier revision; append the name of one:%s"
	switch {
	case len(clusters) > 1:
		return fmt.Errorf("%w: %s has those of %d clusters%s; append the name of one. The latest is first:%s", ErrWhich, p.Name, len(clusters), why, choice)
	case chains > 1:
		return fmt.Errorf(forked, ErrWhich, p.Name, choice)
	}
	return fmt.Errorf(forked+"\nif only one member ran from an old disk image and the cluster lost nothing, delete these markers there instead: %s",
		ErrWhich, p.Name, choice, strings.Join(markers, ", "))
}

func isMixed(all []*candidate) bool {
	chains := 0
	for _, c := range all {
		if c.isChain() {
			chains++
		}
		if chains > 1 || c.cluster != all[0].cluster || c.diverged != all[0].diverged {
			return true
		}
	}
	return false
}

// describeChoice returns a line for each chain, and for the newest snapshot of each history.
func (p *place) describeChoice(ctx context.Context, all []*candidate) (text string) {
	var choice []*candidate
	for _, c := range slices.Backward(all) {
		if c.isChain() || !slices.ContainsFunc(choice, func(o *candidate) bool { return !o.isChain() && o.cluster == c.cluster && o.diverged == c.diverged }) {
			choice = append(choice, c)
		}
	}
	slices.SortStableFunc(choice, func(a, b *candidate) int { return b.end.Time.Compare(a.end.Time) })
	for _, c := range choice {
		text += "\n  " + c.name + ": "
		if c.isChain() {
			text += fmt.Sprintf("%s to %s", c.start(), c.end)
		} else {
			text += fmt.Sprintf("%s, %s", c.end, humanize.Bytes(uint64(c.size)))
		}
		if c.diverged {
			text += "; may have changes that the cluster lost"
		}
		if c.cluster == p.Member.Cluster {
			text += "; this member's cluster"
		}
		text += p.describeOrigin(ctx, c)
	}
	return text
}

// maxDescribed is the size of the largest backup that is read only to tell where it comes from.
const maxDescribed = 256 << 20

func (p *place) describeOrigin(ctx context.Context, c *candidate) string {
	var ancestors state.Lineage
	if c.ledger != nil || c.size <= maxDescribed {
		ancestors = p.ledgerOf(ctx, c).items.Ancestors()
	}
	var parents []string
	var highest int64
	for cluster, kept := range ancestors {
		if kept > highest {
			parents, highest = nil, kept
		}
		if kept == highest { // several, if one of them made no change
			parents = append(parents, fmt.Sprintf("%016x", cluster))
		}
	}
	slices.Sort(parents)
	if parents == nil {
		return ""
	}
	return fmt.Sprintf("; continues revision %d of cluster %s", highest, strings.Join(parents, " and "))
}
