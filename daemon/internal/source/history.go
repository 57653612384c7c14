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
	if p.Member.Running {
		return line[i].backups, ""
	}
	var others []string
	for _, h := range all {
		if why := p.rivals(ctx, h, line, line[i]); why != "" {
			return p.all, fmt.Sprintf("cluster %016x %s", h.cluster, why)
		}
		if !p.Member.continues(h.cluster) {
			others = append(others, fmt.Sprintf("%s (up to %s)", h.newest().name, h.newest().end))
		}
	}
	if others != nil {
		p.warn("chose cluster %016x, whose history this member has, and passed over those of drills or other restores: %s; to restore one of them, append its name",
			line[i].cluster, strings.Join(others, ", "))
	}
	return line[i].backups, ""
}

// young is the uptime below which a base is taken for the beginning of its cluster.
const young = 10 * time.Minute

// precedes reports whether the requested moment is from before h continued its parent. It is
// not enough that h lacks the moment: its older backups may have been deleted.
func (p *place) precedes(h, parent history) bool {
	first, kept := h.first(), p.Member.kept(parent.cluster)
	if p.At.Revision != 0 { // later revisions of the parent are h's too, unless a restore skipped them
		skipped := first.Revision-parent.newest().end.Revision >= minStep && !before(parent.newest().end, p.At)
		return p.At.Revision < first.Revision && (p.At.Revision <= kept || skipped)
	}
	complete := first.Revision == kept || slices.ContainsFunc(h.backups, func(c *candidate) bool {
		return c.isChain() && c.chain.Oldest() != nil && c.chain.Oldest().Uptime < young
	})
	return !p.At.Time.IsZero() && p.At.Time.Before(first.Time) && (complete || !parent.last().Before(p.At.Time))
}

const (
	// maxOverlap is how long a drill may outlast the member's cluster. After that it may be
	// the successor of a cluster that was not stopped in time.
	maxOverlap = time.Hour
	// forgotten is how long after its last backup an unrelated cluster no longer matters.
	forgotten = 7 * 24 * time.Hour
)

// rivals returns why h may have the writes that matter, although the member has another history.
//
// A drill and a successor both descend from the member's cluster, and both have higher revisions.
// They differ in that a drill begins while the cluster is still committing entries. Times are in
// whole seconds, so a tie counts as a reason. With wrong clocks, the caller's warning remains.
func (p *place) rivals(ctx context.Context, h history, line []history, chosen history) string {
	m, active := p.Member, line[0].last()
	if line[0].cluster == m.Cluster {
		active = later(active, m.active)
	}
	switch {
	case h.cluster == chosen.cluster || h.cluster == line[0].cluster:
		return ""
	case m.continues(h.cluster):
		if h.last().After(active) && chosen.cluster == line[0].cluster {
			return "has outlasted this member's, which was restored or recovered from it and may have been a drill"
		}
		return ""
	case p.At != Moment{} && !before(chosen.newest().end, p.At):
		return ""
	case m.Superseded, !h.first().Time.Before(active), h.last().Sub(active) > maxOverlap:
		return "may have replaced this member's, and have later writes"
	case h.first().Time.After(line[len(line)-1].first().Time), active.Sub(h.last()) > forgotten:
		return ""
	}
	// A member that has lost its disk founds an empty cluster, to which clients may then write.
	if l := p.ledgerOf(ctx, h.newest()); l.items != nil && !related(h.cluster, l.items.Ancestors(), m.Cluster, m.Ancestors) {
		return "is older than this member's, which does not continue it"
	}
	return ""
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
		if clusters[c.cluster] = true; c.diverged {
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
		if text += "\n  " + c.name + ": "; c.isChain() {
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
	if slices.Sort(parents); parents == nil {
		return ""
	}
	return fmt.Sprintf("; continues revision %d of cluster %s", highest, strings.Join(parents, " and "))
}
