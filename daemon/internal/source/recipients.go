// SPDX-License-Identifier: Apache-2.0

package source

import (
	"context"
	"slices"

	"github.com/cleatd/cleat/daemon/internal/backups"
)

// chooseRecipients is step 9. It returns the restored cluster's value of backup-recipients, given
// the ledger of the restored moment.
//
// The value must not go back with the keys: the recipients of that moment may have been "none", or
// have been replaced because their identity had leaked. Nor may it come from a drill, which has
// settings of its own. So it is the one with the highest version in the chosen history, its
// successors and the replaced member. Step 8 has read the last ledgers of all these.
//
// If one of those is unreadable, as for lack of the new identity, it may have a later value. The
// cluster then has no value, and needs the setting.
func (r *restore) chooseRecipients(ctx context.Context, chosen *candidate, atMoment *ledger) backups.Agreement {
	considered := slices.Concat([]*candidate{chosen}, r.chosenHistory)
	// A renamed file does not show its cluster, so the member counts if it has the same CA.
	hasMember := len(r.Member.ledgers) > 0 && r.Member.ledgers[0].ca.SameCA(atMoment.ca)
	if chosen.hasKnownCluster() {
		var successors []history
		successors, hasMember = r.succession(ctx, chosen, atMoment.items.Ancestors())
		for _, h := range successors {
			considered = append(considered, h.backups...)
		}
	}
	var ledgers []*ledger
	for _, c := range considered {
		if c.ledger != nil {
			ledgers = append(ledgers, c.ledger)
		}
	}
	mayLackNewest := slices.ContainsFunc(ledgers, func(l *ledger) bool { return l.partial })
	if hasMember {
		ledgers = append(ledgers, r.Member.ledgers...)
	}

	newest := backups.AgreementOf(atMoment.items)
	for _, l := range ledgers {
		if a := backups.AgreementOf(l.items); a.Version >= newest.Version {
			newest = a
		}
	}
	if mayLackNewest {
		newest.Recipients = nil
	}
	return newest
}
