// SPDX-License-Identifier: Apache-2.0

package files

import (
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/terminal"
)

// otherWriter names who has changed a key. An apply from another machine, another path or
// standard input counts as another client.
const otherWriter = "another client, or an apply of another file,"

// merge removes from the plan the keys that only others have changed after a
// revision. It refuses a plan that overwrites what the file's author has not seen.
func merge(s *connect.Session, f *keyfile.File, since int64, now *plan.Content, p *plan.Plan,
	applied *plan.Applied) (err error) {
	refuse := func(format string, args ...any) error {
		return fmt.Errorf("nothing was written: %s: to write this difference anyway, use --since %d or --force", fmt.Sprintf(format, args...), now.Revision)
	}
	counts := countChanges(p.Changes)
	m := plan.Merge{Ours: p.Changes}
	switch {
	case len(p.Changes) == 0 || s.CLI.Bool("force"):
		return nil
	case f.Cluster != 0 && f.Cluster != now.Cluster:
		return fmt.Errorf("nothing was written: the file is from cluster %x, and this is cluster %x: check the context, or use --force", f.Cluster, now.Cluster)
	case f.Foreign && counts.Deleted > 0 && counts.Deleted == len(now.Records)-p.Leased: // such as an error page that a download has saved
		return errors.New("nothing was written: the file has none of the stored keys, so --prune would delete all: check the file and the prefix, or use --force")
	case since > now.Revision:
		return refuse("the cluster has not reached revision %d, so it may have been restored", since)
	case since != 0 && since != now.Revision:
		m, err = p.Merge(s.CLI.Context, prefixAt(s, now.Prefix, since), applied)
		if err == nil {
			err = protectDeleted(s, &m, since, applied)
		}
	}
	var reasons []string
	if len(m.Conflicts) > 0 {
		reasons = append(reasons, fmt.Sprintf("%s changed %s after revision %d", otherWriter, plan.QuoteKeys(m.Conflicts), since))
	}
	if len(m.Conflicts) > 0 && len(m.Theirs) > 0 { // with a later --since, the whole difference is the file's
		reasons = append(reasons, "overwriting would also revert "+plan.QuoteKeys(m.Theirs))
	}
	if errors.Is(err, rpctypes.ErrCompacted) {
		reasons = append(reasons, fmt.Sprintf("revision %d was compacted, so it is unknown whether keys shown as added were deleted since", since))
	} else if err != nil {
		return err
	}
	if len(reasons) > 0 {
		return fmt.Errorf("nothing was written: %s: first copy the values and deletions that you want to keep into the file, then use --since %d or --force", strings.Join(reasons, ", and "), now.Revision)
	}
	if len(m.Ours) == 0 && !isEdited(s, f, now.Prefix, since) { // probably a restore
		return refuse("the file has no edits, and would only revert what changed after revision %d", since)
	}
	// An apply without --prune does not show the keys that others added, so --since must
	// not permit deleting them.
	var unseen []string
	for _, change := range m.Ours {
		afterExport := f.Revision != 0 && change.Seen > f.Revision
		if change.Kind == plan.Deleted && afterExport && !applied.Covers(change, f.Revision) {
			unseen = append(unseen, change.Key)
		}
	}
	if len(unseen) > 0 {
		return fmt.Errorf("nothing was written: --prune would delete %s, written after the export: omit --prune, or export again", plan.QuoteKeys(unseen))
	}
	p.Changes, p.Theirs = m.Ours, m.Theirs
	return nil
}

// isEdited reports whether the file is known to differ from the prefix at a revision.
func isEdited(s *connect.Session, f *keyfile.File, prefix string, revision int64) bool {
	base, err := readPrefix(s, prefix, revision, plan.Limit{})
	if err != nil {
		return false
	}
	p, err := base.Plan(f, s.CLI.Bool("prune"))
	return err == nil && len(p.Changes) > 0
}

// noteNextApply is for a file without a record. It names the revision that the file now matches,
// unless that would hide what others wrote after the export.
func noteNextApply(s *connect.Session, f *keyfile.File, now *plan.Content, written []int64) {
	last := written[len(written)-1]
	if last != now.Revision+int64(len(written)) {
		after, err := readPrefix(s, now.Prefix, last, plan.Limit{})
		if err != nil {
			return // the keys are written, and only the advice is missing
		}
		if p, err := after.Plan(f, s.CLI.Bool("prune")); err != nil || len(p.Changes) > 0 {
			return
		}
		now = after
	}
	if unseen := now.Unseen(f); len(unseen) > 0 {
		terminal.Note(s.CLI, "the file does not have %s, written after the export: export again before further edits", plan.QuoteKeys(unseen))
		return
	}
	terminal.Note(s.CLI, "to apply further edits of this file, use --since %d", last)
}
