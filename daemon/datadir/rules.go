// SPDX-License-Identifier: Apache-2.0

package datadir

import "path/filepath"

// rulesFile is not one of a member's files, so its successor after a repair, a restore or a
// recovery finds it. It is deleted when the machine becomes an agent, founds a cluster or joins
// another one, where the same names may belong to other users.
const rulesFile = "rules.json"

// RulesPath returns the file with a member's rules; see package agent.
func (d *Dir) RulesPath() string { return filepath.Join(d.path, rulesFile) }

func (d *Dir) removeRules() error {
	if !exists(d.RulesPath()) {
		return nil
	}
	return removeAll(d.path, rulesFile)
}

// removeForeignRules deletes the rules unless the pending join is known to stay in the cluster. It
// must precede moveAside: once member.json is gone, an earlier call has decided.
func (d *Dir) removeForeignRules() error {
	if !d.hasMember() {
		return nil
	}
	old, next := &Dir{path: d.path}, &Dir{path: d.joinPath("")}
	if old.readMember() == nil && next.readMember() == nil && old.ClusterID() == next.ClusterID() {
		return nil
	}
	return d.removeRules()
}
