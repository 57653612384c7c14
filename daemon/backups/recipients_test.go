// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"errors"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/state"
)

// ballotOf takes the cluster's value, or "found" for no value and plaintext in the target, and a word
// for each member: its setting, or "-". Learners follow a "|".
func ballotOf(agreed, members string) ballot {
	b := ballot{declared: map[uint64]Recipients{}}
	if agreed != "" && agreed != "found" {
		b.agreed = Agreement{Recipients: Recipients{agreed}, Version: 1}
	}
	voters, learners, _ := strings.Cut(members, "|")
	for i, word := range strings.Fields(voters + learners) {
		id := uint64(i)
		b.members = append(b.members, id)
		if i < len(strings.Fields(voters)) {
			b.voters = append(b.voters, id)
		}
		if word != "-" {
			b.declared[id] = Recipients{word}
		}
	}
	return b
}

func TestBallot_DecidesTheRecipients(t *testing.T) {
	for _, c := range []struct {
		name, agreed, members string
		result                string
		used                  string // by the first member
		err                   error
	}{
		{"a target alone is no decision", "", "- - -", "", "", errNoRecipients},
		{"one voter sets the first value", "", "- a -", "a", "a", nil},
		{"plaintext can be asked for", "", "- none -", "none", "none", nil},
		{"a forgotten setting changes nothing", "a", "- - -", "a", "a", nil},
		{"one voter cannot overrule another", "a", "b a -", "a", "a", nil},
		{"the voters with the setting agree", "a", "- b b", "b", "b", nil},
		{"an omission does not let plaintext win", "a", "none - -", "a", "a", nil},
		{"every voter ends the encryption", "a", "none none | -", "none", "none", nil},
		{"a learner has no vote", "a", "- a | b", "a", "a", nil},
		{"nor a veto", "a", "b | a", "b", "b", nil},
		{"unless no voter has the setting", "a", "- | b", "b", "b", nil},
		{"a learner cannot ask for plaintext", "", "- | none", "", "", errNoRecipients},
		{"a member with keys writes no plaintext", "none", "a none", "none", "", errNoPlaintext},
		{"without a value, a member uses its setting", "", "a b", "", "a", nil},
		{"and one without a setting waits", "found", "- a b", "", "", errNoRecipients},
		{"plaintext in a target continues, and is not stored", "found", "- - -", "", "none", nil},
		{"none needs a member that has the setting", "none", "- -", "", "", errNoRecipients},
		{"unless a member has keys", "found", "- - | a", "a", "a", nil},
	} {
		b := ballotOf(c.agreed, c.members)
		used, err := b.inEffect(b.declared[0], c.agreed == "found")
		if strings.Join(b.result(), "") != c.result || strings.Join(used, "") != c.used || !errors.Is(err, c.err) {
			t.Errorf("%s: got %q and %q, %v; want %q and %q, %v", c.name, b.result(), used, err, c.result, c.used, c.err)
		}
	}
}

func TestTarget_ContinuesOnlyTheClustersOwnPlaintext(t *testing.T) {
	const own, ancestor, stranger = 1, 2, 3
	snapshot := func(cluster uint64, revision int64, encrypted bool) backupEnd {
		return backupEnd{cluster: cluster, revision: revision, encrypted: encrypted}
	}
	encryptedChain := backupEnd{cluster: own, revision: 5, isChain: true, encrypted: true}
	for name, c := range map[string]struct {
		target []backupEnd
		want   bool
	}{
		"an empty target":                 {nil, false},
		"a stranger's plaintext":          {[]backupEnd{snapshot(stranger, 5, false)}, false},
		"own plaintext beside a stranger": {[]backupEnd{snapshot(own, 5, false), snapshot(stranger, 9, true)}, true},
		"encryption was turned off":       {[]backupEnd{snapshot(own, 5, true), snapshot(own, 9, false)}, true},
		"encryption was turned on":        {[]backupEnd{snapshot(own, 9, false), snapshot(own, 9, true)}, false},
		"the setting was lost":            {[]backupEnd{encryptedChain, snapshot(own, 9, false)}, false},
		"an ancestor's plaintext":         {[]backupEnd{snapshot(ancestor, 5, false)}, true},
		"another successor is encrypted":  {[]backupEnd{snapshot(ancestor, 5, false), snapshot(stranger, 2, true)}, false},
	} {
		if got := continuesPlaintext(c.target, own, state.Lineage{own: 9, ancestor: 5}); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// The condition of the next change is the stored form of the decoded value.
func TestAgreement_KeepsItsStoredForm(t *testing.T) {
	for _, stored := range []string{`{"recipients":["a","b"],"version":3}`, `{"recipients":null,"version":1}`} {
		ledger := state.LedgerCopy{}
		ledger.Set(state.LedgerItem{Bucket: "backup", Key: []byte("ballot/result"), Value: []byte(stored)})
		if item := AgreementOf(ledger).Item(); string(item.Value) != stored {
			t.Errorf("%s becomes %s", stored, item.Value)
		}
	}
}
