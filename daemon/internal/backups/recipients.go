// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"encoding/json"
	"errors"
	"slices"

	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/state"
)

// A cluster has one value of backup-recipients, which all members use for all their backups. Each
// member declares its own setting in the ledger, and the value changes when all voters that have
// the setting agree on another one. A voter that is down counts with its last declaration.
//
// A member writes plaintext only if an operator has asked for it:
//
//   - A missing setting is no vote. So neither a forgotten line nor a new machine changes the
//     value, and a cluster that has no value saves no backups.
//   - One mistyped setting changes nothing while another voter has the right one.
//   - A member whose own setting has keys never writes plaintext, even if the value is "none".
//   - A restored cluster inherits the newest value; package source chooses it.
//
// The exception is a cluster of a version in which a missing setting meant plaintext. Until it has
// a value, each member uses its own setting, and plaintext if no member has one. It gets its value
// once, when the format has risen and all members have declared. That is "none" only if it has a
// target by then and no member has keys, so a target that is added later needs a decision.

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

// Keys returns the public keys, of which "none" has none.
func (r Recipients) Keys() chain.Keys {
	if r.IsNone() {
		return nil
	}
	return chain.Keys(r)
}

// Agreement is the cluster's value, as the ledger stores it.
type Agreement struct {
	// Recipients is empty if an upgrade has found no value, or a restore could not trust the one it found.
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

// IsAgreement reports whether an item is from [Agreement.Item].
func IsAgreement(i state.LedgerItem) bool {
	return i.Bucket == ledgerBucket && string(i.Key) == agreementKey
}

// AgreementOf returns the value in a ledger, or the zero Agreement if it has no valid one.
func AgreementOf(ledger state.LedgerCopy) Agreement {
	var a Agreement
	if json.Unmarshal(ledger.Get(ledgerBucket, []byte(agreementKey)), &a) != nil {
		return Agreement{}
	}
	return a
}

// declaration is what a member publishes of its settings.
type declaration struct {
	Recipients Recipients `json:"recipients"`
	HasTarget  bool       `json:"has_target"`
}

func declarationOf(c *settings.Config) declaration {
	return declaration{Recipients: c.Recipients(), HasTarget: snapshotPlace(c) != ""}
}

// ballot has all that decides the recipients, as one member sees it.
type ballot struct {
	agreed   Agreement
	declared map[uint64]declaration // by member; it also has former members
	voters   []uint64
	members  []uint64 // voters and learners

	// upgrading means that a version before recipientsFormat has run the cluster, and that the
	// cluster has had no value since.
	upgrading bool
}

// result returns the value that the cluster has, or gets next. It is empty if there is none.
func (b ballot) result() Recipients {
	if votes := b.settingsOf(b.voters); len(votes) == 1 {
		return votes[0]
	}
	if !b.upgrading {
		return b.agreed.Recipients
	}
	all := b.settingsOf(b.members)
	hasTarget := slices.ContainsFunc(b.members, func(id uint64) bool { return b.declared[id].HasTarget })
	switch {
	case len(all) == 1: // only learners have made backups
		return all[0]
	case len(all) == 0 && hasTarget:
		return unencrypted
	}
	return nil
}

// inEffect returns the recipients of the backups of a member with the given setting. It does not
// wait until the ledger has the result: the member that stops last must save its writes without a
// quorum, and a restored member must not begin with the recipients that its setting replaces.
func (b ballot) inEffect(own Recipients) (Recipients, error) {
	result := b.result()
	switch {
	case len(own) > 0 && (b.upgrading || len(result) == 0):
		return own, nil
	case len(result) == 0:
		return nil, errNoRecipients
	case result.IsNone() && len(own.Keys()) > 0:
		return nil, errNoPlaintext
	}
	return result, nil
}

// next returns the value to store, or false if the ledger needs no change yet.
func (b ballot) next() (Agreement, bool) {
	next := Agreement{Recipients: b.result(), Version: b.agreed.Version + 1}
	if !b.upgrading {
		return next, !slices.Equal(next.Recipients, b.agreed.Recipients)
	}
	isMissing := func(id uint64) bool {
		_, declared := b.declared[id]
		return !declared
	}
	return next, !slices.ContainsFunc(b.members, isMissing) // the missing one may have keys
}

// settingsOf returns the distinct settings of those members that have one.
func (b ballot) settingsOf(members []uint64) (distinct []Recipients) {
	for _, id := range members {
		r := b.declared[id].Recipients
		isKnown := slices.ContainsFunc(distinct, func(other Recipients) bool { return slices.Equal(other, r) })
		if len(r) > 0 && !isKnown {
			distinct = append(distinct, r)
		}
	}
	return distinct
}
