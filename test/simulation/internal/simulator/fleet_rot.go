// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon"
)

// rot flips synced bits of a member, or deletes its files, and restarts it after each. The
// member may exit with code 2 at any later time. Until then all rules hold for it, so it
// has lost nothing. Its repairs are off: the operator replaces it whether or not it has noticed.
func rot(i *injection) func() {
	m := i.victim((*machine).expendable)
	if m == nil {
		return nothing
	}
	m.condemn()
	cluster, healed := m.clusterID(), make(chan struct{})
	i.begin(m, func(j *job) {
		allowRepairs := m.withoutRepairs()
		if !m.reload() {
			m.kill()
			m.start()
		}
		id := m.fleet.condemned
		m.excuse(func(err error) bool { return m.member != nil && m.member.id == id && errors.Is(err, daemon.ErrConfig) })
		for range 1 + j.IntN(6) { // many bits are unused
			if j.oneIn(6) {
				j.loseFile()
			} else {
				j.flipBit(func() bool { return true }, "", "", "raft/", "raft/", ".wal", ".db", "state/", ".sst", "MANIFEST", "pki/")
			}
			sleep(j.duration(100*time.Millisecond, 3*time.Second), healed)
			j.kill()
			j.start()
			j.awaitRefusalOrRead()
			if j.refused != nil {
				j.cluster.reach(stateRotRefused)
				break
			}
		}
		<-healed
		j.kill()
		allowRepairs()
		j.replace(cluster)
	}).latent = true
	return func() { close(healed) }
}

// awaitRefusalOrRead waits until a member with doubtful data has exited for good, or serves.
func (j *job) awaitRefusalOrRead() {
	j.until("the member refuses its data or serves", func() error {
		if j.refused != nil {
			return nil
		}
		j.followAddresses()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		return j.read(ctx)
	})
}

// loseFile deletes a part of the data directory whose absence cleat has to notice.
func (j *job) loseFile() {
	defer j.hold()()
	j.PowerOff()
	j.removeData(pick(j.dice, essentialFiles...))
}

// flipBit corrupts a file while the member runs, or after it has ended in any way. The
// checksum of a bolt file is reliable only after a clean stop (docs/internals/integrity.md).
func (j *job) flipBit(wanted func() bool, parts ...string) {
	part := pick(j.dice, parts...)
	clean := false
	if part == ".db" || j.oneIn(2) {
		defer j.hold()()
		if end := j.IntN(3); part == ".db" || end == 0 {
			j.terminate()
		} else {
			[]func(){j.kill, j.PowerOff}[end-1]()
		}
		<-j.process.Done()
		clean = j.fleet.stoppedCleanly == j.process
		if clean {
			j.Disk.Sync()
		}
	}
	if !wanted() {
		return
	}
	path, offset := j.Disk.Rot(func(path string) bool {
		// A member without the CA's keys keeps running, but cannot renew its certificate.
		if j.cluster.plan.certificateLife > 0 && (path == "data/pki/cluster.key" || path == "data/pki/ca.json") {
			return false
		}
		return strings.HasPrefix(path, "data/") && !strings.HasPrefix(path, "data/kept") && strings.Contains(path, part) &&
			(clean || !strings.HasSuffix(path, ".db"))
	})
	j.logf("a bit flips in byte %d of %q", offset, path)
}
