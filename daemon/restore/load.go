// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"time"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// replaceMember takes steps 6 and 7, and returns the revision of the new member. From here on, the
// process's Dir is the staging directory of that member. The old one is untouched until the new one
// is complete and its store is closed.
func (r *restorer) replaceMember() (int64, error) {
	p := r.process
	staged, err := r.target.BeginRestore(p.Config().RaftLog)
	if err != nil {
		return 0, err
	}
	p.Dir = staged
	var revision int64 // must not be read after an error, because load may still run then
	err = p.UnlessFatal(func() error {
		return p.WithStorage(func(s process.Storage) (err error) {
			revision, err = r.load(s)
			return err
		})
	})
	if err != nil {
		_ = r.target.AbortRestore() // the next start or restore deletes the rest
		return 0, err
	}
	return revision, r.target.FinishRestore(staged)
}

// load fills the empty storage, and begins the raft log with the entry that names the new cluster.
// The log lacks the restored data, so members that join later start with a checkpoint.
func (r *restorer) load(s process.Storage) (revision int64, err error) {
	p := r.process
	revision, err = backup.Restore(r.snapshot.Reader, r.contents, s.Store, s.Machine, r.bump)
	if err != nil {
		return 0, err
	}
	if err := loadLedger(s.Machine, r.ledgerItems()); err != nil {
		return 0, err
	}
	if r.key != nil { // the member gets its certificate at the first start
		if err := r.key.install(p.PKIDir()); err != nil {
			return 0, err
		}
	}
	if err := fence.NoteRestore(s.Machine, p.Dir.ClusterID(), r.contents.Members); err != nil {
		return 0, err
	}
	_, err = raft.Recover(p.RaftConfig(), cluster.Machine{Machine: s.Machine}, state.FormCommand(p.Dir.ClusterID()))
	return revision, err
}

// ledgerItems returns the part of the snapshot's ledger that stays true in the new cluster.
//
// Tokens are never part of it: one may have been used up after the backup, and would admit a second
// machine. Without the cluster key, the CA and all that depends on it is left out too, and the first
// start creates a new CA.
func (r *restorer) ledgerItems() (items []state.LedgerItem) {
	restorable := pki.RestorableWithoutCA
	if r.key != nil {
		restorable = pki.Restorable
		keyWasGiven := r.options.ClusterKey != nil
		for _, op := range r.snapshot.CA.ExportRecord(keyWasGiven, time.Now()) {
			items = append(items, ledgerItem(op))
		}
	}
	items = append(items, r.snapshot.Proofs...)
	if agreed := backups.AgreementOf(r.snapshot.Ledger); agreed.Version > 0 {
		items = append(items, agreed.Item())
	}
	for item := range r.snapshot.Ledger.Items {
		if restorable(item.Bucket) || backups.IsProof(item) {
			items = append(items, item)
		}
	}
	return items
}

func loadLedger(machine *state.Machine, items []state.LedgerItem) error {
	return machine.LoadLedger(func(add func(state.LedgerItem) error) error {
		for _, item := range items {
			if err := add(item); err != nil {
				return err
			}
		}
		return nil
	})
}
