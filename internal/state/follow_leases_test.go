// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"slices"
	"testing"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/lease"
)

func TestReplay_StoresLimitsAndOwnersOnlyInTheirFormat(t *testing.T) {
	limits := auth.Limits{Quotas: []auth.Quota{{Prefix: "/team/", Bytes: 1}}}
	leases := []lease.Lease{{ID: 7, TTL: 60, Owner: "ann"}, {ID: 8, TTL: 60}, {ID: 9, TTL: 60}}
	whole := [][]byte{
		ReplayRulesCommand(auth.Content{Revision: 2, Limits: limits}),
		ReplayLeasesCommand(leases, []int64{9}),
	}
	inParts := slices.Concat(InParts(whole[0]), InParts(whole[1]))
	for _, format := range []uint32{AccessFormat - 1, AccessFormat} {
		for _, commands := range [][][]byte{whole, inParts} {
			m, stores := newMachine(t), format >= AccessFormat
			mustFollow(t, m, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: format}),
				FormatCommand(format), FollowCommand(42))
			for _, command := range commands {
				_, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, command)[0])
				if stores && err != nil || !stores && !errors.Is(err, ErrFormat) {
					t.Errorf("format %d: %v", format, err)
				}
			}
			var owners []string
			for _, l := range m.Leases().All() {
				owners = append(owners, l.Owner)
			}
			got := m.Rules().Limits
			if got.Equal(limits) != stores || slices.Equal(owners, []string{"ann", ""}) != stores {
				t.Errorf("format %d has the limits %v and the owners %q", format, got, owners)
			}
		}
	}
}

func FuzzReplayedLeases(f *testing.F) {
	f.Add([]byte("\x07\x3c\x09\x03ann\x08\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, body []byte) {
		leases, err := readReplayedLeases(kindReplayOwned, body)
		if err != nil {
			return
		}
		k, _, body, _ := splitCommand(ReplayLeasesCommand(leases, nil))
		if again, err := readReplayedLeases(k, body); err != nil || !slices.Equal(again, leases) {
			t.Errorf("%v became %v, %v", leases, again, err)
		}
	})
}
