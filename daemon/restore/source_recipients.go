// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"slices"

	"github.com/cleatd/cleat/daemon/backups"
)

// chooseRecipients is step 6. It returns the restored cluster's value of backup-recipients, given
// the ledger of the restored moment.
//
// The value must not go back with the keys: the recipients of that moment may have been "none", or
// have been replaced because their identity had leaked. Nor may it come from a drill, which has
// settings of its own. So it is the one with the highest version among the sources of the CA. Step 5
// has read the last ledgers of all histories.
//
// If one of those is unreadable, as for lack of the new identity, it may have a later value. The
// cluster then has no value, and needs the setting.
func (r *sourceSearch) chooseRecipients(ctx context.Context, chosen *candidate, atMoment *ledger) backups.Agreement {
	considered := slices.Concat([]*candidate{chosen}, r.chosenHistory)
	line, hasMember := r.lineToMember(ctx, chosen)
	for _, h := range line {
		considered = append(considered, h.backups...)
	}
	if !chosen.hasKnownCluster() { // a renamed file, for which the member counts if it has the same CA
		hasMember = len(r.Member.ledgers) > 0 && r.Member.ledgers[0].ca.SameCA(atMoment.ca)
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

// warnOfLaterRecipients warns of each related ledger that has replaced the agreed recipients. The
// user has chosen a history that lacks this change, so backups would be encrypted to the old key.
func (r *sourceSearch) warnOfLaterRecipients(agreed backups.Agreement, related []*ledger) {
	if len(agreed.Recipients) == 0 {
		return
	}
	for _, l := range related {
		other := backups.AgreementOf(l.items)
		if other.Version > agreed.Version && !slices.Equal(other.Recipients, agreed.Recipients) {
			r.warn("%s has changed backup-recipients, but the restored cluster has the earlier value: "+
				"to keep that change, set backup-recipients on its members", l.name)
		}
	}
}
