// SPDX-License-Identifier: Apache-2.0

package source

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/salvage"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// Member is the cluster for which a backup is wanted: that of the data directory that a restore
// replaces, or the one that cleatctl undo is connected to. The zero Member is none.
type Member struct {
	Cluster    uint64
	Ancestors  state.Lineage // nil: the cluster's backups tell
	Running    bool          // the caller is connected to it
	Superseded bool

	// These are only known of a replaced directory.
	revision int64
	began    time.Time // the cluster existed by then; may be zero
	changed  time.Time // of its last revision; may be zero
	active   time.Time // the cluster still committed entries then
	ledgers  []*ledger // the member's own first, if it is readable
	warning  string
}

// ReadMember reads a locked directory, whatever state it is in, and changes nothing outside of
// its scratch directory. The error is only that of a signal.
func ReadMember(ctx context.Context, dir *datadir.Dir) (m Member, err error) {
	path := dir.Path()
	m.Cluster, m.Superseded = datadir.ClusterOf(path)
	if info, err := os.Stat(filepath.Join(path, "member.json")); err == nil { // it has the cluster's ID
		m.began = info.ModTime()
	}
	if exists(filepath.Join(path, "state")) || exists(filepath.Join(path, "raft")) {
		ctx, stop := interruptible(ctx)
		defer stop()
		s, err := salvage.Inspect(ctx, path, datadir.ScratchPath(path))
		if ctx.Err() != nil {
			return m, ctx.Err()
		}
		m.revision, m.changed, m.active = s.Revision, s.Changed, later(s.Changed, s.Ledger.Clock())
		m.ledgers = append(m.ledgers, newLedger(path, s.Ledger))
		if err != nil {
			m.ledgers[0].partial = true
			m.warning = fmt.Sprintf("cannot read all of %s, so repeat the revocations that no backup has: %v", path, err)
		} else {
			m.Ancestors = s.Ledger.Ancestors()
			if s.Revision <= 1 && len(m.Ancestors) == 0 {
				m.Cluster = 0 // as on a new machine, where the package has started an empty cluster
			}
		}
	}
	m.addSaved(path)
	for _, name := range dir.KeptNames() { // an earlier restore may have lacked the CA
		m.addSaved(dir.KeptPath(name))
	}
	return m, nil
}

// addSaved adds the revocations that a member keeps beside its store.
func (m *Member) addSaved(dir string) {
	items := state.LedgerCopy{}
	for _, op := range pki.ReadSaved(filepath.Join(dir, "pki"), time.Now()) {
		items.Set(Item(op))
	}
	l := newLedger(dir, items)
	l.partial = true
	m.ledgers = append(m.ledgers, l)
}

// Item converts an operation that sets an item.
func Item(op pki.Op) state.LedgerItem {
	return state.LedgerItem{Bucket: op.Bucket, Key: op.Key, Value: op.Value, Expires: op.Expires}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
