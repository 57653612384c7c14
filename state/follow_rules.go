// SPDX-License-Identifier: Apache-2.0

package state

import "github.com/cleatd/cleat/auth"

// A snapshot is the state of one member of the source, which may lag or be empty. Its users
// and roles must not replace newer ones: that would bring back permissions, or turn
// authentication off for the keys that this cluster has.

// WouldRevertRules reports whether a [ReplayRulesCommand] would replace newer users and roles.
func (m *Machine) WouldRevertRules(c auth.Content) bool {
	return revertsRules(m.Rules(), m.store.Revision(), c)
}

// revertsRules orders rules by their revision, which every change raises except the one that
// enables authentication. revision is that of the keys.
func revertsRules(now *auth.Rules, revision int64, next auth.Content) bool {
	if revision == 1 && countRules(now) == 0 {
		return false // the auth revision may be this cluster's own, from before it followed
	}
	nextRevision := max(next.Revision, auth.NewRules().Revision) // etcd may store none
	return nextRevision < now.Revision || nextRevision == now.Revision && now.Enabled && !next.Enabled
}
