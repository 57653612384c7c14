// SPDX-License-Identifier: Apache-2.0

package datadir

import "path/filepath"

// rulesFile is not one of a member's files, so its successor after a repair, a restore or a
// recovery finds it. It names its cluster, and is deleted when the machine becomes an agent.
const rulesFile = "rules.json"

// RulesPath returns the file with a member's rules; see package agent.
func (d *Dir) RulesPath() string { return filepath.Join(d.path, rulesFile) }

func (d *Dir) removeRules() error {
	if !exists(d.RulesPath()) {
		return nil
	}
	return removeAll(d.path, rulesFile)
}
