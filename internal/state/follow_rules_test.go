// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"

	"github.com/cleatd/cleat/internal/auth"
)

// Two followers have each checked their snapshot, and the older one is applied last.
func TestReplayRules_RefusesOlderRules(t *testing.T) {
	rules := func(revision uint64, enabled bool) auth.Content {
		return auth.Content{Revision: revision, Enabled: enabled, Roles: []auth.Role{{Name: "root"}}}
	}
	for name, c := range map[string]struct {
		next  auth.Content
		older bool
	}{
		"those of an empty member":      {auth.Content{}, true},
		"an earlier revision":           {rules(4, true), true},
		"before authentication went on": {rules(5, false), true},
		"the same":                      {rules(5, true), false},
		"after authentication went off": {rules(6, false), false},
	} {
		for _, format := range []uint32{revocationFormat - 1, revocationFormat} {
			m := newMachine(t)
			mustFollow(t, m, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format),
				FollowCommand(42), ReplayRulesCommand(rules(5, true)))
			if got := m.WouldRevertRules(c.next); got != c.older {
				t.Errorf("%s: WouldRevertRules is %t", name, got)
			}
			_, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, ReplayRulesCommand(c.next))[0])
			refused := c.older && format >= revocationFormat // older members apply the command
			if errors.Is(err, ErrConflict) != refused || m.Rules().Enabled != (refused || c.next.Enabled) {
				t.Errorf("%s in format %d: %v, and authentication is on: %t", name, format, err, m.Rules().Enabled)
			}
		}
	}
}
