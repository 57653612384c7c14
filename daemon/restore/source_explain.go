// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/backup/s3"
	"github.com/cleatd/cleat/pki"
)

// This file explains a choice or a failure to the user. Nothing here affects what is restored.

// severalClustersError lists all histories for the user to choose from. The reason may be empty.
func (r *sourceSearch) severalClustersError(ctx context.Context, reason string) error {
	if reason != "" {
		reason = ", and " + reason
	}
	choices := r.describeChoices(ctx, r.histories()...)
	return fmt.Errorf("%w: %s has those of %d clusters%s; append the name of one after a slash. The latest is first:%s",
		ErrWhichBackup, r.Name, len(r.histories()), reason, choices)
}

// forkError lists the branches of a forked history for the user to choose from.
func (r *sourceSearch) forkError(ctx context.Context, h history) error {
	const forked = "%w: %s has those of a cluster that went back to an earlier revision; " +
		"append the name of one after a slash:%s"
	const orDeleteMarkers = "\nif only one member ran from an old disk image and the cluster lost nothing, " +
		"delete these markers there instead: %s"
	choices := r.describeChoices(ctx, h)
	if countChains(h.backups) > 1 {
		return fmt.Errorf(forked, ErrWhichBackup, r.Name, choices)
	}
	var markers []string
	for _, c := range slices.Backward(h.backups) {
		if c.diverged {
			markers = append(markers, c.name+archive.DivergedSuffix)
		}
	}
	return fmt.Errorf(forked+orDeleteMarkers, ErrWhichBackup, r.Name, choices, strings.Join(markers, ", "))
}

// describeChoices returns a line for each branch of the histories, the latest first. A line names
// the backup that has the moment, so that the same command succeeds with that name.
func (r *sourceSearch) describeChoices(ctx context.Context, histories ...history) (text string) {
	var branches [][]*candidate
	for _, h := range histories {
		branches = append(branches, h.branches()...)
	}
	slices.SortStableFunc(branches, func(a, b []*candidate) int {
		return latestDated(b).end.Time.Compare(latestDated(a).end.Time)
	})
	for _, branch := range branches {
		c := r.chooseByMoment(branch)
		text += "\n  " + c.name + ": " + r.describeBackup(ctx, c)
	}
	return text
}

func (r *sourceSearch) describeBackup(ctx context.Context, c *candidate) (text string) {
	if c.isChain() {
		text = fmt.Sprintf("%s to %s", c.start(), c.end)
	} else {
		text = fmt.Sprintf("%s, %s", c.end, humanize.Bytes(uint64(c.size)))
	}
	if c.diverged {
		text += "; may have changes that the cluster lost"
	}
	if c.cluster == r.Member.Cluster {
		text += "; this member's cluster"
	}
	return text + r.describeParent(ctx, c)
}

// maxDescribed is the size of the largest backup that is read only to tell where it comes from.
const maxDescribed = 256 << 20

// describeParent names the youngest ancestor of a backup's cluster, if that is cheap to find out.
func (r *sourceSearch) describeParent(ctx context.Context, c *candidate) string {
	if c.ledger == nil && c.size > maxDescribed {
		return ""
	}
	l := r.readLedger(ctx, c)
	if l.isUnreadable() {
		return "; cannot be read"
	}
	ancestors := l.items.Ancestors()
	var highest int64
	for _, inherited := range ancestors {
		highest = max(highest, inherited)
	}
	var parents []string // several, if one of them made no change
	for cluster, inherited := range ancestors {
		if inherited == highest {
			parents = append(parents, fmt.Sprintf("%016x", cluster))
		}
	}
	if len(parents) == 0 {
		return ""
	}
	slices.Sort(parents)
	return fmt.Sprintf("; continues revision %d of cluster %s", highest, strings.Join(parents, " and "))
}

// warnOfOtherHistories names the ancestors with writes that the member's cluster has not inherited.
// An earlier restore may have discarded them, or the data directory may be that of a drill.
func (r *sourceSearch) warnOfOtherHistories(chosen history) {
	if r.Member.Running {
		return
	}
	var others []string
	for _, h := range r.histories() {
		if h.cluster != chosen.cluster && h.end().Revision > r.Member.inheritedFrom(h.cluster) {
			others = append(others, fmt.Sprintf("%s (up to %s)", r.chooseByMoment(h.backups).name, h.end()))
		}
	}
	if len(others) > 0 {
		r.warn("chose cluster %016x, whose history this member has, and passed over backups with other writes: "+
			"%s; to restore one of them, append its name", chosen.cluster, strings.Join(others, ", "))
	}
}

// noteLaterDate sets r.datedLater if a snapshot with a lower revision than the chosen snapshot has
// a later time. A user who asks for the latest state might have expected that one.
func (r *sourceSearch) noteLaterDate(h history, chosen *candidate) {
	latest := latestDated(h.backups)
	bothAreSnapshots := !latest.isChain() && !chosen.isChain()
	if !r.hasMoment() && bothAreSnapshots && latest.end.Time.After(chosen.end.Time) {
		r.datedLater = latest.name
	}
}

// suggestAlternatives adds what can be restored instead to an error of step 3.
func (r *sourceSearch) suggestAlternatives(err error, chosen *candidate) error {
	if errors.Is(err, chain.ErrOutOfRange) {
		return fmt.Errorf("%w%s", err, r.describeOtherMoments(chosen))
	}
	if broken, ok := errors.AsType[*chain.BrokenError](err); ok {
		return r.adviseOnBrokenChain(broken)
	}
	return err
}

// describeOtherMoments continues the error about a moment that the chosen backup lacks.
func (r *sourceSearch) describeOtherMoments(chosen *candidate) string {
	var chains, earlierSnapshot, otherClusters string
	for _, c := range r.chosenHistory {
		if c == chosen {
			continue
		}
		if c.isChain() {
			chains += fmt.Sprintf("; %s has %v", c.name, c.chain.Ranges())
		} else if isBefore(c.end, r.At) {
			earlierSnapshot = fmt.Sprintf("; the closest earlier snapshot, %s, has revision %d", c.name, c.end.Revision)
		}
	}
	for _, h := range r.histories() {
		if h.cluster != chosen.cluster {
			otherClusters += fmt.Sprintf("; %s is of another cluster, whose backups are from %s to %s",
				r.chooseByMoment(h.backups).name, h.start(), h.end())
		}
	}
	return chains + earlierSnapshot + otherClusters
}

// adviseOnBrokenChain names the latest state that can be restored instead.
func (r *sourceSearch) adviseOnBrokenChain(err *chain.BrokenError) error {
	advice := "choose another moment or another backup"
	if err.Latest.Revision != 0 {
		advice = fmt.Sprintf("restore it with --at %d", err.Latest.Revision)
	}
	for _, c := range r.chosenHistory {
		if !c.isChain() && c.end.Revision > err.Latest.Revision {
			advice = fmt.Sprintf("restore the later snapshot %q, or an earlier moment", r.path(c))
		}
	}
	return settings.Refusef("%w; %s", err, advice)
}

// fixableErrors are those that the administrator can fix. The advice is empty if the error's own
// text says enough.
var fixableErrors = []struct {
	err    error
	advice string
}{
	{file.ErrNoChecksum, "; if it is such a copy, use --skip-hash-check"},
	{file.ErrNotSnapshot, "; use an uncompressed file from cleatctl snapshot save or etcdctl snapshot save"},
	{file.ErrDamaged, "; copy it again, or use an older one"},
	{backup.ErrNewerVersion, "; install a newer cleatd"},
	{backup.ErrRevisionBump, "; use a smaller --bump-revision, or move away the backup with that revision"},
	{pki.ErrNoCA, ": it is from etcd or an old version of cleat; " +
		"without --cluster-key the new cluster creates a new CA"},
	{pki.ErrClusterKey, "; --cluster-key needs the key that was in use when the newest backup was saved"},
	{pki.ErrSealed, "; copy it again, or use an older one"},
	{pki.ErrFormat, "; install a newer cleatd"},
	{ErrWhichBackup, ""},
	{chain.ErrOutOfRange, ""},
	{agefile.ErrIdentity, ""},
	{s3.ErrNoKeys, ""},
	{os.ErrNotExist, ""},
	{os.ErrPermission, ""},
}

// Advise adds the next step to an error about a source. If the administrator can fix it, the
// result wraps ErrConfig.
func Advise(err error) error {
	switch {
	case errors.Is(err, settings.ErrConfig):
		return err
	case errors.Is(err, backup.ErrNoSpace), errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("%w; free space on the disk for three times the data, and run the same command again", err)
	case errors.Is(err, context.Canceled):
		return errors.New("interrupted; nothing was restored")
	}
	for _, known := range fixableErrors {
		if errors.Is(err, known.err) {
			return settings.Refusef("%w%s", err, known.advice)
		}
	}
	return err
}
