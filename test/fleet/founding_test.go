// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"errors"
	"path/filepath"
	"slices"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// found repeats cleatctl init until it succeeds, or fails the test.
func (m *machine) found(flags ...string) {
	m.mayFound = true
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" creates a cluster", func() error {
		_, err := m.ctl(append([]string{"init"}, flags...)...)
		return err
	})
}

// initAgain runs cleatctl init once, as automation does that takes the machine for a new one.
func (m *machine) initAgain() error {
	m.mayFound = true
	socketErr := m.awaitSocket()
	_, err := m.ctl("init")
	return errors.Join(socketErr, err)
}

// noteNewDisk follows each change of a machine's disk by the test.
func (m *machine) noteNewDisk() { m.empty, m.mayFound = !m.hasIdentity(), false }

// noteNewHistory follows a recovery or a restore. These give a member a new cluster ID, and leave a
// machine without an identity as it is.
func (m *machine) noteNewHistory() { m.mayFound = m.mayFound || m.hasIdentity() }

func (m *machine) hasIdentity() bool { return identityOf(m.dataDir()) != identity{} }

// allowBootstrap lets the first machine in join create a cluster if join names others, and none of
// them has one. It is called before any machine reads its settings. That suffices, because a
// machine loses its cluster only while it is down.
func (f *fleet) allowBootstrap() {
	hasCluster := func(m *machine) bool {
		return slices.Contains(f.join, m.host) && exists(filepath.Join(m.dataDir(), "state"))
	}
	if len(f.join) < 2 || slices.ContainsFunc(f.all(), hasCluster) {
		return
	}
	for _, m := range f.all() {
		m.mayFound = m.mayFound || m.host == f.join[0]
	}
}

// checkEmptyMachines checks rule 9 after an event.
func (f *fleet) checkEmptyMachines() {
	entered := map[*machine]string{}
	for _, m := range f.all() {
		if !m.empty {
			continue
		}
		_, err := m.read(true) // first, because the machine may join at any time
		if cluster := identityOf(m.dataDir()).Cluster; cluster != "" {
			entered[m] = cluster
		} else if err == nil {
			f.t.Fatalf("rule 9: machine %s has no cluster, and serves a read", m)
		}
	}
	for _, m := range f.all() { // second, because a cluster exists before a machine joins it
		if !m.empty || m.mayFound {
			f.clusters[identityOf(m.dataDir()).Cluster] = true
		}
	}
	for m, cluster := range entered {
		if !f.clusters[cluster] {
			f.t.Fatalf("rule 9: machine %s had no cluster, and is in cluster %s, which nobody has asked for", m, cluster)
		}
		m.empty = false
	}
}
