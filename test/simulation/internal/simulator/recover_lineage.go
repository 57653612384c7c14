// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"

	"github.com/cleatd/cleat/internal/state"
)

// recovered is what a recovery leaves, however often it was interrupted.
type recovered struct {
	revision int64  // up to which it has kept the old cluster's changes
	note     string // of the old cluster
}

// recovered starts a member to read its lineage. The revision that a recovery prints comes from
// the clock, and so says nothing about the data.
func (m *machine) recovered(old uint64) recovered {
	note, _ := os.ReadFile(m.path("data/recovered")) // empty if it is missing
	i, err := m.inspect()
	if err != nil || i.cluster == old {
		return recovered{}
	}
	return recovered{i.lineage[old], string(note)}
}

func readLineage(m *state.Machine) (state.Lineage, error) {
	v, err := m.View()
	if err != nil {
		return nil, err
	}
	defer v.Close()
	return v.Lineage()
}
