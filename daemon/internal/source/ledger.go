// SPDX-License-Identifier: Apache-2.0

package source

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// The ledger of a restore is made by two rules:
//
//   - The CA comes from the newest backup of the chosen cluster or of its successors, so rotations
//     hold, and a drill cannot replace production's CA. A rotation revokes a whole generation, so
//     one that only the replaced member has counts, too, unless that ran beside them.
//   - The revocations and the certificates are the union of the readable ledgers with that CA:
//     those of the replaced directory, and of each history. A union is the same in every order,
//     so it depends on no choice between histories.

// ledger is that of a backup or of a data directory.
type ledger struct {
	name    string
	items   state.LedgerCopy // nil if nothing was readable
	ca      *pki.Backup
	keys    uint32 // the fingerprint of the recipients for which an identity has fit; zero: unknown
	partial bool   // it has revocations, but its CA may be older than its source
	err     error  // why it is partial
}

func newLedger(name string, items state.LedgerCopy) *ledger {
	l, now := &ledger{name: name, items: items, ca: pki.NewBackup()}, time.Now()
	for i := range items.Items {
		l.ca.Scan(i.Bucket, i.Key, i.Value, now)
	}
	return l
}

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

// ledgerOf reads the ledger at the end of a backup, once.
func (p *place) ledgerOf(ctx context.Context, c *candidate) *ledger {
	if c.ledger != nil {
		return c.ledger
	}
	var err error
	if c.isChain() {
		var read chain.Ledger
		read, err = c.chain.ReadLedger(ctx, chain.Options{Identities: p.Identities, Done: p.Done, Total: p.Total})
		c.ledger = newLedger(p.path(c), read.Items)
		c.ledger.keys = read.Keys
	} else if s, openErr := p.open(ctx, c, 0); openErr != nil {
		err = openErr
	} else {
		c.ledger, err = snapshotLedger(p.path(c), s.Reader)
		s.Close()
	}
	if c.ledger == nil {
		c.ledger = newLedger(p.path(c), nil)
	}
	c.ledger.partial, c.ledger.err = err != nil, err
	return c.ledger
}

// newestOf returns the newest ledger of some backups that is whole, or else that of the oldest.
func (p *place) newestOf(ctx context.Context, all []*candidate) (l *ledger) {
	for _, c := range slices.Backward(all) {
		l = p.ledgerOf(ctx, c)
		if !l.partial {
			break
		}
	}
	return l
}

// chooseCA returns the ledger that has the CA of the restored cluster.
func (p *place) chooseCA(ctx context.Context, chosen *candidate) (*ledger, error) {
	var l *ledger
	since := p.family[slices.Index(p.family, chosen):]
	if p.isWhole(chosen) && p.named != nil {
		if p.Opens == nil { // the file must fit the cluster key of its time
			return chosen.ledger, nil
		}
		l = p.preferNewer(chosen.ledger, p.newestOf(ctx, since))
	} else {
		newest := since[len(since)-1]
		if n := p.ledgerOf(ctx, newest); newest != chosen && p.named == nil && n.items == nil && errors.Is(n.err, agefile.ErrIdentity) {
			return nil, fmt.Errorf("%w; if that key is lost, accept an older CA by restoring %q", n.err, p.path(chosen))
		}
		l = p.newestOf(ctx, since)
	}
	m := p.Member
	follows := true // a name of the user's choice has no time
	if chosen.cluster != 0 {
		next, end := p.successors(ctx, chosen, l.items.Ancestors())
		follows = m.Cluster == chosen.cluster || succeeds(m.began, end)
		for _, h := range next {
			l, follows = p.preferNewer(l, p.newestOf(ctx, h.backups)), follows || h.cluster == m.Cluster
		}
	}
	if follows && len(m.ledgers) > 0 && m.ledgers[0].ca.RotatedSince(l.ca) {
		l = p.preferNewer(l, m.ledgers[0])
	}
	return l, nil
}

// preferNewer returns the newer ledger if it continues the CA, unless only the older one fits the
// cluster key: whoever names an older backup may have lost the later key.
func (p *place) preferNewer(older, newer *ledger) *ledger {
	if newer.partial || !newer.ca.SameCA(older.ca) || older.ca.RotatedSince(newer.ca) || p.Opens != nil && p.Opens(older.ca) && !p.Opens(newer.ca) {
		return older
	}
	return newer
}

// mergeRevocations returns l with the revocations and the certificates of the other ledgers.
func (p *place) mergeRevocations(ctx context.Context, l *ledger, chosen *candidate) (merged *ledger, added int) {
	merged = newLedger(l.name, maps.Clone(l.items))
	warned := false
	add := func(other *ledger) {
		if !warned && other.ca.RotatedSince(merged.ca) {
			warned = true
			p.warn("%s has rotated the CA, but the restored cluster has an earlier one, and accepts its certificates: if that was no drill, rotate the CA again", other.name)
		}
		var lacking []state.LedgerItem
		for i := range other.items.Items {
			if merged.ca.Lacks(other.ca, i.Bucket, i.Key, i.Value) {
				lacking = append(lacking, i)
			}
		}
		for _, i := range lacking {
			merged.items.Set(i)
			merged.ca.Scan(i.Bucket, i.Key, i.Value, time.Now())
			if pki.IsRevocation(i.Bucket) {
				added++
			}
		}
	}
	ancestors := l.items.Ancestors()
	for _, c := range append(p.lastBackups(ctx, chosen), chosen) {
		other := p.ledgerOf(ctx, c)
		if other.err != nil {
			p.warn("the CA may lack the last changes in %s, so repeat recent revocations: %v", other.name, other.err)
		}
		if other.ca.SameCA(merged.ca) || related(c.cluster, other.items.Ancestors(), chosen.cluster, ancestors) {
			add(other)
		}
	}
	for _, other := range p.Member.ledgers {
		add(other)
	}
	return merged, added
}

// lastBackups returns the backups that end each history, and in place of an unreadable snapshot
// also the newest one that is readable. Earlier histories count too: a recovery from a lagging
// member lacks their last revocations. Revisions do not order revocations, so it has both the
// snapshot with the highest revision and the one with the latest time.
func (p *place) lastBackups(ctx context.Context, chosen *candidate) (last []*candidate) {
	if chosen.cluster == 0 && len(chosen.ledger.items) == 0 { // it is from etcd
		return nil
	}
	for _, h := range p.histories() {
		var snapshots, diverged, chains []*candidate
		for _, c := range h.backups {
			switch {
			case c.isChain():
				chains = append(chains, c)
			case c.diverged:
				diverged = append(diverged, c)
			default:
				snapshots = append(snapshots, c)
			}
		}
		if len(chains) == 1 && !p.ledgerOf(ctx, chains[0]).partial { // it has all that these have
			snapshots = slices.DeleteFunc(snapshots, func(c *candidate) bool {
				return c.end.Revision < chains[0].end.Revision && c.end.Time.Before(chains[0].end.Time)
			})
		}
		last = append(last, chains...)
		for _, group := range [][]*candidate{snapshots, diverged} {
			if len(group) == 0 {
				continue
			}
			last = append(last, group[len(group)-1], latestDated(group))
			p.newestOf(ctx, group)
			if group[len(group)-1].ledger.partial {
				last = append(last, slices.DeleteFunc(group, func(c *candidate) bool { return c.ledger == nil || c.ledger.partial })...)
			}
		}
	}
	return last
}

// related reports whether two clusters are the same, or have an ancestor in common.
func related(a uint64, ofA state.Lineage, b uint64, ofB state.Lineage) bool {
	return slices.ContainsFunc(append(slices.Collect(maps.Keys(ofA)), a), func(id uint64) bool {
		_, shared := ofB[id]
		return shared || id == b && b != 0
	})
}

// checkKey refuses a cluster key before the long part of a restore. A partial ledger may lack a
// rotation of the key, so the caller checks the result again.
func (p *place) checkKey(l *ledger) error {
	if p.ClusterKey == nil || l.partial {
		return nil
	}
	if err := l.ca.CheckClusterKey(p.ClusterKey); err != nil {
		return fmt.Errorf("%s: %w", l.name, err)
	}
	return nil
}

// finishLedger sets the ledger of a result whose snapshot is complete.
func (p *place) finishLedger(ctx context.Context, chosen *candidate, result *Result) error {
	own, err := snapshotLedger(result.Name, result.Reader)
	if err != nil {
		return err
	}
	if chosen.ledger == nil && p.wantsEnd(chosen) {
		chosen.ledger = own
	}
	l, err := p.chooseCA(ctx, chosen)
	if err != nil {
		return err
	}
	if l.items == nil {
		l = own
	}
	isOwn := l == own || slices.ContainsFunc(p.family, func(c *candidate) bool { return c.ledger == l })
	if !isOwn {
		p.warn("the CA and its cluster key are those of %s, which is later than the restored history", l.name)
	}
	merged, added := p.mergeRevocations(ctx, l, chosen)
	result.Ledger, result.CA, result.Revocations = merged.items, merged.ca, added
	result.Proofs = p.proofs()
	return ctx.Err()
}

// proofs returns the records of the recipients that the identities are known to fit, so that
// status does not ask for the test of an identity that has just restored the cluster.
func (p *place) proofs() (items []state.LedgerItem) {
	prove := func(recipients chain.Keys) { items = append(items, backups.Proof(recipients.Fingerprint())) }
	if p.Config != nil && len(p.Identities) > 0 && backups.Fits(p.Identities, p.Config.BackupRecipients) {
		prove(p.Config.BackupRecipients)
	}
	for _, id := range p.Identities { // the command may have been given no settings
		if id, ok := id.(*age.X25519Identity); ok {
			prove(chain.Keys{id.Recipient().String()})
		}
	}
	for _, c := range p.all {
		if c.ledger != nil && c.ledger.keys != 0 {
			items = append(items, backups.Proof(c.ledger.keys))
		}
	}
	return items
}
