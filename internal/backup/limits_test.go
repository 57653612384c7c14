// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"errors"
	"slices"
	"testing"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
)

var (
	teamLimits = auth.Limits{
		Rates:  []auth.Rate{{Role: "team", Writes: 10, Bytes: 1000}},
		Quotas: []auth.Quota{{Prefix: "/team/", Bytes: 1 << 30}},
	}
	teamLeases = []lease.Lease{
		{ID: -1, TTL: 60, Remaining: 60, Owner: "bob"},
		{ID: 1, TTL: 60, Remaining: 60},
		{ID: 2, TTL: 60, Remaining: 9, Owner: "ann"},
	}
)

func newLimitedState(t *testing.T, limits auth.Limits, leases []lease.Lease) *testState {
	t.Helper()
	s := newTestState(t)
	rules := auth.Content{Revision: 3, Roles: []auth.Role{{Name: "team"}}, Limits: limits}
	if err := errors.Join(s.machine.LoadRules(rules), s.machine.LoadLeases(leases)); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRestore_KeepsLimitsAndOwnersInAFormatThatHasThem(t *testing.T) {
	for name, c := range map[string]struct {
		limits auth.Limits
		leases []lease.Lease
		format uint32
	}{
		"limits":  {teamLimits, nil, state.AccessFormat},
		"owners":  {auth.Limits{}, teamLeases, state.AccessFormat},
		"neither": {auth.Limits{}, teamLeases[1:2], 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLimitedState(t, c.limits, c.leases)
			again := restored(t, s.save(), 0)
			compareStates(t, s, again)
			if got := again.machine.Rules().Limits; !got.Equal(c.limits) || again.machine.Format() != c.format {
				t.Errorf("the limits are %v in format %d", got, again.machine.Format())
			}
			err := state.CheckFormat(again.store, state.AccessFormat-1)
			if (err != nil) != (c.format == state.AccessFormat) {
				t.Errorf("an older version opens the state with %v", err)
			}
		})
	}
}

func TestReplay_CopiesLimitsAndOwners(t *testing.T) {
	source, follower := newLimitedState(t, teamLimits, teamLeases), newTestState(t)
	follower.apply(state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}),
		state.FormatCommand(state.Format), state.FollowCommand(42))
	follower.replay(source)
	compareStates(t, source, follower)
}

// etcd keeps cleat's buckets as they were when it was restored.
func TestCheck_SkipsTheRatesAndOwnersOfWhatIsGone(t *testing.T) {
	limits := teamLimits
	limits.Rates = slices.Concat([]auth.Rate{{Role: "gone", Writes: 1}}, limits.Rates)
	found, err := checkOnly(t, newFile(t, map[string][][2]string{
		file.Key: nil, file.Meta: nil, file.AuthRoles: {role("team")},
		file.Limits: {{file.LimitsRecord, string(limits.Encode())}},
		file.Owners: {{"\x00\x00\x00\x00\x00\x00\x00\x07", "ann"}},
	}), 0)
	if err != nil || !found.Auth.Limits.Equal(teamLimits) || len(found.Leases) > 0 {
		t.Errorf("%+v, %v", found, err)
	}
}

func TestCheck_RefusesCorruptLimitsAndOwners(t *testing.T) {
	for bucket, pair := range map[string][2]string{
		file.Limits: {file.LimitsRecord, string(teamLimits.Encode()[:5])},
		file.Owners: {"\x07", "ann"},
	} {
		path := newFile(t, map[string][][2]string{file.Key: nil, file.Meta: nil, bucket: {pair}})
		if _, err := checkOnly(t, path, 0); !errors.Is(err, file.ErrDamaged) {
			t.Errorf("%s: %v", bucket, err)
		}
	}
}
