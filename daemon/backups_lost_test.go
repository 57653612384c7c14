// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// loseObject archives some writes, and deletes the base, or a piece before the last one. It
// returns the revision of the last write.
func (m *testMember) loseObject(place string, base bool) int64 {
	m.t.Helper()
	m.awaitArchived()
	m.awaitArchived()
	lost := openOnlyChain(m.t, place).Newest()
	if base {
		lost, _ = lost.LastBase()
	}
	m.awaitArchived()
	status := m.awaitArchived()
	must(m.t, os.Remove(filepath.Join(place, status.Chain.String(), lost.Name())))
	return status.Newest.Revision
}

func openOnlyChain(t *testing.T, place string) *chain.Chain {
	t.Helper()
	store := archive.Folder{Path: place}.Objects()
	ids, err := chain.List(t.Context(), store, 0)
	if err != nil || len(ids) != 1 {
		t.Fatalf("the chains are %v, %v", ids, err)
	}
	c, err := chain.Open(t.Context(), store, ids[0])
	must(t, err)
	return c
}

func checkRestorable(t *testing.T, place string, revision int64) error {
	if newest := openOnlyChain(t, place).Newest(); newest == nil || newest.Revision < revision {
		return fmt.Errorf("the chain ends with %+v, want revision %d", newest, revision)
	}
	return nil
}

func TestContinuous_ReplacesALostBaseWhileItIsIdle(t *testing.T) {
	to := t.TempDir()
	m := startThreeWith(t, func(o *Options) { continuously(o, to) })[0]
	revision := m.loseObject(to, true)
	testprocess.Eventually(t, "a new base", func() error { return checkRestorable(t, to, revision) })
}

func TestContinuous_CountsTheWritesAfterALostPieceAsExposed(t *testing.T) {
	to := t.TempDir()
	members := startThreeWith(t, func(o *Options) {
		if o.Config.Name == "one" { // the piece of a second writer could bridge the loss
			continuously(o, to)
		}
	})
	m := members[0]
	m.awaitArchived()
	m.awaitArchived()
	lost := openOnlyChain(t, to).Newest()
	m.awaitArchived()
	chainID := m.awaitArchived().Chain
	must(t, members[1].shutdown(), members[2].shutdown()) // without a quorum, no base follows
	must(t, os.Remove(filepath.Join(to, chainID.String(), lost.Name())))

	testprocess.Eventually(t, "the status has the loss", func() error {
		since := time.Since(lost.Time)
		status := m.member().services.backups.ChainStatus()
		if status.Newest.Revision > lost.Revision {
			return fmt.Errorf("%+v, but what follows revision %d is lost", status, lost.Revision)
		}
		if status.Exposure < since {
			t.Errorf("the exposure is %v, but the writes of %v are lost", status.Exposure, since)
		}
		return nil
	})
}

func TestContinuous_ReportsTheGapOfALostPiece(t *testing.T) {
	o := usedOptions(t)
	continuously(&o, t.TempDir())
	m := startMember(t, o)
	revision := m.loseObject(o.Config.ContinuousBackupTo, false)
	testprocess.Eventually(t, "the gap is in the status", func() error {
		if status := m.member().services.backups.ChainStatus(); !strings.Contains(status.Gap, "cannot be restored") {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	must(t, checkRestorable(t, o.Config.ContinuousBackupTo, revision))
}

func TestContinuous_ReplacesALostObjectAtAStop(t *testing.T) {
	for _, writes := range []bool{false, true} {
		o := usedOptions(t)
		continuously(&o, t.TempDir())
		m := startMember(t, o)
		revision := m.loseObject(o.Config.ContinuousBackupTo, true)
		if writes {
			m.mustPut("last", "write")
			revision++
		}
		must(t, m.shutdown())
		must(t, checkRestorable(t, o.Config.ContinuousBackupTo, revision))
	}
}
