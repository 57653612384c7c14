// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"math"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleFailedStore = "a member exits if its store fails"

// exitTimeout is longer than the timeouts of a restart and a stop together. With a continuous
// backup the first alone is 17 s, which a slow clock stretches to 25 s.
const exitTimeout = 40 * time.Second

// loseDevice lets the next table time out with an error, and all later ones hang, as on a
// device that no longer responds. The caller heals it as soon as the writer has exited.
func (m *machine) loseDevice(d dice) (heal func()) {
	var failed string
	over, repair, timeout := make(chan struct{}), nothing, d.duration(10*time.Millisecond, 300*time.Millisecond)
	disarm := m.Disk.BeforeChange(math.MaxInt, func(path string) bool {
		switch {
		case filepath.Ext(path) != ".sst", path == failed:
		case failed != "":
			<-over
		default:
			m.logf("the disk fails at %s", path)
			failed, repair = path, m.Disk.Inject(host.DiskFault{Path: path, Fails: syscall.EIO})
			go func() {
				if sleep(exitTimeout, over) {
					m.cluster.failf(ruleFailedStore, "%s still runs %s after a write of %s has failed", m, exitTimeout, path)
				}
			}()
			sleep(timeout, over)
		}
		return false
	}, nothing)
	return func() { disarm(); repair(); close(over) }
}

// recoverOnLostDevice attempts the recovery of a running member, which writes a table when
// it stops or else when it is recovered.
func (a *aftermath) recoverOnLostDevice(m *machine) {
	defer together(m.loseDevice(a.dice), m.excuse(func(err error) bool { return isRestartable(err, syscall.EIO) }), m.start)()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() { // it waits in vain for the new cluster
		_, _ = m.cleatctl(ctx, "recover", "--force-new-cluster", "--ignore-newer-backup")
	}()
	sleep(2*exitTimeout, m.process.Done())
}

// salvageOnLostDevice salvages a copy whose log may fill all memtables.
func (a *aftermath) salvageOnLostDevice(data files) {
	m := a.spareWith(data)
	m.Disk.WriteFile("data/state/SALVAGE", "")
	defer m.loseDevice(a.dice)()
	_ = m.startWith(&inspector{memtable: a.bytes(4<<10, 8<<10)}) // it may become ready before a flush fails
}
