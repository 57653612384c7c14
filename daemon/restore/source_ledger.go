// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"fmt"
	"slices"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// ledger is the ledger of a backup or of a data directory, as far as it was readable.
type ledger struct {
	name  string           // the path of the backup or the directory
	items state.LedgerCopy // nil if nothing was readable
	ca    *pki.Backup      // what items say about the CA

	// recipients is the fingerprint of the age recipients of a chain's base that an identity has
	// decrypted, or zero.
	recipients uint32

	// partial means that items may lack the last changes. Their revocations are valid all the
	// same, but their CA may have been rotated since.
	partial bool
	err     error // why the ledger of a backup is partial
}

func newLedger(name string, items state.LedgerCopy) *ledger {
	l := &ledger{name: name, items: items, ca: pki.NewBackup()}
	now := time.Now()
	for item := range items.Items {
		l.ca.Scan(item.Bucket, item.Key, item.Value, now)
	}
	return l
}

func (l *ledger) isUnreadable() bool { return l.items == nil }

// buildLedger takes steps 4 to 6 for a result that has its snapshot.
func (r *sourceSearch) buildLedger(ctx context.Context, chosen *candidate, result *Source) error {
	atMoment, err := snapshotLedger(result.Name, result.Reader)
	if err != nil {
		return err
	}
	if chosen.ledger == nil && r.wantsEndOf(chosen) {
		chosen.ledger = atMoment // the replay has reached the end, so the chain need not be read again
	}
	withCA, err := r.chooseCA(ctx, chosen) // step 4
	if err != nil {
		return err
	}
	if withCA.isUnreadable() {
		withCA = atMoment
	}
	isOfChosenHistory := slices.ContainsFunc(r.chosenHistory, func(c *candidate) bool { return c.ledger == withCA })
	if withCA != atMoment && !isOfChosenHistory {
		r.warn("the CA and its cluster key are those of %s, which is later than the restored history", withCA.name)
	}
	related := r.relatedLedgers(ctx, withCA, chosen)
	merged, added := r.mergeRevocations(withCA, related) // step 5
	agreed := r.chooseRecipients(ctx, chosen, atMoment)  // step 6
	r.warnOfLaterRecipients(agreed, related)
	if agreed.Version > 0 {
		merged.items.Set(agreed.Item())
	}
	result.Ledger = merged.items
	result.CA = merged.ca
	result.Revocations = added
	result.Proofs = r.proofs(agreed.Recipients)
	// A cancellation makes ledgers unreadable, which the steps above tolerate. It must not produce
	// a result that lacks their revocations.
	return ctx.Err()
}

// readLedger returns the ledger at the end of a backup, which it reads only once. It does not fail:
// the caller decides what a partial or unreadable ledger means.
func (r *sourceSearch) readLedger(ctx context.Context, c *candidate) *ledger {
	if c.ledger != nil {
		return c.ledger
	}
	if c.isChain() {
		c.ledger = r.readChainLedger(ctx, c)
	} else {
		c.ledger = r.readSnapshotLedger(ctx, c)
	}
	return c.ledger
}

func (r *sourceSearch) readChainLedger(ctx context.Context, c *candidate) *ledger {
	read, err := c.chain.ReadLedger(ctx, chain.Options{Identities: r.Identities, Done: r.Done, Total: r.Total})
	l := newLedger(r.path(c), read.Items)
	l.recipients = read.Keys
	l.partial = err != nil
	l.err = err
	return l
}

func (r *sourceSearch) readSnapshotLedger(ctx context.Context, c *candidate) *ledger {
	const fullReads = 0 // the ledger is a small part of the file
	s, err := r.openSnapshot(ctx, c, fullReads)
	if err != nil {
		return unreadableLedger(r.path(c), err)
	}
	defer s.Close()
	l, err := snapshotLedger(r.path(c), s.Reader)
	if err != nil {
		return unreadableLedger(r.path(c), err)
	}
	return l
}

func unreadableLedger(name string, err error) *ledger {
	l := newLedger(name, nil)
	l.partial = true
	l.err = err
	return l
}

// snapshotLedger returns the ledger of an open snapshot. That of etcd's is empty.
func snapshotLedger(name string, s *file.Reader) (*ledger, error) {
	items := state.LedgerCopy{}
	err := s.Walk(file.Ledger, func(key, value []byte) error {
		if err := items.Put(key, value); err != nil {
			return fmt.Errorf("%w: %w", file.ErrDamaged, err)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return newLedger(name, items), nil
}

// newestCompleteLedger reads ordered backups from the newest on, and returns the first ledger that
// is not partial. If all are partial, it returns that of the oldest.
func (r *sourceSearch) newestCompleteLedger(ctx context.Context, ordered []*candidate) *ledger {
	for _, c := range slices.Backward(ordered) {
		l := r.readLedger(ctx, c)
		if !l.partial {
			return l
		}
	}
	return ordered[0].ledger
}

// proofs returns the records of the recipients that the identities are known to fit, so that
// status does not ask for the test of an identity that has just restored the cluster.
func (r *sourceSearch) proofs(agreed backups.Recipients) (items []state.LedgerItem) {
	prove := func(recipients chain.Keys) { items = append(items, backups.Proof(recipients.Fingerprint())) }
	candidates := []backups.Recipients{agreed}
	if r.Config != nil {
		candidates = append(candidates, r.Config.Recipients())
	}
	for _, recipients := range candidates {
		if len(r.Identities) > 0 && backups.Fits(r.Identities, recipients.Keys()) {
			prove(recipients.Keys())
		}
	}
	for _, identity := range r.Identities { // the command may have been given no settings
		if x25519, ok := identity.(*age.X25519Identity); ok {
			prove(chain.Keys{x25519.Recipient().String()})
		}
	}
	for _, c := range r.backups {
		if c.ledger != nil && c.ledger.recipients != 0 {
			items = append(items, backups.Proof(c.ledger.recipients))
		}
	}
	return items
}
