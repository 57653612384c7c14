// SPDX-License-Identifier: Apache-2.0

package state

import (
	"sync/atomic"

	"github.com/cleatd/cleat/auth"
)

// RulesChange is one version of users and roles, in a list that also has the
// versions within a batch. Whoever keeps one keeps all later ones in memory.
type RulesChange struct {
	*auth.Rules
	next atomic.Pointer[RulesChange]
}

// Next returns the following version, or nil.
func (c *RulesChange) Next() *RulesChange { return c.next.Load() }

// LastRulesChange returns the newest version. It is at least as new as all keys
// that were read before the call, and may be ahead of [Machine.Rules].
func (m *Machine) LastRulesChange() *RulesChange {
	m.currentRules() // waits for a checkpoint that is being installed
	return m.lastRulesChange.Load()
}

// recordRules appends a version. The caller holds mu.
func (m *Machine) recordRules(r *auth.Rules) {
	next := &RulesChange{Rules: r}
	if last := m.lastRulesChange.Load(); last != nil {
		last.next.Store(next)
	}
	m.lastRulesChange.Store(next)
}
