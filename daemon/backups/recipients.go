// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"encoding/json"
	"errors"
	"slices"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// A cluster has one value of backup-recipients, which all members use for all their backups. Each
// member declares its own setting in the ledger, and the value changes when all voters that have
// the setting agree on another one. A voter that is down counts with its last declaration. Until
// the cluster has a value, which needs recipientsFormat, each member uses its own setting.
//
// No omission leads to plaintext:
//
//   - A missing setting is no vote, and without a setting or a value a member saves no backups. The
//     exception is a target that has the cluster's backups in plaintext; see recipients_target.go.
//   - Keys change to "none" only if every voter says so. Otherwise a "none" that was outvoted would
//     win when the other voters lose their setting.
//   - A member whose own setting has keys never writes plaintext, even if the value is "none".
//   - "none" lasts only while a member has the setting. So neither the restore of an old snapshot nor
//     the recovery of a member that lagged brings it back. Package restore chooses the keys of a restore.

// recipientsFormat is the first format in which a cluster has a value.
const recipientsFormat = 10

var (
	errNoRecipients = errors.New("backup-recipients is not set")
	errNoPlaintext  = errors.New(`this member has backup-recipients, but the cluster's are "none"`)
)

// Recipients is a value of backup-recipients in canonical form: age public keys, or the one
// element "none". It is empty if the setting is missing.
type Recipients []string

var unencrypted = Recipients{settings.NoEncryption}

// IsNone reports whether r asks for plaintext.
func (r Recipients) IsNone() bool { return slices.Equal(r, unencrypted) }

// Keys returns the public keys, or nil for "none".
func (r Recipients) Keys() chain.Keys {
	if r.IsNone() {
		return nil
	}
	return chain.Keys(r)
}

// Agreement is the cluster's value, as the ledger stores it.
type Agreement struct {
	// Recipients is empty if the cluster has lost its value.
	Recipients Recipients `json:"recipients"`

	// Version counts the changes, across restores. It is zero if the cluster never had a value.
	Version uint64 `json:"version"`
}

// The value and the declarations share a prefix, so that one scan reads them from one state.
const (
	ballotPrefix      = "ballot/"
	agreementKey      = ballotPrefix + "result"
	declarationPrefix = ballotPrefix + "member/" // the member's ID follows, in hexadecimal
)

// Item returns the ledger item that stores a.
func (a Agreement) Item() state.LedgerItem {
	value, _ := json.Marshal(a) // strings and numbers cannot fail
	return state.LedgerItem{Bucket: ledgerBucket, Key: []byte(agreementKey), Value: value}
}

// AgreementOf returns the value in a ledger, or the zero Agreement if it has no valid one.
func AgreementOf(ledger state.LedgerCopy) Agreement {
	var a Agreement
	if json.Unmarshal(ledger.Get(ledgerBucket, []byte(agreementKey)), &a) != nil {
		return Agreement{}
	}
	return a
}

// ballot has all that decides the recipients, as one member sees it.
type ballot struct {
	agreed   Agreement
	declared map[uint64]Recipients // the settings, by member; it also has those of former members
	voters   []uint64
	members  []uint64 // voters and learners
}

// result returns the value that the cluster has, or gets next. It is empty if there is none.
func (b ballot) result() Recipients {
	current := b.agreed.Recipients
	isEncrypted := len(current.Keys()) > 0
	votes, all := b.settingsOf(b.voters), b.settingsOf(b.members)
	hasAbstention := slices.ContainsFunc(b.voters, func(id uint64) bool { return len(b.declared[id]) == 0 })
	switch {
	case len(votes) == 1 && votes[0].IsNone() && isEncrypted && hasAbstention:
		return current
	case len(votes) == 1:
		return votes[0]
	case len(all) == 1 && !all[0].IsNone(): // only learners have the setting, and may be the ones that make backups
		return all[0]
	case len(all) == 0 && !isEncrypted:
		return nil
	}
	return current
}

// inEffect returns the recipients of the backups of a member with the given setting. It does not
// wait until the ledger has the result: the member that stops last must save its writes without a
// quorum, and a restored member must not begin with the recipients that its setting replaces.
func (b ballot) inEffect(own Recipients, targetHasPlaintext bool) (Recipients, error) {
	result := b.result()
	switch {
	case len(own) > 0 && len(b.agreed.Recipients) == 0:
		return own, nil
	case len(result) == 0 && len(b.settingsOf(b.members)) == 0 && targetHasPlaintext:
		return unencrypted, nil
	case len(result) == 0:
		return nil, errNoRecipients
	case result.IsNone() && len(own.Keys()) > 0:
		return nil, errNoPlaintext
	}
	return result, nil
}

// settingsOf returns the distinct settings of those members that have one.
func (b ballot) settingsOf(members []uint64) (distinct []Recipients) {
	for _, id := range members {
		r := b.declared[id]
		isKnown := slices.ContainsFunc(distinct, func(other Recipients) bool { return slices.Equal(other, r) })
		if len(r) > 0 && !isKnown {
			distinct = append(distinct, r)
		}
	}
	return distinct
}
