// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// surveyedTarget is a directory as cluster 1 sees it, which writes its chain 2. Times are
// minutes after an origin.
type surveyedTarget struct {
	objects.Store
	t          *testing.T
	dir        string
	surveys    surveys
	index      uint64
	unreadable string // the directory of a chain

	listings, names int // of the last survey
}

var ownChain = chain.ID{Cluster: 1, Number: 2}

func minute(n int) time.Time { return time.Date(2026, 1, 1, 0, n, 0, 0, time.UTC) }

func newSurveyedTarget(t *testing.T) *surveyedTarget {
	dir := t.TempDir()
	store, err := OpenObjects(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	return &surveyedTarget{Store: store, t: t, dir: dir}
}

func (s *surveyedTarget) List(ctx context.Context, dir, after string) ([]objects.Info, error) {
	if dir == s.unreadable+"/" {
		return nil, errors.New("permission denied")
	}
	found, err := s.Store.List(ctx, dir, after)
	s.listings++
	if dir != "" {
		s.names += len(found)
	}
	return found, err
}

func (s *surveyedTarget) base(cluster uint64, number, at int) {
	s.t.Helper()
	s.index++
	c, err := chain.Open(s.t.Context(), s.Store, chain.ID{Cluster: cluster, Number: number})
	if err == nil {
		base := &chain.Object{To: chain.Position{Index: s.index}, Revision: 2, Time: minute(at)}
		err = c.WriteBase(s.t.Context(), base, strings.NewReader("state"), nil, nil)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *surveyedTarget) snapshot(cluster uint64, at time.Time) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, archive.Backup{Cluster: cluster, Time: at, Revision: 2}.Name()), nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// expect surveys the target, and compares the clusters of its histories, with ! after a foreign
// one, and the number of warnings.
func (s *surveyedTarget) expect(at int, want string, warnings int) {
	s.t.Helper()
	s.listings, s.names = 0, 0
	found, err := s.surveys.get(s.dir).next(s.t.Context(), s, ownChain, minute(at), false)
	if err != nil {
		s.t.Fatal(err)
	}
	s.surveys.set(s.dir, found)
	var each []string
	for _, h := range s.surveys.otherHistories([]string{s.dir}) {
		each = append(each, fmt.Sprint(h.ClusterId, map[bool]string{true: "!"}[h.Foreign], h.Failure))
	}
	if got, warned := strings.Join(each, " "), s.surveys.foreignWriters([]string{s.dir}, minute(at)); got != want || len(warned) != warnings {
		s.t.Errorf("at minute %d: got %q and %d warnings, want %q and %d", at, got, len(warned), want, warnings)
	}
}

func TestSurvey_SortsFormerClustersAndDoesNotWarnOfThem(t *testing.T) {
	s := newSurveyedTarget(t)
	s.base(9, 1, 1)
	s.snapshot(7, minute(0))
	s.snapshot(7, minute(2))
	s.base(8, 1, 3)
	s.expect(3, "9 7 8", 0) // before the first backup of its own
	s.snapshot(1, minute(3).Add(-time.Second/2))
	s.base(1, 1, 4) // from before an old disk image
	s.base(1, 2, 5)
	s.expect(6, "9 7 8", 0)
}

func TestSurvey_WarnsOfAForeignWriterForADayOrUntilItsBackupsAreMoved(t *testing.T) {
	s := newSurveyedTarget(t)
	s.base(1, 2, 0)
	s.base(5, 1, 1)
	s.snapshot(6, minute(2))
	s.base(1, 2, 3)
	s.expect(3, "5! 6!", 2)
	if err := os.Rename(filepath.Join(s.dir, chain.ID{Cluster: 5, Number: 1}.String()), filepath.Join(s.dir, "drill")); err != nil {
		t.Fatal(err)
	}
	s.expect(4, "6!", 1)
	s.expect(3+24*60, "6!", 0)
}

func TestSurvey_FindsAFormerClusterThatWritesAgain(t *testing.T) {
	s := newSurveyedTarget(t)
	s.base(5, 1, 0)
	s.base(1, 2, 1)
	s.expect(1, "5", 0)
	s.base(5, 1, 2)
	s.expect(2, "5!", 1)
}

func TestSurvey_FindsACopyOfItsOwnCluster(t *testing.T) {
	s := newSurveyedTarget(t)
	s.base(1, 2, 0)
	s.base(1, 3, 1)
	s.expect(1, "1!", 1)
}

func TestSurvey_ContinuesAfterAnUnreadableHistory(t *testing.T) {
	s := newSurveyedTarget(t)
	s.base(1, 2, 0)
	s.base(5, 1, 1)
	s.base(6, 1, 2)
	s.unreadable = chain.ID{Cluster: 5, Number: 1}.String()
	s.expect(3, "5permission denied 6!", 1)
	s.unreadable = ""
	s.expect(4, "5! 6!", 2)
}

func TestSurvey_MakesFewRequests(t *testing.T) {
	s := newSurveyedTarget(t)
	cost := func(listings, names int) {
		t.Helper()
		if s.listings != listings || s.names != names {
			t.Errorf("got %d listings with %d names, want %d with %d", s.listings, s.names, listings, names)
		}
	}
	s.base(1, 2, 100)
	s.expect(100, "", 0)
	cost(1, 0)
	for at := range 3 {
		s.base(5, 1, at)
	}
	s.expect(105, "5", 0)
	s.expect(110, "5", 0)
	cost(1, 0)
	s.expect(165, "5", 0)
	cost(2, 2) // the last base and its marker
}
