// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/state"
)

// ballotOf takes a word for each member, whose ID is its place: its setting, "-" if it has none,
// "idle" if it has no target either, or "?" if it has not declared. Learners follow a "|".
func ballotOf(agreed, members string) ballot {
	b := ballot{declared: map[uint64]declaration{}, upgrading: agreed == "upgrading"}
	if agreed != "" && !b.upgrading {
		b.agreed = Agreement{Recipients: Recipients{agreed}, Version: 1}
	}
	voters, learners, _ := strings.Cut(members, "|")
	for i, word := range strings.Fields(voters + learners) {
		id := uint64(i)
		b.members = append(b.members, id)
		if i < len(strings.Fields(voters)) {
			b.voters = append(b.voters, id)
		}
		switch word {
		case "?":
		case "-", "idle":
			b.declared[id] = declaration{HasTarget: word == "-"}
		default:
			b.declared[id] = declaration{Recipients: Recipients{word}, HasTarget: true}
		}
	}
	return b
}

func TestBallot_DecidesTheRecipients(t *testing.T) {
	const unchanged = "unchanged"
	for _, c := range []struct {
		name, agreed, members string
		stored                string // the next value
		used                  string // by the first member
		err                   error
	}{
		{"a target alone is no decision", "", "- - -", unchanged, "", errNoRecipients},
		{"one voter sets the first value", "", "- a -", "a", "a", nil},
		{"plaintext can be asked for", "", "- none -", "none", "none", nil},
		{"a forgotten setting changes nothing", "a", "- - -", unchanged, "a", nil},
		{"one voter cannot overrule another", "a", "b a -", unchanged, "a", nil},
		{"nor turn encryption off", "a", "none a a", unchanged, "a", nil},
		{"the voters with the setting agree", "a", "- b b", "b", "b", nil},
		{"a learner has no vote", "a", "- | none", unchanged, "a", nil},
		{"nor a veto", "a", "b | a", "b", "b", nil},
		{"a member with keys writes no plaintext", "none", "a none", unchanged, "", errNoPlaintext},
		{"without a value, a member uses its setting", "", "a b", unchanged, "a", nil},
		{"and one without a setting waits", "", "- a b", unchanged, "", errNoRecipients},

		{"an upgrade keeps plaintext", "upgrading", "- - idle", "none", "none", nil},
		{"but waits for all members", "upgrading", "- - | ?", unchanged, "none", nil},
		{"an upgrade keeps the keys", "upgrading", "- a a", "a", "a", nil},
		{"also those of a learner", "upgrading", "- | a", "a", "a", nil},
		{"an upgrade does not choose between keys", "upgrading", "a b", "", "a", nil},
		{"an upgrade without a target decides nothing", "upgrading", "idle idle", "", "", errNoRecipients},
	} {
		b := ballotOf(c.agreed, c.members)
		next, isDue := b.next()
		stored := strings.Join(next.Recipients, "")
		if !isDue {
			stored = unchanged
		}
		used, err := b.inEffect(b.declared[0].Recipients)
		if stored != c.stored || strings.Join(used, "") != c.used || !errors.Is(err, c.err) {
			t.Errorf("%s: stores %q and uses %q, %v; want %q and %q, %v", c.name, stored, used, err, c.stored, c.used, c.err)
		}
	}
}

// The condition of the next change is the stored form of the decoded value.
func TestAgreement_KeepsItsStoredForm(t *testing.T) {
	for _, stored := range []string{`{"recipients":["a","b"],"version":3}`, `{"recipients":null,"version":1}`} {
		ledger := state.LedgerCopy{}
		ledger.Set(state.LedgerItem{Bucket: "backup", Key: []byte("ballot/result"), Value: []byte(stored)})
		if item := AgreementOf(ledger).Item(); string(item.Value) != stored || !IsAgreement(item) {
			t.Errorf("%s becomes %s", stored, item.Value)
		}
	}
}

func TestRecipients_NoneIsNoKey(t *testing.T) {
	if keys := unencrypted.Keys(); keys != nil || !slices.Equal(Recipients{"a"}.Keys(), []string{"a"}) {
		t.Errorf("none has the keys %q", keys)
	}
}
