// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// The lost members may have saved changes that the survivor never received. A backup has only
// committed entries, so a recovery from behind it drops acknowledged writes although a copy of them
// exists. The recovery is therefore refused if a backup of the member's own cluster is ahead of its
// log. The applied state cannot decide: a member that has restarted without a quorum may have
// applied only a small part of its log.
//
//   - The name of a chain's last object has an index and the digest there. The chain is ahead if the
//     log ends before that index, or has other entries up to it. This needs no identity, and covers
//     what makes no revision, such as a revocation or a removed user.
//   - The name of a snapshot has only its revision. The snapshot is ahead if the log does not reach
//     that revision. If the log ends at that revision, the index inside the snapshot decides. That of
//     an encrypted one is unknown, which causes a warning.
//
// The cluster may also have been restored or recovered elsewhere, and have gone on under another ID.
// So a backup of a cluster outside the member's lineage is ahead if its name has a revision that the
// log does not reach, unless its ledger shows that it does not descend from the member's cluster. As
// in a restore, only the operator can tell such a successor from a drill.
//
// Not covered:
//
//   - The branch of a cluster that was started from old disk images is recognized only in a chain,
//     and only while the log reaches back to the chain's end.
//   - A deposed leader's uncommitted entries may reach the revision of a snapshot that has other
//     entries. The name of the snapshot has no term, and a restarted member does not know which of its
//     entries are committed, so this looks like any survivor of a crash. A chain shows the difference.
//
// A target is often lost together with the members, so one that fails or hangs only causes a warning.
// Listing a target, comparing it and reading its revocations each have stepTimeout.

const stepTimeout = 30 * time.Second

// IgnoreBackupFlag is the flag of both commands that overrides the refusal.
const IgnoreBackupFlag = "ignore-newer-backup"

// survey is what a recovery has found in the backup targets. The zero survey has found nothing.
type survey struct {
	ends     []*BackupEnd // of all clusters
	warnings []string

	// dropsRecipients means that backup-recipients may have changed after the end of the log.
	dropsRecipients bool
}

// relation says how a backup relates to the survivor's log.
type relation int

const (
	unrelated relation = iota // it is another cluster's and not ahead, or too old to compare
	contained                 // the log has all of it
	undecided                 // it may have changes that make no revision
	ahead                     // it has entries that the log lacks
)

// surveyor compares a survivor with its backups.
type surveyor struct {
	*process.Process
	machine *state.Machine
	log     raft.LogReader
	lineage state.Lineage

	finalRevision func() int64 // after the whole log
	diskErr       error        // set by finalRevision if the member's disk has failed
}

// target is what a surveyor knows of one directory or bucket.
type target struct {
	name      string
	ends      []*BackupEnd
	err       error // of the listing
	relations map[*BackupEnd]relation
}

// surveyBackups refuses the recovery with a settings.ErrConfig, unless ignoreNewer is set. Any other
// error is a failure of the member's disk.
func surveyBackups(
	ctx context.Context, p *process.Process, machine *state.Machine, log raft.LogReader, ignoreNewer bool,
) (*survey, error) {
	view, err := machine.View()
	if err != nil {
		return nil, err
	}
	lineage, err := view.Lineage()
	if err := cmp.Or(err, view.Close()); err != nil {
		return nil, fmt.Errorf("read the lineage: %w", err)
	}
	s := &surveyor{Process: p, machine: machine, log: log, lineage: lineage}
	s.finalRevision = sync.OnceValue(func() int64 { return s.replay(ctx) })
	var targets []*target
	for _, name := range targetsOf(p.Config()) {
		targets = append(targets, &target{name: name, relations: map[*BackupEnd]relation{}})
	}
	// A hanging target must not use up the time of the other one, so each lists and compares alone.
	forEach(targets, func(t *target) {
		s.list(ctx, t)
		s.compare(ctx, t)
	})
	if s.diskErr != nil {
		p.Fail(s.diskErr)
		return nil, s.diskErr
	}
	newer := lastAhead(targets)
	if len(newer) > 0 && !ignoreNewer {
		return nil, s.refusal(newer)
	}
	found := new(survey)
	forEach(targets, func(t *target) { s.readRevocations(ctx, t) })
	for _, t := range targets {
		found.ends = append(found.ends, t.ends...)
		found.warnings = append(found.warnings, s.warnings(ctx, t)...)
	}
	if i := slices.IndexFunc(newer, func(e *BackupEnd) bool { return !s.hasRecipientsOf(e) }); i >= 0 {
		found.dropsRecipients = true
		found.warnings = append(found.warnings, fmt.Sprintf("%s may have replaced backup-recipients: "+
			"the new cluster uses only this member's setting, so check that", newer[i].Path))
	}
	return found, nil
}

func targetsOf(c *settings.Config) []string {
	distinct := slices.Compact([]string{c.ContinuousBackupTo, c.BackupTo})
	return slices.DeleteFunc(distinct, func(name string) bool { return name == "" })
}

func forEach(targets []*target, act func(*target)) {
	var wg sync.WaitGroup
	for _, t := range targets {
		wg.Go(func() { act(t) })
	}
	wg.Wait()
}

func (s *surveyor) list(ctx context.Context, t *target) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	t.ends, t.err = listBackupEnds(ctx, s.Config(), t.name, s.Dir.ClusterID())
}

func (s *surveyor) compare(ctx context.Context, t *target) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	for _, e := range t.ends {
		switch {
		case e.Cluster != s.Dir.ClusterID():
		case e.Tip != nil:
			t.relations[e] = s.relateChain(e)
		default:
			t.relations[e] = s.relateSnapshot(ctx, e)
		}
	}
	for _, e := range t.ends { // last, because these reads may use up the time
		if s.mayBeSuccessor(ctx, e) {
			t.relations[e] = ahead
		}
	}
}

// mayBeSuccessor reports whether the backup of another cluster is ahead.
func (s *surveyor) mayBeSuccessor(ctx context.Context, e *BackupEnd) bool {
	_, isInLineage := s.lineage[e.Cluster]
	isOwn := e.Cluster == s.Dir.ClusterID() // the state may not have the ID yet
	if isOwn || isInLineage || e.Revision <= s.machine.Head().Revision || e.Revision <= s.finalRevision() {
		return false
	}
	return e.Read(ctx, s.Dir.Path()) != nil || e.DescendsFrom(s.Dir.ClusterID())
}

// relateChain continues the earlier of two digests, the chain's and the state's, with the log up to
// the later one. They agree there if the log has the entries of the chain.
func (s *surveyor) relateChain(e *BackupEnd) relation {
	if e.Index > s.log.End.Index {
		return ahead
	}
	ofChain, isKnown := backups.DigestAt(s.machine, e.Tip.To)
	if !isKnown { // the state is from before the chain, so only the terms can tell
		if e.Tip.To.Term > uint32(s.log.End.Term) {
			return ahead
		}
		return unrelated
	}
	from, to := s.machine.Head(), state.Head{Index: e.Index, Digest: ofChain}
	if from.Index > to.Index {
		from, to = to, from
	}
	digest := from.Digest
	for entry, err := range s.log.Entries(from.Index, to.Index) {
		if err != nil { // the log no longer reaches back to the chain, or the recovery will fail on it
			return unrelated
		}
		digest = state.DigestAfter(digest, entry.Commands)
	}
	if digest != to.Digest {
		return ahead
	}
	return contained
}

func (s *surveyor) relateSnapshot(ctx context.Context, e *BackupEnd) relation {
	revision := s.machine.Head().Revision
	if e.Revision >= revision {
		revision = s.finalRevision()
	}
	switch {
	case e.Revision > revision:
		return ahead
	case e.Diverged:
		return unrelated
	case e.Revision < revision:
		return contained
	}
	if err := e.Read(ctx, s.Dir.Path()); err != nil {
		return undecided
	}
	if e.Index > s.log.End.Index {
		return ahead
	}
	return contained
}

// replay returns the revision after the whole log. If that cannot be found, it returns the applied
// revision, which errs on the side of a refusal.
//
// The replay writes to the member's disk. After an I/O error there, the writes of the recovery may
// hang forever, so that error counts like one of the member's own store.
func (s *surveyor) replay(ctx context.Context) int64 {
	head := s.machine.Head()
	if head.Index >= s.log.End.Index {
		return head.Revision
	}
	revision, err := repair.FinalRevision(ctx, s.Dir.Path(), datadir.ScratchPath(s.Dir.Path()), s.log)
	if errors.Is(err, syscall.EIO) {
		s.diskErr = err
	} else if err != nil {
		s.Log.Warn("cannot find the revision at the end of the log", "cause", err)
	}
	return max(revision, head.Revision)
}

// lastAhead returns of each cluster the backup with the highest revision among those that are ahead.
// Of equal revisions it prefers a chain, which is saved more often. The result is sorted by revision.
func lastAhead(targets []*target) []*BackupEnd {
	byCluster := map[uint64]*BackupEnd{}
	for _, t := range targets {
		for _, e := range t.ends {
			last := byCluster[e.Cluster]
			isLater := last == nil || e.Revision > last.Revision || e.Revision == last.Revision && e.Tip != nil &&
				(last.Tip == nil || e.Index > last.Index)
			if t.relations[e] == ahead && isLater {
				byCluster[e.Cluster] = e
			}
		}
	}
	return slices.SortedFunc(maps.Values(byCluster), func(a, b *BackupEnd) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Cluster, b.Cluster))
	})
}

// readRevocations reads the backups that may have a revocation which the log lacks, those that
// are ahead first. The others are those of other clusters: a second recovered member, or
// a drill, may have the same CA.
func (s *surveyor) readRevocations(ctx context.Context, t *target) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	for _, e := range t.ends {
		if t.relations[e] == ahead {
			_ = e.Read(ctx, s.Dir.Path()) // warnings reports it
		}
	}
	for _, e := range t.ends {
		if t.relations[e] == unrelated && !e.Encrypted {
			_ = e.Read(ctx, s.Dir.Path()) // nothing shows that it has a change which this cluster had
		}
	}
}

// warnings says what a target may have, and the new cluster will lack.
func (s *surveyor) warnings(ctx context.Context, t *target) (warnings []string) {
	warn := func(format string, args ...any) { warnings = append(warnings, fmt.Sprintf(format, args...)) }
	switch {
	case errors.Is(t.err, context.DeadlineExceeded):
		warn("%s does not respond in time, and may have later writes and revocations", t.name)
	case t.err != nil:
		warn("%s cannot be read, and may have later writes and revocations: %v", t.name, t.err)
	case len(t.relations) == 0: // as if its disk is not mounted
		warn("%s has no backup of this cluster to compare with", t.name)
	}
	for _, e := range t.ends {
		if t.relations[e] != ahead && t.relations[e] != undecided {
			continue
		}
		what := "has changes that the new cluster lacks, which may include those of users, roles and the CA"
		if t.relations[e] == undecided {
			what = "has the same revision as this member, but may have later changes of users, roles, " +
				"the CA and backup-recipients"
		}
		switch err := e.Read(ctx, s.Dir.Path()); { // it was read before
		case errors.Is(err, agefile.ErrIdentity):
			warn("%s %s; its revocations cannot be read without the identity, so repeat the recent ones", e.Path, what)
		case err != nil:
			warn("%s %s; its revocations cannot be read, so repeat the recent ones: %v", e.Path, what, err)
		default:
			warn("%s %s; only its revocations are kept", e.Path, what)
		}
	}
	return warnings
}

// hasRecipientsOf reports whether the name of a backup shows that it is for the recipients in this
// member's settings.
func (s *surveyor) hasRecipientsOf(e *BackupEnd) bool {
	own := backups.Recipients(s.Config().Recipients()).Keys().Fingerprint()
	if !e.Encrypted {
		return own == 0
	}
	return e.Tip != nil && own != 0 && e.Tip.Keys == own
}

// refusal names every cluster that is ahead, because the one override applies to all of them.
func (s *surveyor) refusal(newer []*BackupEnd) error {
	var facts []string
	example := "as after a divergence"
	for _, e := range newer {
		whose := "the backup"
		switch {
		case e.Cluster == s.Dir.ClusterID():
		case e.DescendsFrom(s.Dir.ClusterID()):
			whose = fmt.Sprintf("cluster %016x descends from this member's, and its backup", e.Cluster)
			example = "as beside the backup of a drill"
		default:
			whose = fmt.Sprintf("cluster %016x may descend from this member's, "+
				"since its backup cannot be read; that backup", e.Cluster)
			example = "as beside the backup of a drill or of an unrelated cluster"
		}
		facts = append(facts, fmt.Sprintf("%s has changes that this member's log lacks, up to %v", whose, e.Moment))
	}
	overrideIf := "this member has the right data, " + example
	if s.machine.Source() != 0 {
		overrideIf = "the source that this cluster follows still has them (a restore ends following), or " + overrideIf
	}
	last := newer[len(newer)-1]
	path := last.Path
	if len(newer) > 1 { // the restore has the identity, and asks if more than one history is left
		path = last.Target
	}
	restore := "cleatd restore " + shellWord(path)
	if slices.ContainsFunc(newer, func(e *BackupEnd) bool { return e.Encrypted }) {
		restore += " --identity identity.txt"
	}
	how := "run"
	if filepath.Clean(s.Dir.Path()) == systemd.StateDir {
		restore = "sudo " + restore
	} else {
		how = "run, with this member's settings and user"
		restore += " --data-dir " + shellWord(s.Dir.Path())
	}
	return settings.Refusef("%s, and a recovery would lose them; if %s, add --%s; "+
		"otherwise stop cleatd on all members, and %s: %s",
		strings.Join(facts, "; "), overrideIf, IgnoreBackupFlag, how, restore)
}

var plainWord = regexp.MustCompile(`^[\w./:@%+=,-]+$`)

func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// highestRevision returns the highest revision that the name of any backup shows, or zero.
func (s *survey) highestRevision() (highest int64) {
	for _, e := range s.ends {
		highest = max(highest, e.Revision)
	}
	return highest
}

// ledgerOps returns what the new cluster's ledger gets from the survey and from kept/. The machine
// must have applied the whole log.
//
// The recipients of backups may have been replaced because their identity had leaked, and the new ones
// are in a backup that cannot be read. So the cluster loses its value, as in a restore without that
// identity. It then takes the member's setting, or saves no backups and reports a fault.
func (s *survey) ledgerOps(machine *state.Machine, dir *datadir.Dir) ([]state.Op, error) {
	view, err := machine.View()
	if err != nil {
		return nil, err
	}
	own := state.LedgerCopy{}
	if err := cmp.Or(view.Ledger(own.Put), view.Close()); err != nil {
		return nil, fmt.Errorf("read the ledger: %w", err)
	}
	items := missingRevocations(own, dir, s.ends)
	if agreed := backups.AgreementOf(own); s.dropsRecipients && agreed.Version > 0 {
		items = append(items, backups.Agreement{Version: agreed.Version + 1}.Item())
	}
	var ops []state.Op
	for _, i := range items {
		value := append([]byte{}, i.Value...) // nil would delete the item
		ops = append(ops, state.Op{Bucket: i.Bucket, Key: i.Key, Value: value, Expires: i.Expires})
	}
	return ops, nil
}
