// SPDX-License-Identifier: Apache-2.0

package source

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/state"
)

func minute(n int) time.Time { return time.Date(2026, 6, 1, 0, n, 0, 0, time.UTC) }

// span is a cluster with two snapshots: of a revision at the first minute, and ten later at the last.
type span struct {
	cluster     uint64
	revision    int64
	first, last int
	ancestors   state.Lineage
}

func restoreOf(request Request, spans ...span) *restore {
	r := &restore{Request: request}
	for _, s := range spans {
		items := state.LedgerCopy{}
		_ = s.ancestors.Encode(func(key, value []byte) error {
			items.Set(state.LedgerItem{Bucket: "lineage", Key: key, Value: value})
			return nil
		})
		for i, at := range []int{s.first, s.last} {
			c := snapshotCandidate(archive.Backup{Cluster: s.cluster, Revision: s.revision + 10*int64(i),
				Time: minute(at)})
			c.ledger = newLedger(c.name, items)
			r.backups = insert(r.backups, c)
		}
	}
	return r
}

func TestChoose_History(t *testing.T) {
	of1 := state.Lineage{1: 15}
	production := span{1, 10, 0, 100, nil}
	drill, longDrill := span{2, 2e9, 50, 110, of1}, span{2, 2e9, 50, 300, of1}
	successor, foreign := span{3, 3e9, 120, 200, of1}, span{4, 5, 20, 100, nil}
	siblings := []span{production, successor, {6, 4e9, 210, 220, of1}}
	for name, c := range map[string]struct {
		member Member
		at     Moment
		spans  []span
		want   uint64 // zero: it refuses
	}{
		"no member": {
			Member{}, Moment{}, []span{production, drill}, 0,
		},
		"an unknown cluster": {
			Member{Cluster: 9}, Moment{}, []span{production, drill}, 0,
		},
		"a drill that outlasts production": {
			Member{Cluster: 1}, Moment{}, []span{production, drill}, 1,
		},
		"one that outlasts it by hours": {
			Member{Cluster: 1}, Moment{}, []span{production, longDrill}, 0,
		},
		"a drill while production was idle": {
			Member{Cluster: 1, active: minute(190)}, Moment{}, []span{production, successor}, 1,
		},
		"a foreign writer": {
			Member{Cluster: 1}, Moment{}, []span{production, foreign}, 1,
		},
		"a member from before a restore": {
			Member{Cluster: 1}, Moment{}, []span{production, successor}, 0,
		},
		"a superseded member": {
			Member{Cluster: 1, Superseded: true}, Moment{}, []span{production, drill}, 0,
		},
		"an old member, and its own moment": {
			Member{Cluster: 1}, Moment{Revision: 12}, []span{production, successor}, 1,
		},
		"an old member, and a later moment": {
			Member{Cluster: 1}, Moment{Time: minute(150)}, []span{production, successor}, 0,
		},
		"undo, whatever else there is": {
			Member{Cluster: 1, Running: true}, Moment{}, []span{production, longDrill, successor}, 1,
		},
		"a restored member": {
			Member{Cluster: 3}, Moment{}, []span{production, drill, successor}, 3,
		},
		"one that has saved no backup": {
			Member{Cluster: 9, Ancestors: of1}, Moment{}, []span{production, drill}, 1,
		},
		"its parent, not its grandparent": {
			Member{Cluster: 9, Ancestors: state.Lineage{1: 15, 3: 3e9}}, Moment{}, []span{production, successor}, 3,
		},
		"a drill without backups, outdated": {
			Member{Cluster: 9, Ancestors: of1, active: minute(300)}, Moment{}, []span{production, successor}, 0,
		},
		"the directory of an earlier drill": {
			Member{Cluster: 2}, Moment{}, []span{production, {2, 2e9, 50, 60, of1}}, 0,
		},
		"a cluster founded on a lost disk": {
			Member{Cluster: 5}, Moment{}, []span{production, {5, 2, 110, 120, nil}}, 0,
		},
		"a drill that outlived production": {
			Member{Cluster: 2}, Moment{}, []span{production, drill}, 0,
		},
		"the same, and a time that both have": {
			Member{Cluster: 2}, Moment{Time: minute(70)}, []span{production, drill}, 0,
		},
		"a drill that saved its backups late": {
			Member{Cluster: 3, began: minute(90)}, Moment{}, []span{production, successor}, 0,
		},
		"an overlap of weeks ago": {
			Member{Cluster: 2}, Moment{}, []span{production, {2, 2e9, 50, 20000, of1}}, 2,
		},
		"a restore within a second": {
			Member{Cluster: 3}, Moment{}, []span{production, {3, 3e9, 100, 200, of1}}, 3,
		},
		"a time in a sibling": {
			Member{Cluster: 6}, Moment{Time: minute(150)}, siblings, 0,
		},
		"a time after its last write": {
			Member{Cluster: 6, Ancestors: state.Lineage{1: 4e9}}, Moment{Time: minute(205)}, siblings, 0,
		},
		"undo to a time in a sibling": {
			Member{Cluster: 6, Running: true}, Moment{Time: minute(150)}, siblings, 0,
		},
		"undo to a revision in a sibling": {
			Member{Cluster: 6, Running: true}, Moment{Revision: 3e9 + 5}, siblings, 0,
		},
		"a time before both siblings": {
			Member{Cluster: 6}, Moment{Time: minute(90)}, siblings, 1,
		},
		"undo to an idle time, with a drill": {
			Member{Cluster: 1, Running: true}, Moment{Time: minute(105)}, []span{production, drill}, 1,
		},
		"a lost disk, and a revision of both": {
			Member{Cluster: 5}, Moment{Revision: 11}, []span{production, {5, 2, 110, 120, nil}}, 0,
		},
		"a lost disk, and an earlier time": {
			Member{Cluster: 5}, Moment{Time: minute(105)}, []span{production, {5, 2, 110, 120, nil}}, 0,
		},
		"a revision before the restore": {
			Member{Cluster: 3}, Moment{Revision: 12}, []span{production, successor}, 1,
		},
		"a revision that the restore undid": {
			Member{Cluster: 3}, Moment{Revision: 18}, []span{production, successor}, 1,
		},
		"a time before the restore": {
			Member{Cluster: 3, Running: true}, Moment{Time: minute(90)}, []span{production, successor}, 1,
		},
		"a time whose backups were deleted": {
			Member{Cluster: 3}, Moment{Time: minute(110)}, []span{production, successor}, 0,
		},
		"a time in an outage without writes": {
			Member{Cluster: 3, began: minute(105), Ancestors: state.Lineage{1: 20}}, Moment{Time: minute(110)},
			[]span{production, {3, 20, 120, 200, of1}}, 1,
		},
		"a time before the first backup": {
			Member{Cluster: 3, began: minute(105), Ancestors: state.Lineage{1: 30}}, Moment{Time: minute(110)},
			[]span{production, {3, 30, 120, 200, of1}}, 0,
		},
		"a revision that both clusters have": {
			Member{Cluster: 3}, Moment{Revision: 18}, []span{production, {3, 30, 120, 200, of1}}, 3,
		},
	} {
		chosen, err := restoreOf(Request{Member: c.member, At: c.at}, c.spans...).chooseBackup(t.Context())
		if c.want == 0 && !errors.Is(err, ErrWhich) || c.want != 0 && (err != nil || chosen.cluster != c.want) {
			t.Errorf("%s: %+v, %v, want cluster %d", name, chosen, err, c.want)
		}
	}
}

// The cases are those of the example in the package comment, with minutes since 09:00.
func TestChoose_ExampleOfThePackageComment(t *testing.T) {
	const a, b, d = 0xa, 0xb, 0xd
	spans := []span{
		{a, 10, 0, 120, nil},
		{d, 2e9, 60, 90, state.Lineage{a: 12}},
		{b, 3e9, 150, 240, state.Lineage{a: 20}},
	}
	for _, c := range []struct {
		member  uint64
		at      Moment
		want    uint64
		refusal string
	}{
		{member: b, want: b},
		{member: b, at: Moment{Time: minute(75)}, want: a},
		{member: b, at: Moment{Time: minute(135)}, refusal: "is between the last backup"},
		{member: a, at: Moment{Time: minute(75)}, want: a},
		{member: a, refusal: "may have replaced this member's"},
		{member: d, refusal: "may have replaced this member's"}, // the first of two reasons
		{member: 0, refusal: "of 3 clusters; append"},
	} {
		r := restoreOf(Request{Member: Member{Cluster: c.member}, At: c.at}, spans...)
		chosen, err := r.chooseBackup(t.Context())
		if c.refusal != "" {
			if !errors.Is(err, ErrWhich) || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("%+v: %v", c, err)
			}
			continue
		}
		must(t, err)
		successors, _ := r.succession(t.Context(), chosen, chosen.ledger.items.Ancestors())
		withCA := chosen.cluster
		for _, h := range successors {
			withCA = h.cluster
		}
		if chosen.cluster != c.want || withCA != b {
			t.Errorf("%+v: the keys of cluster %x, and the CA of %x", c, chosen.cluster, withCA)
		}
	}
}

func TestMergeRevocations_ReadsEveryHistory(t *testing.T) {
	r := restoreOf(Request{}, span{1, 10, 0, 100, nil}, span{2, 2e9, 120, 200, nil}, span{3, 5, 130, 140, nil},
		span{4, 4e9, 0, 1, nil})
	read := map[uint64]bool{}
	for _, c := range r.backupsWithLastRevocations(t.Context(), highestRevision(r.historyOf(&candidate{cluster: 2}).backups)) {
		read[c.cluster] = true
	}
	if len(read) != 4 {
		t.Errorf("it reads the clusters %v", read)
	}
	if last := r.backupsWithLastRevocations(t.Context(), &candidate{ledger: newLedger("etcd.db", nil)}); last != nil {
		t.Errorf("beside a snapshot of etcd, it reads %v", last)
	}
}

func TestChoose_DescribesHistoriesByTime(t *testing.T) {
	spans := []span{{1, 10, 0, 100, nil}, {2, 2e9, 50, 60, state.Lineage{1: 15}}}
	_, err := restoreOf(Request{}, spans...).chooseBackup(t.Context())
	lines := strings.Split(fmt.Sprint(err), "\n")
	if len(lines) != 3 || !strings.Contains(lines[1], "revision 20 of") ||
		!strings.HasSuffix(lines[2], "continues revision 15 of cluster 0000000000000001") {
		t.Error(err)
	}
	r := restoreOf(Request{Member: Member{Cluster: 1}}, spans...)
	_, err = r.chooseBackup(t.Context())
	if err != nil || !strings.Contains(fmt.Sprint(r.warnings), "cleat-0000000000000002-") {
		t.Errorf("the drill is passed over silently: %q, %v", r.warnings, err)
	}
	r = restoreOf(Request{Member: Member{Cluster: 2}}, spans[0], span{2, 2e9, 120, 200, state.Lineage{1: 15}})
	_, err = r.chooseBackup(t.Context())
	if err != nil || !strings.Contains(fmt.Sprint(r.warnings), "cleat-0000000000000001-") {
		t.Errorf("the parent's later writes are passed over silently: %q, %v", r.warnings, err)
	}
	r = restoreOf(Request{Member: Member{Cluster: 3, Ancestors: state.Lineage{1: 15, 2: 2e9 + 10}}}, spans[0],
		span{2, 2e9, 120, 200, nil}, span{3, 3e9, 220, 230, nil})
	_, err = r.chooseBackup(t.Context())
	if err != nil || !strings.Contains(fmt.Sprint(r.warnings), "cleat-0000000000000001-") {
		t.Errorf("the grandparent's later writes are passed over silently: %q, %v", r.warnings, err)
	}
}
